/**
 * Extra information that `queue.peers()` passes to the peer whose seed function calls it. It is delivered through a
 * side channel, because a seed function returns only addresses, which it may have filtered or merged.
 */

export interface SeedHint {
  /** The peers that the queue lists. A name appears once for each process that uses it. */
  readonly peers: readonly string[]
  /**
   * Resolves to the local IP address of this process's connection to the queue's server, or to undefined if there is no
   * such connection. All peers use that server.
   */
  localAddress(): Promise<string | undefined>
}

/**
 * The outcome of recent calls to the seed function:
 * - `unlisted`: The function calls `queue.peers()`, which doesn't include this peer.
 * - `shared`: `queue.peers()` includes another live process with this peer's name.
 * - `failed`: The function failed, or its first call is still in flight.
 */
export type SeedResult = 'addresses' | 'empty' | 'unlisted' | 'shared' | 'failed'

const seedHintListeners = new Set<(hint: SeedHint) => void>()

export function publishSeedHint(hint: SeedHint): void {
  for (const listener of seedHintListeners) listener(hint)
}

/** Subscribes to the hints that `queue.peers()` publishes. Returns a function that removes the listener. */
export function onSeedHint(listener: (hint: SeedHint) => void): () => void {
  seedHintListeners.add(listener)
  return () => void seedHintListeners.delete(listener)
}
