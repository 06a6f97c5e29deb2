import type { PeerPort } from '../../peer/port.js'
import { scanCost } from './key-owners.js'

/** Entries that are read in one tick, and at most of one peer; see {@link costOf}. More would block the event loop. */
const tickBudget = 20_000
const peerBudget = 15_000
/** Minimum time between two counts of the same peer, for each thousand keys. */
const recountMsPerThousandKeys = 100

interface FinishedCount {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly keys: number
  readonly at: number
}

/** A count that may take several ticks. */
interface PartialCount {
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
  readonly #counts = new Map<string, FinishedCount>()
  readonly #partialCounts = new Map<string, PartialCount>()
  /** Entries that may still be read in this tick. */
  #remainingBudget = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Begins a tick with a new budget. */
  startTick(): void {
    this.#remainingBudget = tickBudget
    for (const peers of [this.#counts, this.#partialCounts]) {
      for (const peer of peers.keys()) if (!this.#port.state.view.peer(peer)) peers.delete(peer)
    }
  }

  /** Drops the unfinished counts, which would keep the keys of a peer that is gone in memory. */
  pause(): void {
    this.#partialCounts.clear()
  }

  /**
   * The number of keys of a peer, at this version of its log or shortly before. Null if they have not been counted yet.
   * An expiry changes only `bytes`, the size of its keys.
   */
  count(peer: string, incarnation: number, version: number, bytes: number): number | null {
    const known = this.#counts.get(peer)
    const now = this.#port.clock.now()
    const isSame = known?.incarnation === incarnation && known.version === version && known.bytes === bytes
    const isRecent = known !== undefined && now < known.at + (known.keys / 1_000) * recountMsPerThousandKeys
    if (isSame || isRecent || this.#remainingBudget <= 0) return known?.keys ?? null
    let partial = this.#partialCounts.get(peer)
    if (partial?.incarnation !== incarnation) {
      partial = { incarnation, version, bytes, entries: this.#port.state.walkKeys(peer)[Symbol.iterator](), keys: 0 }
      this.#partialCounts.set(peer, partial)
    }
    if (!this.#advance(partial)) return known?.keys ?? null
    this.#partialCounts.delete(peer)
    this.#counts.set(peer, {
      incarnation,
      version: partial.version,
      bytes: partial.bytes,
      keys: partial.keys,
      at: now,
    })
    return partial.keys
  }

  /** Returns whether the count is complete. */
  #advance(partial: PartialCount): boolean {
    for (const end = Math.max(0, this.#remainingBudget - peerBudget); this.#remainingBudget > end;) {
      const { done, value } = partial.entries.next()
      if (done === true) return true
      this.#remainingBudget -= scanCost(value)
      if (value !== undefined) partial.keys++
    }
    return false
  }
}
