import { decodeValue } from '../common/codec/values.js'
import { thresholdHits, thresholds } from '../common/pure/thresholds.js'
import { recordHeaderBytes } from '../gossip/tables/record.js'
import { State, type Table } from '../gossip/tables/table.js'
import type { RecordRange } from '../gossip/tables/winner.js'
import { ExactSum } from './exact-sum.js'

/** Maximum size of an encoded share, in bytes. */
export const maxShareBytes = 64
/**
 * Maximum number of shares per counter. Once a counter reaches it, processes that have no share yet can't add to the
 * counter. Shares outlive their processes, so without this limit, a process that crash-loops for days would exhaust the
 * memory of every peer.
 */
export const maxShares = 100_000

/**
 * Computes the values of a peer's counters. A counter can have a share for each process that has ever added to it, so
 * summing them on every read can be slow. For counters with more than a few shares, this class keeps a running sum and
 * updates it whenever a share changes. The sum is exact, so rounding errors don't accumulate.
 */
export class CounterTotals {
  readonly #runningSums = new WeakMap<Table, ExactSum>()

  /**
   * Updates a counter's running sum after a share has been set or deleted. `previous` is the share's encoded value
   * before the change, if it had one.
   */
  handleShareChange(table: Table, row: number, previous: RecordRange | undefined): void {
    const sum = this.#runningSums.get(table)
    if (sum === undefined) {
      // Start a running sum once the table has too many entries to scan on each read. That includes the tombstones of
      // deleted shares.
      if (table.rowCount <= thresholds.maxSummedShares) return
      thresholdHits.maxSummedShares++
      return void this.#runningSums.set(table, sumShares(table))
    }
    if (previous !== undefined) sum.add(-decodeShare(previous.source.subarray(previous.start, previous.end)))
    sum.add(shareAt(table, row))
  }

  /**
   * Returns a counter's value. It is clamped to a finite number, because concurrent increments that are each valid can
   * overflow when they are combined.
   */
  get(table: Table): number {
    const { value } = this.#runningSums.get(table) ?? sumShares(table)
    return Math.max(-Number.MAX_VALUE, Math.min(Number.MAX_VALUE, value))
  }

  /** Whether a counter's value would still be finite if one of its shares changed from `replaced` to `share`. */
  staysFinite(table: Table, replaced: number, share: number): boolean {
    return Number.isFinite((this.#runningSums.get(table)?.copy() ?? sumShares(table)).add(-replaced).add(share).value)
  }
}

function sumShares(table: Table): ExactSum {
  const sum = new ExactSum().add(0)
  for (const row of table.rows()) sum.add(shareAt(table, row))
  return sum
}

/** Returns the share stored in a table row. Returns 0 if the share was deleted, or if `row` is -1 (not found). */
export function shareAt(table: Table, row: number): number {
  return row >= 0 && table.stateAt(row) === State.value ? decodeShare(table.at(row).record) : 0
}

/**
 * Decodes a share, treating anything but a finite number as 0. The gossip protocol calls this while it applies an
 * update, so it must not throw or report errors.
 */
function decodeShare(record: Uint8Array): number {
  try {
    const share = record.length > recordHeaderBytes + maxShareBytes ? 0 : decodeValue(record, recordHeaderBytes)
    return Number.isFinite(share) ? (share as number) : 0
  } catch {
    return 0
  }
}
