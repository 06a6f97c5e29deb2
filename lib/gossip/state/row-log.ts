import { assert } from '../../common/pure/checks.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'
import { Column, FloatColumn } from './columns.js'

/** The row value that marks an entry as replaced or deleted. */
const noRow = 0xffff_ffff

/** A position in the log that is kept up to date when compaction moves entries. */
interface Cursor {
  position: number
}

/**
 * Keeps the entries of a `KeyTable` in version order, by storing the version and row of each at its **position**.
 *
 * Once most positions belong to removed entries, a sweep compacts the log. Each later removal advances the sweep by a
 * few positions, so that no single call takes long. Until it finishes, there is a gap between the moved entries and the
 * rest.
 */
export class RowLog {
  readonly #onMove: (row: number, position: number) => void
  readonly #versions = new FloatColumn(8)
  readonly #rows = new Column(8)
  #length = 0
  /** Number of entries. */
  #size = 0
  /**
   * The position of the first entry that was appended after the last `markAllUnconfirmed`. From there on, versions are
   * in ascending order.
   */
  readonly #firstConfirmed: Cursor = { position: 0 }
  readonly #cursors = [this.#firstConfirmed]
  /**
   * The bounds of the gap between the entries that the current compaction (sweep) has moved and the rest. Both are 0 if
   * no sweep is in progress.
   */
  #gapStart = 0
  #gapEnd = 0

  /** `onMove` is called when a row's entry moves to another position. */
  constructor(onMove: (row: number, position: number) => void) {
    this.#onMove = onMove
  }

  versionAt(position: number): number {
    return this.#versions.at(position)
  }

  /**
   * Returns an iterator function over the entries after `version`. Each call returns the next entry's row, or -1 at the
   * end. Skips entries from before the last `markAllUnconfirmed`.
   */
  after(version: number): () => number {
    let { position } = this.#firstConfirmed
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

  /**
   * Yields the rows that haven't been appended again since {@link RowLog.markAllUnconfirmed}. The log can be modified
   * during iteration.
   */
  *unconfirmed(): IterableIterator<number> {
    const cursor = { position: 0 }
    this.#cursors.push(cursor)
    try {
      while ((cursor.position = this.#skipGap(cursor.position)) < this.#firstConfirmed.position) {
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

  /** Appends an entry, and returns its position. */
  append(row: number, version: number): number {
    const position = this.#length++
    this.#size++
    this.#versions.set(position, version)
    this.#rows.set(position, row)
    return position
  }

  /** Updates the row of the entry at a position. */
  setRow(position: number, row: number): void {
    this.#rows.set(position, row)
  }

  /** Removes an entry. This can change the positions of other entries. */
  remove(position: number): void {
    this.#rows.set(position, noRow)
    this.#size--
    if (this.#gapEnd === 0) {
      if (this.#length <= 2 * (this.#size + 1) + thresholds.minReplacedEntries) return
      thresholdHits.minReplacedEntries++
    }
    this.#sweep(Math.min(this.#length, this.#gapEnd + thresholds.maintenanceRows))
  }

  /** Continues compacting the log, up to the position `end`. */
  #sweep(end: number): void {
    for (; this.#gapEnd < end; this.#gapEnd++) {
      this.#moveCursors()
      const row = this.#rows.at(this.#gapEnd)
      if (row === noRow) continue
      this.#versions.set(this.#gapStart, this.#versions.at(this.#gapEnd))
      this.#rows.set(this.#gapStart, row)
      this.#onMove(row, this.#gapStart++)
    }
    if (end < this.#length) return void thresholdHits.maintenanceRows++
    this.#moveCursors()
    this.#length = this.#gapStart
    this.#gapStart = this.#gapEnd = 0
  }

  #moveCursors(): void {
    for (const cursor of this.#cursors) if (cursor.position === this.#gapEnd) cursor.position = this.#gapStart
  }

  markAllUnconfirmed(): void {
    this.#firstConfirmed.position = this.#length
  }

  /** Frees the memory after the last position. */
  truncate(): void {
    this.#versions.truncate(this.#length)
    this.#rows.truncate(this.#length)
  }

  /** Asserts the log's invariants, and passes each entry to the owner's `check`. Returns the number of positions. */
  check(size: number, each: (row: number, position: number) => void): number {
    const start = this.#firstConfirmed.position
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
