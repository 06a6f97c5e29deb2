import { checks } from './checks.js'

/**
 * Bytes in memory that their lender reuses, such as the buffer of the encoder. Read or copy them at once: before the
 * next call of the lender, and before any code of the user runs.
 *
 * A `Uint8Array` is owned, and may be kept. It can serve as borrowed bytes, but not the other way round. This type has
 * no `slice`, because that of a `Buffer` does not copy.
 */
export interface BorrowedBytes {
  readonly [Symbol.toStringTag]: 'Uint8Array'
  readonly length: number
  [index: number]: number
  set(bytes: ArrayLike<number>, offset?: number): void
  subarray(start?: number, end?: number): BorrowedBytes
}

/** Borrowed bytes as the argument of a function of the system that keeps nothing, or that returns a copy. */
export function asTransientBytes(bytes: BorrowedBytes): Uint8Array {
  return bytes as Uint8Array
}

/** No value begins with this byte in MessagePack, and no record has it as its flags. */
const poison = 0xc1

/**
 * Lends scratch memory. In the self-check mode it lends a copy instead, and overwrites that when the loan ends. So a
 * borrower that keeps bytes fails always, and not only when the next use happens to reach them.
 */
export class Lender {
  #lent: Uint8Array | undefined

  /** Ends the previous loan. */
  lend(bytes: Uint8Array): BorrowedBytes {
    if (!checks.isOn) return bytes
    const copy = new Uint8Array(bytes)
    this.end()
    return (this.#lent = copy)
  }

  /** Whether bytes will be overwritten by `end`. */
  hasLent(bytes: Uint8Array): boolean {
    return bytes.buffer === this.#lent?.buffer
  }

  end(): void {
    this.#lent?.fill(poison)
    this.#lent = undefined
  }
}
