import { assert } from '../../common/pure/checks.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { Column, FloatColumn } from './columns.js'

/** Stands in for the row of an entry that was replaced or deleted. */
const noRow = 0xffff_ffff

/** A position that follows the sweeps. */
interface Cursor {
  position: number
}

/**
 * The order of the entries of a `KeyTable`: version and row of each, by its **position**.
 *
 * Once most positions are of removed entries, a sweep moves the others down. Each further removal takes it a few
 * positions on, so no call takes long. Meanwhile the log has a gap between the moved entries and the rest.
 */
export class RowLog {
  readonly #onMove: (row: number, position: number) => void
  readonly #versions = new FloatColumn(8)
  readonly #rows = new Column(8)
  #length = 0
  /** Number of entries. */
  #size = 0
  /** Entries before this position are unconfirmed. From this position on, versions rise. */
  readonly #start: Cursor = { position: 0 }
  readonly #cursors = [this.#start]
  /** Both are 0 between two sweeps. */
  #gapStart = 0
  #gapEnd = 0

  /** `moved` is called when the entry of a row gets another position. */
  constructor(onMove: (row: number, position: number) => void) {
    this.#onMove = onMove
  }

  versionAt(position: number): number {
    return this.#versions.at(position)
  }

  /** Returns a function that reads the confirmed rows after `version`: one with each call, then -1. */
  after(version: number): () => number {
    let { position } = this.#start
    for (let high = this.#length; position < high;) {
      const middle = (position + high) >>> 1
      if (this.#versions.at(this.#skipGap(middle)) <= version) position = middle + 1
      else high = middle
    }
    return () => {
      while (position < this.#length) {
        position = this.#skipGap(position)
        const row = this.#rows.at(position++)
        if (row !== noRow) return row
      }
      return -1
    }
  }

  /** The rows that were not appended again since {@link RowLog.unconfirmAll}. The log may change meanwhile. */
  *unconfirmed(): IterableIterator<number> {
    const cursor = { position: 0 }
    this.#cursors.push(cursor)
    try {
      while ((cursor.position = this.#skipGap(cursor.position)) < this.#start.position) {
        const row = this.#rows.at(cursor.position++)
        if (row !== noRow) yield row
      }
    } finally {
      this.#cursors.splice(this.#cursors.indexOf(cursor), 1)
    }
  }

  #skipGap(position: number): number {
    return position >= this.#gapStart && position < this.#gapEnd ? this.#gapEnd : position
  }

  /** Returns the position of the new entry. */
  append(row: number, version: number): number {
    const position = this.#length++
    this.#size++
    this.#versions.set(position, version)
    this.#rows.set(position, row)
    return position
  }

  /** The entry at a position has another row now. */
  setRow(position: number, row: number): void {
    this.#rows.set(position, row)
  }

  /** Removes an entry. The positions of others can change. */
  remove(position: number): void {
    this.#rows.set(position, noRow)
    this.#size--
    if (this.#gapEnd === 0) {
      if (this.#length <= 2 * (this.#size + 1) + thresholds.minReplacedEntries) return
      crossings.minReplacedEntries++
    }
    this.#sweep(Math.min(this.#length, this.#gapEnd + thresholds.maintenanceRows))
  }

  /** Takes the sweep on to a position. */
  #sweep(end: number): void {
    for (; this.#gapEnd < end; this.#gapEnd++) {
      this.#moveCursors()
      const row = this.#rows.at(this.#gapEnd)
      if (row === noRow) continue
      this.#versions.set(this.#gapStart, this.#versions.at(this.#gapEnd))
      this.#rows.set(this.#gapStart, row)
      this.#onMove(row, this.#gapStart++)
    }
    if (end < this.#length) return void crossings.maintenanceRows++
    this.#moveCursors()
    this.#length = this.#gapStart
    this.#gapStart = this.#gapEnd = 0
  }

  #moveCursors(): void {
    for (const cursor of this.#cursors) if (cursor.position === this.#gapEnd) cursor.position = this.#gapStart
  }

  unconfirmAll(): void {
    this.#start.position = this.#length
  }

  /** Frees the memory behind the last position. */
  truncate(): void {
    this.#versions.truncate(this.#length)
    this.#rows.truncate(this.#length)
  }

  /** Asserts the log's invariants, and passes each entry to the owner's `check`. Returns the number of positions. */
  check(size: number, each: (row: number, position: number) => void): number {
    const start = this.#start.position
    let count = 0
    let previous = 0
    for (let position = this.#skipGap(0); position < this.#length; position = this.#skipGap(position + 1)) {
      const version = this.#versions.at(position)
      assert(position < start || version > previous, 'the versions of a log rise')
      if (position >= start) previous = version
      const row = this.#rows.at(position)
      if (row === noRow) continue
      count++
      each(row, position)
    }
    assert(count === size && count === this.#size && start <= this.#length, 'each key has one entry in the log')
    return this.#length
  }
}
