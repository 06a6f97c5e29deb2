import type { PeerPort } from '../../peer/port.js'
import { scanCost } from './key-owners.js'

/**
 * `tickBudget` limits how many entries are read per tick in total, and `peerBudget` limits that per peer, so that
 * counting doesn't block the event loop. Entries are weighted by {@link scanCost}.
 */
const maxScanCostPerTick = 20_000
const maxScanCostPerPeer = 15_000
/** Minimum time between two counts of the same peer, per thousand keys that it has. */
const recountMsPerThousandKeys = 100

interface FinishedCount {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly keys: number
  readonly at: number
}

/** A count in progress, which can span several ticks. */
interface PartialCount {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly entries: Iterator<string | undefined>
  keys: number
}

/** Tracks how many keys each peer has. Counting is spread over several ticks, and is only repeated after a change. */
export class KeyCounts {
  readonly #port: PeerPort
  /** The last completed count for each known peer. */
  readonly #finishedCounts = new Map<string, FinishedCount>()
  readonly #partialCounts = new Map<string, PartialCount>()
  /** How many more entries can be read in this tick. */
  #remainingBudget = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Resets the budget for a new tick, and removes the counts of peers that are no longer known. */
  startTick(): void {
    this.#remainingBudget = maxScanCostPerTick
    for (const peers of [this.#finishedCounts, this.#partialCounts]) {
      for (const peer of peers.keys()) if (!this.#port.state.view.peer(peer)) peers.delete(peer)
    }
  }

  /** Discards the counts in progress, which would otherwise keep a departed peer's keys in memory. */
  pause(): void {
    this.#partialCounts.clear()
  }

  /**
   * Returns a peer's key count as of this log version or slightly earlier, or null if the first count hasn't finished.
   * `bytes`, the size of the peer's keys, is needed to detect expiries, which don't change the version.
   */
  count(peer: string, incarnation: number, version: number, bytes: number): number | null {
    const known = this.#finishedCounts.get(peer)
    const now = this.#port.clock.now()
    const isSame = known?.incarnation === incarnation && known.version === version && known.bytes === bytes
    const isRecent = known !== undefined && now < known.at + (known.keys / 1_000) * recountMsPerThousandKeys
    if (isSame || isRecent || this.#remainingBudget <= 0) return known?.keys ?? null
    let partial = this.#partialCounts.get(peer)
    if (partial?.incarnation !== incarnation) {
      partial = { incarnation, version, bytes, entries: this.#port.state.walkKeys(peer)[Symbol.iterator](), keys: 0 }
      this.#partialCounts.set(peer, partial)
    }
    if (!this.#continueCount(partial)) return known?.keys ?? null
    this.#partialCounts.delete(peer)
    this.#finishedCounts.set(peer, {
      incarnation,
      version: partial.version,
      bytes: partial.bytes,
      keys: partial.keys,
      at: now,
    })
    return partial.keys
  }

  /** Continues a count within the budget. Returns whether it is complete. */
  #continueCount(partial: PartialCount): boolean {
    for (const end = Math.max(0, this.#remainingBudget - maxScanCostPerPeer); this.#remainingBudget > end;) {
      const { done, value } = partial.entries.next()
      if (done === true) return true
      this.#remainingBudget -= scanCost(value)
      if (value !== undefined) partial.keys++
    }
    return false
  }
}
