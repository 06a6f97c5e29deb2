import { decodeValue } from '../common/codec/values.js'
import { crossings, thresholds } from '../common/pure/thresholds.js'
import { recordHeaderBytes } from '../gossip/tables/record.js'
import { State, type Table } from '../gossip/tables/table.js'
import type { RecordRange } from '../gossip/tables/winner.js'
import { ExactSum } from './exact-sum.js'

/** Maximum size of an encoded share, in bytes. */
export const maxShareBytes = 64
/**
 * Maximum number of shares per counter. At the limit, a process without a share can't increment it. Shares outlive
 * their processes, so a process that crash-loops for days would otherwise exhaust the memory of every peer.
 */
export const maxShares = 100_000

/**
 * Computes the totals of a peer's counters. A counter has a share for each process that has ever added to it, so a
 * counter with more than a few shares keeps a running sum, in which each change replaces one term. The sum is exact, so
 * rounding errors don't accumulate.
 */
export class CounterTotals {
  readonly #runningSums = new WeakMap<Table, ExactSum>()

  /**
   * Called when a counter's share has been set or deleted. `former` is the record of the row's previous share, if any.
   */
  handleShareChange(table: Table, row: number, previous: RecordRange | undefined): void {
    const sum = this.#runningSums.get(table)
    if (sum === undefined) {
      // Deleted shares are counted too, because a read would have to scan them.
      if (table.rowCount <= thresholds.maxSummedShares) return
      crossings.maxSummedShares++
      return void this.#runningSums.set(table, sumShares(table))
    }
    if (previous !== undefined) sum.add(-decodeShare(previous.source.subarray(previous.start, previous.end)))
    sum.add(shareAt(table, row))
  }

  /**
   * Returns a counter's value. It is clamped to a finite number, because concurrent increments can overflow in
   * combination.
   */
  get(table: Table): number {
    const { value } = this.#runningSums.get(table) ?? sumShares(table)
    return Math.max(-Number.MAX_VALUE, Math.min(Number.MAX_VALUE, value))
  }

  /** Whether the sum would still be finite if `replaced` were changed to `share`. */
  staysFinite(table: Table, replaced: number, share: number): boolean {
    return Number.isFinite((this.#runningSums.get(table)?.copy() ?? sumShares(table)).add(-replaced).add(share).value)
  }
}

function sumShares(table: Table): ExactSum {
  const sum = new ExactSum().add(0)
  for (const row of table.rows()) sum.add(shareAt(table, row))
  return sum
}

/** Returns the share in a row, or 0 if the row is a deletion or -1. */
export function shareAt(table: Table, row: number): number {
  return row >= 0 && table.stateAt(row) === State.value ? decodeShare(table.at(row).record) : 0
}

/**
 * Decodes a share, treating anything but a finite number as 0. This runs inside the protocol, so it must not throw or
 * report errors.
 */
function decodeShare(record: Uint8Array): number {
  try {
    const share = record.length > recordHeaderBytes + maxShareBytes ? 0 : decodeValue(record, recordHeaderBytes)
    return Number.isFinite(share) ? (share as number) : 0
  } catch {
    return 0
  }
}
