import { assert } from '../../common/pure/checks.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

type Cells = Uint8Array | Uint32Array | Float64Array

/**
 * A column of numbers without an end: it grows when a cell beyond its memory is set, and all other cells are 0. A typed
 * array would ignore such a write in silence.
 */
export class Column {
  #cells: Uint32Array | Float64Array

  /** The type of `cells` decides which numbers fit. The column takes over their memory. */
  constructor(cells: Uint32Array | Float64Array) {
    this.#cells = cells
  }

  at(index: number): number {
    return this.#cells[index] ?? 0
  }

  set(index: number, value: number): void {
    if (!(index >= 0 && index < this.#cells.length)) this.#grow(index)
    this.#cells[index] = value
  }

  add(index: number, term: number): void {
    if (!(index >= 0 && index < this.#cells.length)) this.#grow(index)
    ;(this.#cells[index] as number) += term
  }

  #grow(index: number): void {
    assert(index >= 0, 'the index of a cell is not negative')
    this.#cells = grown(this.#cells, index + 1)
  }

  /** Frees the memory of the cells from `length` on. */
  truncate(length: number): void {
    this.#cells = this.#cells.slice(0, length)
  }

  /** Copies the cells of a row to another one. */
  copyRow(from: number, to: number, cellsPerRow = 1): void {
    for (let i = 0; i < cellsPerRow; i++) this.set(to * cellsPerRow + i, this.at(from * cellsPerRow + i))
  }
}

/** Large arrays grow by these shares in turn. So the columns of a table are not all copied for the same row. */
const largeShares = [0.25, 0.24, 0.23, 0.22, 0.21, 0.2, 0.19]
let largeGrowths = 0

/** The array itself if it has at least this length, otherwise a longer copy. */
export function grown<T extends Cells>(cells: T, length: number): T {
  if (length <= cells.length) return cells
  const doubles = cells.byteLength < thresholds.doublingBytesMax
  if (!doubles) crossings.doublingBytesMax++
  const share = doubles ? 1 : (largeShares[largeGrowths++ % largeShares.length] as number)
  const step = Math.floor(share * cells.length)
  const longer = new (cells.constructor as new (length: number) => T)(Math.max(length, cells.length + step))
  longer.set(cells)
  return longer
}
