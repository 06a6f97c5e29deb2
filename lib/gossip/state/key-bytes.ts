import { copyBytes, noBytes } from '../wire/bytes.js'
import { pageLength, pageOf, offsetInPage } from './columns.js'

/**
 * The bytes of the keys of an index, in pages like a `Column`. A key lies whole in the page in which it starts, from
 * `placeOf(start)` on. So the last key of a page can make it longer than the others.
 */
export class KeyBytes {
  readonly #pages: (Uint8Array | undefined)[] = [new Uint8Array(64)]

  /** The page of the key that starts here. */
  page(start: number): Uint8Array {
    const pageIndex = pageOf(start)
    return (pageIndex < this.#pages.length ? this.#pages[pageIndex] : undefined) ?? noBytes
  }

  /** The same, with room for a key of this length. */
  reserve(start: number, length: number): Uint8Array {
    const page = this.page(start)
    return offsetInPage(start) + length <= page.length ? page : this.#grow(page, start, length)
  }

  #grow(page: Uint8Array, start: number, length: number): Uint8Array {
    const end = offsetInPage(start) + length
    const full = pageLength()
    // A little more than a page spares most pages a copy for their last key.
    const larger = new Uint8Array(2 * (start + length) < full ? 2 * end : Math.max(full + (full >>> 8), 2 * end - full))
    larger.set(page)
    return (this.#pages[pageOf(start)] = larger)
  }

  /** Moves a key to an earlier start. */
  move(from: number, to: number, length: number): void {
    const target = this.reserve(to, length)
    copyBytes(this.page(from), offsetInPage(from), offsetInPage(from) + length, target, offsetInPage(to))
  }

  /** Frees the memory behind the last key, which ends at `end`. */
  truncate(end: number): void {
    this.#pages.splice(pageOf(end) + 1)
    this.#pages[pageOf(end)] = this.page(end).slice(0, offsetInPage(end))
  }
}
