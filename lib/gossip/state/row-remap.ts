import { Column } from './columns.js'
import type { RowSet } from './row-set.js'

/** Translates between old and new row numbers, so that an iterator can resume after rows have moved. */
export interface RowMapping {
  /** The mapping for the following compaction, which is set once all rows have moved. */
  readonly next: RowMapping | undefined
  /** Returns the number that a row had before it moved. Valid only while `next` is undefined. */
  toOldRow(row: number): number
  /** Returns the current number of the first row whose old number is at least `oldRow`. */
  toNewRow(oldRow: number): number
}

/** A sequence of keys in insertion order. `remap` and `rowCount` are relative to `firstRow`. */
export interface NumberedRows {
  readonly remap: RowMapping
  readonly firstRow: number
  /** The number of rows, including deleted ones. */
  readonly rowCount: number
  has(row: number): boolean
}

export interface IterateOptions {
  /** Whether to yield the keys that are added during iteration. Default: true. */
  readonly includeAdded?: boolean
  /** Returns the rows to yield. The others cost nothing to skip. */
  readonly only?: () => RowSet
}

/**
 * Yields all rows in order. As with a Map, keys can be added and deleted during iteration, and the owner can even
 * replace its index.
 */
export function* iterateRows(
  owner: { readonly index: NumberedRows },
  { includeAdded = true, only }: IterateOptions = {},
): Generator<number> {
  // `end` and `next` are old row numbers, from before any compaction in progress.
  let { remap, rowCount: end } = owner.index
  for (let next = 0; ; next++) {
    for (; remap.next !== undefined; remap = remap.next) {
      next = remap.toNewRow(next)
      end = remap.toNewRow(end)
    }
    const { index } = owner
    const from = remap.toNewRow(next)
    const row = only === undefined ? from : only().firstFrom(index.firstRow + from) - index.firstRow
    if (row < 0) return
    next = remap.toOldRow(row)
    if (next >= (includeAdded ? index.rowCount : end)) return
    if (index.has(index.firstRow + row)) yield index.firstRow + row
  }
}

/**
 * Translates between the row numbers of a `KeyIndex` before and after a compaction, which moves the rows down one at a
 * time. An iterator remembers its **old** row number, from before the compaction, and uses this mapping to find its
 * position again.
 */
export class RowRemap implements RowMapping {
  /** The compaction has processed all old row numbers below this one. */
  nextOldRow = 0
  /** The number of rows that the compaction has kept. They are now the first rows. */
  count = 0
  /** The next mapping, which is set when the compaction has finished. */
  next: RowMapping | undefined
  /** The old number of each kept row. */
  #oldRows: Column | undefined

  /** Records that the compaction keeps the row it is currently processing, and returns that row's new number. */
  keepCurrentRow(): number {
    this.#oldRows ??= new Column(8)
    this.#oldRows.set(this.count, this.nextOldRow)
    return this.count++
  }

  toOldRow(row: number): number {
    return row < this.count ? (this.#oldRows as Column).at(row) : row
  }

  toNewRow(oldRow: number): number {
    const isRunning = this.next === undefined
    if (isRunning && oldRow >= this.nextOldRow) return oldRow
    let row = 0
    for (let high = this.count; row < high;) {
      const middle = (row + high) >>> 1
      if (this.toOldRow(middle) < oldRow) row = middle + 1
      else high = middle
    }
    return isRunning && row === this.count ? this.nextOldRow : row
  }
}
