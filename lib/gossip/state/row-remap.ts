import { Column } from './columns.js'

/** How an iteration finds its place again after rows have moved. */
export interface RowMapping {
  /** The next numbers, set when all rows have moved. */
  readonly next: RowMapping | undefined
  /** The former number of a row, while there are no next numbers. */
  toOldRow(row: number): number
  /** The first row with at least this former number. */
  toNewRow(oldRow: number): number
}

/** Keys in their order. `numbering` and `rowCount` count from `firstRow`. */
export interface NumberedRows {
  readonly remap: RowMapping
  readonly firstRow: number
  /** Number of rows, deleted ones included. */
  readonly rowCount: number
  has(row: number): boolean
}

/**
 * All rows in order. As with a Map, keys may be added and deleted meanwhile. The owner may also replace its index.
 * Without `includeAdded`, it leaves out the keys that are added meanwhile.
 */
export function* iterateRows(owner: { readonly index: NumberedRows }, { includeAdded = true } = {}): Generator<number> {
  // `end` and `next` are former numbers.
  let { remap, rowCount: end } = owner.index
  for (let next = 0; ; next++) {
    for (; remap.next !== undefined; remap = remap.next) {
      next = remap.toNewRow(next)
      end = remap.toNewRow(end)
    }
    const { index } = owner
    const row = remap.toNewRow(next)
    next = remap.toOldRow(row)
    if (next >= (includeAdded ? index.rowCount : end)) return
    if (index.has(index.firstRow + row)) yield index.firstRow + row
  }
}

/**
 * The numbers of the rows of a `KeyIndex`, up to the end of its next compaction. A compaction moves the rows down one
 * by one. An iteration remembers a **former** number, from before the compaction, and finds its place again by it.
 */
export class RowRemap implements RowMapping {
  /** The compaction has passed the former numbers below this one. */
  reached = 0
  /** The number of rows that the compaction has kept. They are now the first rows. */
  count = 0
  /** The next numbering, set when the compaction has ended. */
  next: RowMapping | undefined
  /** The former number of each kept row. */
  #oldRows: Column | undefined

  /** Keeps the row that the compaction has reached, and returns its new number. */
  keep(): number {
    this.#oldRows ??= new Column(8)
    this.#oldRows.set(this.count, this.reached)
    return this.count++
  }

  toOldRow(row: number): number {
    return row < this.count ? (this.#oldRows as Column).at(row) : row
  }

  toNewRow(oldRow: number): number {
    const isRunning = this.next === undefined
    if (isRunning && oldRow >= this.reached) return oldRow
    let row = 0
    for (let high = this.count; row < high;) {
      const middle = (row + high) >>> 1
      if (this.toOldRow(middle) < oldRow) row = middle + 1
      else high = middle
    }
    return isRunning && row === this.count ? this.reached : row
  }
}
