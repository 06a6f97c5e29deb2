import { Column, FloatColumn } from '../state/columns.js'
import type { Timer } from '../state/expiry.js'
import type { RowOwner } from '../state/key-index.js'
import { RowSet } from '../state/row-set.js'
import { RowTimers } from '../state/row-timers.js'
import { ValueHeap } from '../state/value-heap.js'

/**
 * The layout of a table row's cells: the hash of its key, the hash of its write (`fingerprint`), and `kind`, which is
 * `4 * author number + state`. `count` is the number of cells per row.
 */
export const cell = { keyHash: 0, fingerprint: 1, kind: 2, count: 3 } as const

/** Stores the rows of one large table, or of all small tables, without their keys. */
export class RowColumns implements RowOwner {
  readonly heap: ValueHeap
  readonly cells = new Column(3 * cell.count)
  /** The rows that have a value, so that listing them doesn't scan the tombstones. */
  readonly valueRows = new RowSet()
  /** The deadline of each row, or 0 if it never expires. Like `timers`, it is created on first use. */
  deadlines: FloatColumn | undefined
  /**
   * The timer of each row whose value has a deadline. Deletions have no timers, because periodic sweeps remove them.
   */
  timers: RowTimers | undefined

  constructor(isSigned: boolean) {
    this.heap = new ValueHeap(isSigned)
  }

  /** Gives a row a finite deadline. */
  setDeadline(row: number, deadline: number, timer: Timer | undefined): void {
    // The column reads 0 as "never", so a deadline of 0 is stored as the next higher number.
    ;(this.deadlines ??= new FloatColumn(7)).set(row, deadline || Number.MIN_VALUE)
    if (timer === undefined) return
    timer.row = row
    ;(this.timers ??= new RowTimers()).put(timer)
  }

  /** Removes the deadline of a row, and returns its timer. */
  clearDeadline(row: number): Timer | undefined {
    if (this.deadlines === undefined || this.deadlines.at(row) === 0) return undefined
    this.deadlines.set(row, 0)
    return this.timers?.take(row)
  }

  /** Moves a row from `source` (by default, these columns) to an empty row in these columns. */
  moveRow(from: number, to: number, source: RowColumns = this): void {
    for (let i = 0; i < cell.count; i++) this.cells.set(cell.count * to + i, source.cells.at(cell.count * from + i))
    if (source === this) this.heap.moveRow(from, to)
    else this.heap.moveFrom(source.heap, from, to)
    if (source.valueRows.delete(from)) this.valueRows.add(to)
    const deadline = source.deadlines?.at(from) ?? 0
    if (deadline !== 0) this.setDeadline(to, deadline, source.clearDeadline(from))
  }

  truncateRows(count: number): void {
    this.cells.truncate(cell.count * count)
    this.valueRows.truncate(count)
    this.deadlines?.truncate(count)
    this.heap.truncateRows(count)
    this.timers?.truncate(count)
  }
}
