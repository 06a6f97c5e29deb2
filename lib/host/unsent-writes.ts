import type { Send } from '../gossip/effects.js'
import type { GossipView } from '../gossip/views.js'
import type { Transport } from '../net/transport.js'

/**
 * Tracks whether the application's writes have been handed to the OS yet. One instance tracks only events, and another
 * tracks all writes that could be lost.
 */
export class UnsentWrites {
  readonly #view: GossipView
  readonly #transport: Transport
  readonly #latestVersion: () => number
  /**
   * Maps each peer to a function that checks whether the transport still has unsent data for it, up to the latest
   * message that contained tracked writes.
   */
  readonly #queueChecksByPeer = new Map<string, () => boolean>()
  /** The version up to which the local log has been passed to the transport. */
  #sentVersion = 0

  /** @param latestVersion returns the version of the latest tracked write, or 0 if there is none */
  constructor(view: GossipView, transport: Transport, latestVersion: () => number) {
    this.#latestVersion = latestVersion
    this.#view = view
    this.#transport = transport
  }

  /** Records that these messages were passed to the transport. */
  recordSent(sends: readonly Send[]): void {
    const { sentVersion } = this.#view
    const hasWrites = this.#sentVersion < sentVersion && this.#sentVersion < this.#latestVersion()
    this.#sentVersion = sentVersion
    if (!hasWrites) return
    // Prune now, because `removePeer` isn't called for a peer that leaves and closes its connection, so its entry would
    // otherwise leak.
    this.#prune()
    for (const { to, via } of sends) {
      const isQueued = this.#transport.unsent?.(to, via)
      if (isQueued !== undefined) this.#queueChecksByPeer.set(to, isQueued)
    }
  }

  removePeer(peer: string): void {
    this.#queueChecksByPeer.delete(peer)
  }

  /** Returns a function that checks whether any write made so far is still unsent. Later writes are ignored. */
  mark(): () => boolean {
    const version = this.#latestVersion()
    let waiting: (() => boolean)[] | undefined
    return () => {
      // Versions restart with each incarnation, so the latest version might now be lower than the `version` captured
      // above.
      if (this.#sentVersion < Math.min(version, this.#latestVersion())) return true
      waiting ??= this.#pendingQueueChecks()
      return waiting.some((isQueued) => isQueued())
    }
  }

  /**
   * Used on process exit. Returns a function to call after the transport's final flush, which checks whether writes
   * were lost.
   */
  createExitLossCheck(): (isLogSent: boolean) => boolean {
    this.#prune()
    const waiting = [...this.#queueChecksByPeer]
    const isPending = this.#sentVersion < this.#latestVersion()
    return (isLogSent) =>
      (isPending && !isLogSent) || waiting.some(([peer, isQueued]) => isQueued() || this.#transport.backlog(peer) > 0)
  }

  #pendingQueueChecks(): (() => boolean)[] {
    this.#prune()
    return [...this.#queueChecksByPeer.values()]
  }

  #prune(): void {
    for (const [peer, isQueued] of this.#queueChecksByPeer) {
      const state = isQueued() ? this.#view.peer(peer)?.state : undefined
      if (state !== 'alive' && state !== 'suspect') this.removePeer(peer)
    }
  }
}
