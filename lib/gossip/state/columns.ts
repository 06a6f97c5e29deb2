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
  /** Small and large columns take the same path, or V8 would compile all callers again when one gets a second page. */
  readonly #pages: (Cells | undefined)[]

  /** The type of `cells` decides which numbers fit. The column takes over their memory. */
  constructor(cells: Cells) {
    this.#pages = [cells]
    if (cells.length <= pageLength()) return
    for (let at = 0; at < cells.length; at += pageLength())
      this.#pages[pageOf(at)] = cells.subarray(at, at + pageLength())
  }

  at(index: number): number {
    const page = this.#pageOf(index)
    const place = placeOf(index)
    return page !== undefined && place < page.length ? (page[place] as number) : 0
  }

  set(index: number, value: number): void {
    const page = this.#pageOf(index)
    const place = placeOf(index)
    if (index >= 0 && page !== undefined && place < page.length) page[place] = value
    else this.#grow(index)[place] = value
  }

  add(index: number, term: number): void {
    this.set(index, this.at(index) + term)
  }

  #pageOf(index: number): Cells | undefined {
    const number = pageOf(index)
    return number < this.#pages.length ? this.#pages[number] : undefined
  }

  /** Returns the new page of a cell. */
  #grow(index: number): Cells {
    assert(index >= 0, 'the index of a cell is not negative')
    const pages = this.#pages
    const Type = pages[0]?.constructor as new (length: number) => Cells
    const former = this.#pageOf(index) ?? []
    const page = new Type(Math.min(pageLength(), Math.max(index + 1, 2 * former.length)))
    page.set(former)
    if (pageOf(index) > 0) crossings.pageBits++
    return (pages[pageOf(index)] = page)
  }

  /** Frees the memory of the cells from `length` on. */
  truncate(length: number): void {
    const page = this.#pageOf(length)
    this.#pages.splice(pageOf(length) + 1)
    if (page !== undefined && placeOf(length) < page.length)
      this.#pages[pageOf(length)] = page.slice(0, placeOf(length))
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
