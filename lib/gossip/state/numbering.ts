import { Column } from './columns.js'

/** How an iteration finds its place again after rows have moved. */
export interface RowNumbers {
  /** The next numbers, set when all rows have moved. */
  readonly next: RowNumbers | undefined
  /** The former number of a row, while there are no next numbers. */
  formerOf(row: number): number
  /** The first row with at least this former number. */
  rowFrom(former: number): number
}

/** Keys in their order. `numbering` and `rowCount` count from `firstRow`. */
export interface NumberedRows {
  readonly numbering: RowNumbers
  readonly firstRow: number
  /** Number of rows, deleted ones included. */
  readonly rowCount: number
  has(row: number): boolean
}

/**
 * All rows in order. As with a Map, keys may be added and deleted meanwhile. The owner may also replace its index.
 * Without `withLater`, it leaves out the keys that are added meanwhile.
 */
export function* rowsOf(owner: { readonly index: NumberedRows }, { withLater = true } = {}): Generator<number> {
  // `end` and `next` are former numbers.
  let { numbering, rowCount: end } = owner.index
  for (let next = 0; ; next++) {
    for (; numbering.next !== undefined; numbering = numbering.next) {
      next = numbering.rowFrom(next)
      end = numbering.rowFrom(end)
    }
    const { index } = owner
    const row = numbering.rowFrom(next)
    next = numbering.formerOf(row)
    if (next >= (withLater ? index.rowCount : end)) return
    if (index.has(index.firstRow + row)) yield index.firstRow + row
  }
}

/**
 * The numbers of the rows of a `KeyIndex`, up to the end of its next compaction. A compaction moves the rows down one
 * by one. An iteration remembers a **former** number, from before the compaction, and finds its place again by it.
 */
export class Numbering implements RowNumbers {
  /** The compaction has passed the former numbers below this one. */
  reached = 0
  /** The number of rows that the compaction has kept. They are now the first rows. */
  count = 0
  /** The next numbering, set when the compaction has ended. */
  next: RowNumbers | undefined
  /** The former number of each kept row. */
  #formers: Column | undefined

  /** Keeps the row that the compaction has reached, and returns its new number. */
  keep(): number {
    this.#formers ??= new Column(8)
    this.#formers.set(this.count, this.reached)
    return this.count++
  }

  formerOf(row: number): number {
    return row < this.count ? (this.#formers as Column).at(row) : row
  }

  rowFrom(former: number): number {
    const isRunning = this.next === undefined
    if (isRunning && former >= this.reached) return former
    let row = 0
    for (let high = this.count; row < high;) {
      const middle = (row + high) >>> 1
      if (this.formerOf(middle) < former) row = middle + 1
      else high = middle
    }
    return isRunning && row === this.count ? this.reached : row
  }
}
