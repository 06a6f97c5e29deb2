import type { PeerPort } from '../../peer/port.js'

/** Keys counted in one tick. More would block the event loop. */
const budget = 20_000
/** Minimum time between two counts of the same peer, for each thousand keys. */
const intervalMsPerThousand = 100

interface Count {
  readonly incarnation: number
  readonly version: number
  readonly keys: number
  readonly at: number
}

/** The number of keys of each peer. Counts a few peers per tick, and only after changes. */
export class KeyCounts {
  readonly #port: PeerPort
  /** Bounded by the known peers. */
  readonly #counts = new Map<string, Count>()
  /** Keys that may still be counted in this tick. */
  #left = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Begins a tick with a new budget. */
  begin(): void {
    this.#left = budget
    if (this.#counts.size <= this.#port.state.allPeers().length + 1) return
    for (const peer of this.#counts.keys()) if (!this.#port.state.standing(peer)) this.#counts.delete(peer)
  }

  /**
   * The number of keys of a peer, at this version of its log or shortly before. Null if they have not been counted yet.
   */
  count(peer: string, incarnation: number, version: number): number | null {
    const known = this.#counts.get(peer)
    const now = this.#port.clock.now()
    const isSame = known?.incarnation === incarnation && known.version === version
    const isRecent = known !== undefined && now < known.at + (known.keys / 1_000) * intervalMsPerThousand
    if (isSame || isRecent || this.#left <= 0) return known?.keys ?? null
    const keys = this.#port.state.keys(peer).length
    this.#left -= keys
    this.#counts.set(peer, { incarnation, version, keys, at: now })
    return keys
  }
}
