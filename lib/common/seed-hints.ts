/**
 * Lets `queue.peers()` inform the peer whose seed function calls it. A seed function returns only addresses, and may
 * filter or join them, so the hint travels beside the result.
 */

export interface SeedHint {
  /** The peers that the queue lists. A name comes once for each process that has it. */
  readonly peers: readonly string[]
  /** Resolves to the local address of a connection to a server that all peers use; to undefined if there is none. */
  localAddress(): Promise<string | undefined>
}

/**
 * What the latest calls of the seed function have shown. `unlisted`: it asks a queue that does not list this peer.
 * `shared`: that queue lists another live process under this peer's name.
 * `failed` also stands for a first call that is under way.
 */
export type SeedResult = 'addresses' | 'empty' | 'unlisted' | 'shared' | 'failed'

const listeners = new Set<(hint: SeedHint) => void>()

export function publishSeedHint(hint: SeedHint): void {
  for (const listener of listeners) listener(hint)
}

/** Returns a function that removes the listener. */
export function onSeedHint(listener: (hint: SeedHint) => void): () => void {
  listeners.add(listener)
  return () => void listeners.delete(listener)
}
