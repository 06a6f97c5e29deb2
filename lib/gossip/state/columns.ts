import { assert } from '../../common/pure/checks.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

type Cells = Uint32Array | Float64Array

/**
 * A column of numbers without an end: it grows when a cell beyond its memory is set, and all other cells are 0. A typed
 * array would ignore such a write in silence.
 *
 * It doubles up to the size of a page, and then gets further pages. So it never copies much, and leaves little unused.
 */
export class Column {
  #first: Cells
  /** The cells behind the first array, by the number of their page. */
  #pages: (Cells | undefined)[] | undefined

  /** The type of `cells` decides which numbers fit. The column takes over their memory. */
  constructor(cells: Cells) {
    this.#first = cells
  }

  at(index: number): number {
    return (index < this.#first.length ? this.#first[index] : this.#pages?.[pageOf(index)]?.[placeOf(index)]) ?? 0
  }

  set(index: number, value: number): void {
    if (index >= 0 && index < this.#first.length) this.#first[index] = value
    else (this.#pages?.[pageOf(index)] ?? this.#grow(index))[placeOf(index)] = value
  }

  add(index: number, term: number): void {
    this.set(index, this.at(index) + term)
  }

  /** Returns the new page of a cell. */
  #grow(index: number): Cells {
    assert(index >= 0, 'the index of a cell is not negative')
    const first = this.#first
    const Type = first.constructor as new (length: number) => Cells
    if (pageOf(index) > 0) {
      crossings.pageBits++
      return ((this.#pages ??= [])[pageOf(index)] = new Type(pageLength()))
    }
    this.#first = new Type(Math.min(pageLength(), Math.max(index + 1, 2 * first.length)))
    this.#first.set(first)
    return this.#first
  }

  /** Frees the memory of the cells from `length` on. */
  truncate(length: number): void {
    if (length < this.#first.length) this.#first = this.#first.slice(0, length)
    this.#pages?.splice(pageOf(length) + 1)
    this.#pages?.[pageOf(length)]?.fill(0, placeOf(length))
  }

  /** Copies the cells of a row to another one. */
  copyRow(from: number, to: number, cellsPerRow = 1): void {
    for (let i = 0; i < cellsPerRow; i++) this.set(to * cellsPerRow + i, this.at(from * cellsPerRow + i))
  }
}

/** Number of cells in a page. */
export function pageLength(): number {
  return 1 << thresholds.pageBits
}

/** The number of the page that holds a cell. */
export function pageOf(index: number): number {
  return index >>> thresholds.pageBits
}

/** The place of a cell within its page. */
export function placeOf(index: number): number {
  return index & (pageLength() - 1)
}
