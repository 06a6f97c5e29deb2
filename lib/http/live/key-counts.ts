import type { PeerPort } from '../../peer/port.js'
import { scanCost } from './key-owners.js'

/**
 * Limits on how many entries are scanned per feed update (tick), in total and for a single peer, so that counting keys
 * doesn't block the event loop. Entries are weighted by {@link scanCost}.
 */
const maxScanCostPerTick = 20_000
const maxScanCostPerPeer = 15_000
/** Throttles recounts: for every thousand keys that a peer has, wait at least this long before counting them again. */
const recountMsPerThousandKeys = 100

interface FinishedCount {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly keys: number
  readonly at: number
}

/** A key count in progress, which can span several feed updates. */
interface PartialCount {
  readonly incarnation: number
  readonly version: number
  readonly bytes: number
  readonly entries: Iterator<string | undefined>
  keys: number
}

/**
 * Tracks how many keys each peer has. Counting is spread over several feed updates (ticks), and is only repeated after
 * the peer's keys change.
 */
export class KeyCounts {
  readonly #port: PeerPort
  /** The last completed count for each known peer. */
  readonly #finishedCounts = new Map<string, FinishedCount>()
  readonly #partialCounts = new Map<string, PartialCount>()
  /** The scan budget left in the current feed update (tick), in the units of {@link scanCost}. */
  #remainingScanBudget = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Resets the scan budget for a new tick, and removes the counts of peers that are no longer known. */
  startTick(): void {
    this.#remainingScanBudget = maxScanCostPerTick
    for (const peers of [this.#finishedCounts, this.#partialCounts]) {
      for (const peer of peers.keys()) if (!this.#port.state.view.peer(peer)) peers.delete(peer)
    }
  }

  /** Discards the counts in progress, which would otherwise keep a departed peer's keys in memory. */
  discardPartialCounts(): void {
    this.#partialCounts.clear()
  }

  /**
   * Returns the number of keys that a peer has, which can be slightly out of date, or null if the first count hasn't
   * finished. A change in `incarnation`, `version` or `bytes` triggers a recount. `bytes`, the total size of the peer's
   * keys, is needed because an expiry doesn't change the log version.
   */
  count(peer: string, incarnation: number, version: number, bytes: number): number | null {
    const known = this.#finishedCounts.get(peer)
    const now = this.#port.clock.now()
    const isSame = known?.incarnation === incarnation && known.version === version && known.bytes === bytes
    const isRecent = known !== undefined && now < known.at + (known.keys / 1_000) * recountMsPerThousandKeys
    if (isSame || isRecent || this.#remainingScanBudget <= 0) return known?.keys ?? null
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

  /**
   * Continues counting a peer's keys until it reaches the per-peer or total scan limit for this tick. Returns whether
   * the count is complete.
   */
  #continueCount(partial: PartialCount): boolean {
    for (const end = Math.max(0, this.#remainingScanBudget - maxScanCostPerPeer); this.#remainingScanBudget > end;) {
      const { done, value } = partial.entries.next()
      if (done === true) return true
      this.#remainingScanBudget -= scanCost(value)
      if (value !== undefined) partial.keys++
    }
    return false
  }
}
