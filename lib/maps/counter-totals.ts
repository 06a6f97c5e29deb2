import { decodeValue } from '../common/codec/values.js'
import { thresholdHits, thresholds } from '../common/pure/thresholds.js'
import { compareOffset, isOffsetKey, isResettable, offsetKeyOf, writerIdOf } from '../gossip/tables/counter-reset.js'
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
  /** For the counters that have offsets (see `counter-reset.ts`), what each adds to the total, by writer ID. */
  readonly #offsets = new WeakMap<Table, Map<string, number>>()

  /**
   * Updates a counter's total after an entry has been set or deleted, and returns the kind of that entry. `previous` is
   * its encoded value before the change, if it had one.
   */
  handleChange(table: Table, row: number, previous: RecordRange | undefined): 'share' | 'offset' {
    const isOffset = isOffsetRow(table, row)
    const sum = this.#runningSums.get(table)
    if (isOffset || this.#offsets.has(table)) this.#updateOffset(table, writerIdOf(table.keyAt(row)), sum)
    if (sum !== undefined && !isOffset) {
      if (previous !== undefined) sum.add(-decodeShare(previous.source.subarray(previous.start, previous.end)))
      sum.add(shareAt(table, row))
    } else if (sum === undefined && table.rowCount > thresholds.maxSummedShares) {
      // The table has too many entries to scan on each read. That includes the tombstones of deleted shares.
      thresholdHits.maxSummedShares++
      this.#runningSums.set(table, this.#sum(table))
    }
    return isOffset ? 'offset' : 'share'
  }

  #updateOffset(table: Table, writerId: string, sum: ExactSum | undefined): void {
    const offsets = this.#offsets.get(table) ?? new Map<string, number>()
    const [previous = 0, amount] = [offsets.get(writerId), getOffset(table, writerId)]
    if (previous !== (amount ?? 0)) sum?.add(-previous).add(amount ?? 0)
    if (amount === undefined) offsets.delete(writerId)
    else offsets.set(writerId, amount)
    if (offsets.size === 0) this.#offsets.delete(table)
    else this.#offsets.set(table, offsets)
  }

  countShares(table: Table): number {
    return table.size - (this.#offsets.get(table)?.size ?? 0)
  }

  /**
   * Returns a counter's value. It is clamped to a finite number, because concurrent increments that are each valid can
   * overflow when they are combined.
   */
  get(table: Table): number {
    const { value } = this.#runningSums.get(table) ?? this.#sum(table)
    return Math.max(-Number.MAX_VALUE, Math.min(Number.MAX_VALUE, value))
  }

  /** Whether a counter's value would still be finite if one of its shares changed from `replaced` to `share`. */
  staysFinite(table: Table, replaced: number, share: number): boolean {
    return Number.isFinite((this.#runningSums.get(table)?.copy() ?? this.#sum(table)).add(-replaced).add(share).value)
  }

  #sum(table: Table): ExactSum {
    const offsets = this.#offsets.get(table)
    const sum = new ExactSum().add(0)
    for (const row of table.valueRows())
      if (offsets === undefined || !isOffsetRow(table, row)) sum.add(shareAt(table, row))
    if (offsets !== undefined) for (const amount of offsets.values()) sum.add(amount)
    return sum
  }
}

function isOffsetRow(table: Table, row: number): boolean {
  return !isResettable(table, row) && isOffsetKey(table.keyAt(row))
}

/** Returns what a writer's offset adds to the total, given the share that has arrived, or undefined if it has none. */
function getOffset(table: Table, writerId: string): number | undefined {
  const [offsetRow, shareRow] = [table.find(offsetKeyOf(writerId)), table.find(writerId)]
  if (offsetRow < 0 || table.stateAt(offsetRow) !== State.value) return undefined
  if (shareRow < 0 || table.stateAt(shareRow) !== State.value) return 0
  const effect = compareOffset(table, offsetRow, shareRow)
  return effect === 'applies' ? shareAt(table, offsetRow) : effect === 'covers' ? -shareAt(table, shareRow) : 0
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
