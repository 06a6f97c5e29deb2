import { assert } from '../../common/pure/checks.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/**
 * A growable array of numbers (cells), stored in pages. The first page doubles until it reaches the full page size, and
 * then more pages are added. This keeps copies small and wastes little memory.
 *
 * Each table entry requires dozens of cell reads and writes, so `at` and `set` make no calls on their fast path, which
 * lets V8 inline them. Each subclass implements both methods itself, because shared methods would convert every integer
 * to a float.
 */
abstract class PagedArray<Cells extends Uint32Array | Float64Array> {
  /**
   * Even small columns use a page array. Otherwise, V8 would recompile all callers when a column gets its second page.
   */
  protected readonly pages: Cells[]
  protected readonly bits = thresholds.pageBits
  protected readonly mask = pageLength() - 1

  /** @param length the number of cells to allocate initially */
  constructor(length: number) {
    this.pages = [this.newPage(Math.min(length, pageLength()))]
    for (let at = pageLength(); at < length; at += pageLength()) this.pages.push(this.newPage(pageLength()))
  }

  abstract at(index: number): number
  abstract set(index: number, value: number): void
  protected abstract newPage(length: number): Cells

  /** Allocates memory for a cell that has none yet, and sets it. */
  protected grow(index: number, value: number): void {
    assert(index >= 0, 'the index of a cell is not negative')
    const { pages } = this
    while (pages.length <= pageOf(index)) pages.push(this.newPage(0))
    const oldPage = pages[pageOf(index)] as Cells
    const page = this.newPage(Math.min(pageLength(), Math.max(index + 1, 2 * oldPage.length)))
    page.set(oldPage)
    page[offsetInPage(index)] = value
    pages[pageOf(index)] = page
    if (pageOf(index) > 0) thresholdHits.pageBits++
  }

  /** Frees the cells at index `length` and above. */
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
 * An unbounded array of integers from 0 to 2^32 - 1, in which unset cells are 0. It grows when a cell beyond its
 * capacity is set, whereas a typed array would silently ignore that write.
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

  /** Returns the index of the first cell in [`start`, `end`) that contains `value`, or -1. `value` must not be 0. */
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

/** Like {@link Column}, but stores 64-bit floats. */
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

/** Returns the index of the page that contains a cell. */
export function pageOf(index: number): number {
  return index >>> thresholds.pageBits
}

/** Returns a cell's offset within its page. */
export function offsetInPage(index: number): number {
  return index & ((1 << thresholds.pageBits) - 1)
}
