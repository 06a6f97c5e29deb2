import { assert } from '../../common/pure/checks.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/**
 * The memory of a column. It doubles up to the size of a page, and then gets further pages. So it never copies much,
 * and leaves little unused.
 *
 * Each entry of a table takes dozens of reads and writes of cells. So `at` and `set` call nothing, which lets V8 inline
 * them, and each type of array has its own pair: shared methods would turn each integer into a float.
 */
abstract class PagedArray<Cells extends Uint32Array | Float64Array> {
  /** Small columns have pages too. Otherwise V8 would recompile all callers when a column gets its second page. */
  protected readonly pages: Cells[]
  protected readonly bits = thresholds.pageBits
  protected readonly mask = pageLength() - 1

  /** @param length the number of cells to allocate at first */
  constructor(length: number) {
    this.pages = [this.newPage(Math.min(length, pageLength()))]
    for (let at = pageLength(); at < length; at += pageLength()) this.pages.push(this.newPage(pageLength()))
  }

  abstract at(index: number): number
  abstract set(index: number, value: number): void
  protected abstract newPage(length: number): Cells

  /** Sets a cell that has no memory yet. */
  protected grow(index: number, value: number): void {
    assert(index >= 0, 'the index of a cell is not negative')
    const { pages } = this
    while (pages.length <= pageOf(index)) pages.push(this.newPage(0))
    const oldPage = pages[pageOf(index)] as Cells
    const page = this.newPage(Math.min(pageLength(), Math.max(index + 1, 2 * oldPage.length)))
    page.set(oldPage)
    page[offsetInPage(index)] = value
    pages[pageOf(index)] = page
    if (pageOf(index) > 0) crossings.pageBits++
  }

  /** Frees the memory of the cells from `length` on. */
  truncate(length: number): void {
    const page = this.pages[pageOf(length)]
    this.pages.splice(pageOf(length) + 1)
    if (page !== undefined && offsetInPage(length) < page.length)
      this.pages[pageOf(length)] = page.slice(0, offsetInPage(length)) as Cells
  }

  /** Copies the cells of a row to another one. */
  copyRow(from: number, to: number, cellsPerRow = 1): void {
    for (let i = 0; i < cellsPerRow; i++) this.set(to * cellsPerRow + i, this.at(from * cellsPerRow + i))
  }
}

/**
 * A column of integers from 0 to 2^32 - 1, without an end: it grows when a cell beyond its memory is set, and all other
 * cells are 0. A typed array would ignore such a write in silence.
 */
export class Column extends PagedArray<Uint32Array> {
  at(index: number): number {
    const pageIndex = index >>> this.bits
    if (pageIndex >= this.pages.length) return 0
    const page = this.pages[pageIndex] as Uint32Array
    const offset = index & this.mask
    return offset < page.length ? (page[offset] as number) : 0
  }

  set(index: number, value: number): void {
    const pageIndex = index >>> this.bits
    const page = pageIndex < this.pages.length ? (this.pages[pageIndex] as Uint32Array) : undefined
    const offset = index & this.mask
    if (index >= 0 && page !== undefined && offset < page.length) page[offset] = value
    else this.grow(index, value)
  }

  /** The first cell from `start` to before `end` with a value, which must not be 0; -1 if no cell has it. */
  indexOf(value: number, start: number, end: number): number {
    for (let first = start & ~this.mask; first < end; first += this.mask + 1) {
      const page = this.pages[first >>> this.bits]
      if (page === undefined) break
      const last = Math.min(end - first, page.length)
      for (let offset = Math.max(0, start - first); offset < last; offset++)
        if (page[offset] === value) return first + offset
    }
    return -1
  }

  add(index: number, term: number): void {
    this.set(index, this.at(index) + term)
  }

  protected newPage(length: number): Uint32Array {
    return new Uint32Array(length)
  }
}

/** A {@link Column} of any numbers. */
export class FloatColumn extends PagedArray<Float64Array> {
  at(index: number): number {
    const pageIndex = index >>> this.bits
    if (pageIndex >= this.pages.length) return 0
    const page = this.pages[pageIndex] as Float64Array
    const offset = index & this.mask
    return offset < page.length ? (page[offset] as number) : 0
  }

  set(index: number, value: number): void {
    const pageIndex = index >>> this.bits
    const page = pageIndex < this.pages.length ? (this.pages[pageIndex] as Float64Array) : undefined
    const offset = index & this.mask
    if (index >= 0 && page !== undefined && offset < page.length) page[offset] = value
    else this.grow(index, value)
  }

  protected newPage(length: number): Float64Array {
    return new Float64Array(length)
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
export function offsetInPage(index: number): number {
  return index & ((1 << thresholds.pageBits) - 1)
}
