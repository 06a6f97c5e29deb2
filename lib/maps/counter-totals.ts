import { decodeValue } from '../common/codec/values.js'
import { crossings, thresholds } from '../common/pure/thresholds.js'
import { recordHeaderBytes } from '../gossip/tables/record.js'
import { State, type Table } from '../gossip/tables/table.js'
import type { RecordRange } from '../gossip/tables/winner.js'
import { ExactSum } from './exact-sum.js'

/** Most bytes of an encoded share. */
export const maxShareBytes = 64
/**
 * A counter with this many shares accepts no new writers. Shares outlive their processes, so a process that crashes and
 * restarts for days would otherwise fill the memory of all peers.
 */
export const maxShares = 100_000

/**
 * The sums of a peer's counters. A counter has a share for each process that ever added to it. So one with more than a
 * few keeps its sum, and each change replaces one term. The sum is exact, so that leaves no error behind.
 */
export class CounterTotals {
  readonly #runningSums = new WeakMap<Table, ExactSum>()

  /** A row of a counter has a new share, or none. `former`: the record of its share before. */
  changed(table: Table, row: number, former: RecordRange | undefined): void {
    const sum = this.#runningSums.get(table)
    if (sum === undefined) {
      // Deleted shares count too, as a read would have to pass them.
      if (table.rowCount <= thresholds.maxSummedShares) return
      crossings.maxSummedShares++
      return void this.#runningSums.set(table, sumShares(table))
    }
    if (former !== undefined) sum.add(-decodeShare(former.source.subarray(former.start, former.end)))
    sum.add(shareAt(table, row))
  }

  /** The value of a counter. Additions that did not know of each other can exceed the largest number together. */
  get(table: Table): number {
    const { value } = this.#runningSums.get(table) ?? sumShares(table)
    return Math.max(-Number.MAX_VALUE, Math.min(Number.MAX_VALUE, value))
  }

  /** Whether the sum would be finite with `share` in place of `replaced`. */
  staysFinite(table: Table, replaced: number, share: number): boolean {
    return Number.isFinite((this.#runningSums.get(table)?.copy() ?? sumShares(table)).add(-replaced).add(share).value)
  }
}

function sumShares(table: Table): ExactSum {
  const sum = new ExactSum().add(0)
  for (const row of table.rows()) sum.add(shareAt(table, row))
  return sum
}

/** The share in a row; 0 for a deletion, and for the row -1. */
export function shareAt(table: Table, row: number): number {
  return row >= 0 && table.stateAt(row) === State.value ? decodeShare(table.at(row).record) : 0
}

/** Anything but a finite number counts as 0. This runs inside the protocol, so it neither throws nor reports. */
function decodeShare(record: Uint8Array): number {
  try {
    const share = record.length > recordHeaderBytes + maxShareBytes ? 0 : decodeValue(record, recordHeaderBytes)
    return Number.isFinite(share) ? (share as number) : 0
  } catch {
    return 0
  }
}
