import { shouldYieldAfterRow } from '../../common/pure/slices.js'
import { entryOverheadBytes } from '../config.js'
import { deletedAt, resetEndAt } from './counter-reset.js'
import type { State, Table } from './table.js'

/** The fraction of a budget that an eviction frees, so that the next deletion doesn't trigger another eviction. */
const evictionFraction = 1 / 8
/** Roughly how many timestamps are sampled and sorted to find the oldest deletions. */
const evictionSampleSize = 16_384

/** The tables from which tombstones are evicted. */
export interface EvictionTarget {
  all(): Iterable<Table>
  /** The current size of the tombstones that share the budget. */
  bytes(): number
  /** Whether a tombstone must be kept regardless of its budget. */
  isProtected(table: Table, row: number): boolean
  removeIfEmpty(table: Table): void
  /** Called before a counter's reset is evicted, with the timestamp until which it applies. */
  onResetEvicted(until: number): void
}

/** Removes the oldest tombstones of one kind until they fit their budget, and returns their number. */
export function* evict(
  target: EvictionTarget,
  state: State,
  budgetBytes: number,
): Generator<undefined, number, undefined> {
  const timestamps: number[] = []
  const every = Math.ceil(target.bytes() / entryOverheadBytes / evictionSampleSize)
  let seen = 0
  for (const table of target.all()) {
    for (const row of table.rows()) {
      if (table.stateAt(row) === state && seen++ % every === 0) timestamps.push(deletedAt(table, row))
      if (shouldYieldAfterRow(row)) yield
    }
    yield
  }
  const fraction = 1 - ((1 - evictionFraction) * budgetBytes) / target.bytes()
  const latest = Float64Array.from(timestamps).sort()[Math.floor(timestamps.length * fraction)] ?? 0
  let count = 0
  for (const table of target.all()) {
    yield* table.sweep((row) => {
      if (table.stateAt(row) !== state || deletedAt(table, row) > latest || target.isProtected(table, row)) return false
      target.onResetEvicted(resetEndAt(table, row))
      count++
      return true
    })
    target.removeIfEmpty(table)
    yield
  }
  return count
}
