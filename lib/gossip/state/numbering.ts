import { Column } from './columns.js'

/**
 * The numbers of the rows of a `KeyIndex`, up to the end of its next compaction. A compaction moves the rows down one
 * by one. An iteration remembers a **former** number, from before the compaction, and finds its place again by it.
 */
export class Numbering {
  /** The compaction has passed the former numbers below this one. */
  reached = 0
  /** The number of rows that the compaction has kept. They are now the first rows. */
  count = 0
  /** The next numbering, set when the compaction has ended. */
  next: Numbering | undefined
  /** The former number of each kept row. */
  #formers: Column | undefined

  /** Keeps the row that the compaction has reached, and returns its new number. */
  keep(): number {
    this.#formers ??= new Column(8)
    this.#formers.set(this.count, this.reached)
    return this.count++
  }

  /** The former number of a row, while the compaction has not ended. */
  formerOf(row: number): number {
    return row < this.count ? (this.#formers as Column).at(row) : row
  }

  /** The first row with at least this former number. */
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
