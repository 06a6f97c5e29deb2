import type { Send } from '../gossip/effects.js'
import type { GossipView } from '../gossip/views.js'
import type { Transport } from '../net/transport.js'

/** Follows the program's writes of one kind from the own log until the system has taken their messages. */
export class UnsentWrites {
  readonly #view: GossipView
  readonly #transport: Transport
  readonly #latestVersion: () => number
  /** By peer: whether its latest message with such writes still waits in the transport. */
  readonly #waiting = new Map<string, () => boolean>()
  /** The transport has got the own log up to this version. */
  #sentVersion = 0

  /** @param latest returns the version of the latest such write, or 0 */
  constructor(view: GossipView, transport: Transport, latestVersion: () => number) {
    this.#latestVersion = latestVersion
    this.#view = view
    this.#transport = transport
  }

  /** The transport has got these messages. */
  recordSent(sends: readonly Send[]): void {
    const { sentVersion } = this.#view
    const hasWrites = this.#sentVersion < sentVersion && this.#sentVersion < this.#latestVersion()
    this.#sentVersion = sentVersion
    if (!hasWrites) return
    // A peer that leaves and closes its connection is never dropped, so its entry would stay for ever.
    this.#prune()
    for (const { to, via } of sends) {
      const isQueued = this.#transport.unsent?.(to, via)
      if (isQueued !== undefined) this.#waiting.set(to, isQueued)
    }
  }

  removePeer(peer: string): void {
    this.#waiting.delete(peer)
  }

  /** Returns a function that says whether any of the writes so far is unsent. Later writes do not prolong that. */
  mark(): () => boolean {
    const version = this.#latestVersion()
    let waiting: (() => boolean)[] | undefined
    return () => {
      // A new incarnation numbers the log again.
      if (this.#sentVersion < Math.min(version, this.#latestVersion())) return true
      waiting ??= this.#stillWaiting()
      return waiting.some((isQueued) => isQueued())
    }
  }

  /** For an exit. Returns a function that says, after the transport's flush, whether writes are lost. */
  markForExit(): (isLogSent: boolean) => boolean {
    this.#prune()
    const waiting = [...this.#waiting]
    const isPending = this.#sentVersion < this.#latestVersion()
    return (isLogSent) =>
      (isPending && !isLogSent) || waiting.some(([peer, isQueued]) => isQueued() || this.#transport.backlog(peer) > 0)
  }

  #stillWaiting(): (() => boolean)[] {
    this.#prune()
    return [...this.#waiting.values()]
  }

  #prune(): void {
    for (const [peer, isQueued] of this.#waiting) {
      const state = isQueued() ? this.#view.peer(peer)?.state : undefined
      if (state !== 'alive' && state !== 'suspect') this.removePeer(peer)
    }
  }
}
