import type { PeerPort } from '../../peer/port.js'
import { costOf } from './key-owners.js'

/** Entries that are read in one tick, and at most of one peer; see {@link costOf}. More would block the event loop. */
const budget = 20_000
const peerBudget = 15_000
/** Minimum time between two counts of the same peer, for each thousand keys. */
const intervalMsPerThousand = 100

interface Count {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly keys: number
  readonly at: number
}

/** A count that may take several ticks. */
interface Counting {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly entries: Iterator<string | undefined>
  keys: number
}

/** The number of keys of each peer. Counts some keys in each tick, and only after changes. */
export class KeyCounts {
  readonly #port: PeerPort
  /** Bounded by the known peers. */
  readonly #counts = new Map<string, Count>()
  readonly #countings = new Map<string, Counting>()
  /** Entries that may still be read in this tick. */
  #left = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Begins a tick with a new budget. */
  begin(): void {
    this.#left = budget
    for (const peers of [this.#counts, this.#countings]) {
      for (const peer of peers.keys()) if (!this.#port.state.view.peer(peer)) peers.delete(peer)
    }
  }

  /** Drops the unfinished counts, which would keep the keys of a peer that is gone in memory. */
  pause(): void {
    this.#countings.clear()
  }

  /**
   * The number of keys of a peer, at this version of its log or shortly before. Null if they have not been counted yet.
   * An expiry changes only `bytes`, the size of its keys.
   */
  count(peer: string, incarnation: number, version: number, bytes: number): number | null {
    const known = this.#counts.get(peer)
    const now = this.#port.clock.now()
    const isSame = known?.incarnation === incarnation && known.version === version && known.bytes === bytes
    const isRecent = known !== undefined && now < known.at + (known.keys / 1_000) * intervalMsPerThousand
    if (isSame || isRecent || this.#left <= 0) return known?.keys ?? null
    let counting = this.#countings.get(peer)
    if (counting?.incarnation !== incarnation) {
      counting = { incarnation, version, bytes, entries: this.#port.state.walkKeys(peer)[Symbol.iterator](), keys: 0 }
      this.#countings.set(peer, counting)
    }
    if (!this.#advance(counting)) return known?.keys ?? null
    this.#countings.delete(peer)
    this.#counts.set(peer, {
      incarnation,
      version: counting.version,
      bytes: counting.bytes,
      keys: counting.keys,
      at: now,
    })
    return counting.keys
  }

  /** Returns whether the count is complete. */
  #advance(counting: Counting): boolean {
    for (const end = Math.max(0, this.#left - peerBudget); this.#left > end;) {
      const { done, value } = counting.entries.next()
      if (done === true) return true
      this.#left -= costOf(value)
      if (value !== undefined) counting.keys++
    }
    return false
  }
}
