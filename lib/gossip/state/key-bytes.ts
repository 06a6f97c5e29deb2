import { copyBytes, noBytes } from '../wire/bytes.js'
import { pageLength, pageOf, offsetInPage } from './columns.js'

/**
 * Stores the encoded keys of an index, in pages like a `Column`. A key never spans pages: it is stored whole in the
 * page in which it starts, at `offsetInPage(start)`. The last key of a page can therefore make that page longer than
 * the others.
 */
export class KeyBytes {
  readonly #pages: (Uint8Array | undefined)[] = [new Uint8Array(64)]

  /** Returns the page that contains the key at offset `start`. */
  page(start: number): Uint8Array {
    const pageIndex = pageOf(start)
    return (pageIndex < this.#pages.length ? this.#pages[pageIndex] : undefined) ?? noBytes
  }

  /** Like `page`, but grows the page if a key of this length doesn't fit. */
  reserve(start: number, length: number): Uint8Array {
    const page = this.page(start)
    return offsetInPage(start) + length <= page.length ? page : this.#grow(page, start, length)
  }

  #grow(page: Uint8Array, start: number, length: number): Uint8Array {
    const end = offsetInPage(start) + length
    const full = pageLength()
    // Allocate slightly more than a full page, so that the last key rarely forces another copy.
    const larger = new Uint8Array(2 * (start + length) < full ? 2 * end : Math.max(full + (full >>> 8), 2 * end - full))
    larger.set(page)
    return (this.#pages[pageOf(start)] = larger)
  }

  /** Moves a key to a lower offset. */
  move(from: number, to: number, length: number): void {
    const target = this.reserve(to, length)
    copyBytes(this.page(from), offsetInPage(from), offsetInPage(from) + length, target, offsetInPage(to))
  }

  /** Frees the memory after the last key, which ends at `end`. */
  truncate(end: number): void {
    this.#pages.splice(pageOf(end) + 1)
    this.#pages[pageOf(end)] = this.page(end).slice(0, offsetInPage(end))
  }
}
