import { checks } from './checks.js'

/**
 * Bytes in memory that their owner will reuse, such as the encoder's buffer. Read or copy them immediately, before the
 * next call to their owner and before any user code runs.
 *
 * A `Uint8Array`, in contrast, is owned and may be kept. It can be passed as borrowed bytes, but not vice versa. This
 * type omits `slice`, because `Buffer.slice` doesn't copy.
 */
export interface BorrowedBytes {
  readonly [Symbol.toStringTag]: 'Uint8Array'
  readonly length: number
  [index: number]: number
  set(bytes: ArrayLike<number>, offset?: number): void
  subarray(start?: number, end?: number): BorrowedBytes
}

/**
 * Casts borrowed bytes to a `Uint8Array`, for passing to a built-in function that doesn't retain them or that returns a
 * copy.
 */
export function asTransientBytes(bytes: BorrowedBytes): Uint8Array {
  return bytes as Uint8Array
}

/** The byte that overwrites expired loans. It never starts a MessagePack value, and is never a record's flags byte. */
const poisonByte = 0xc1

/**
 * Lends scratch memory. In self-check mode, it lends a copy instead and overwrites it when the loan ends. Code that
 * retains borrowed bytes then fails every time, rather than only when they happen to be reused.
 */
export class ScratchMemoryLender {
  #lentCopy: Uint8Array | undefined

  /** Lends out bytes, ending the previous loan. */
  lend(bytes: Uint8Array): BorrowedBytes {
    if (!checks.isOn) return bytes
    const copy = new Uint8Array(bytes)
    this.end()
    return (this.#lentCopy = copy)
  }

  /** Whether bytes will be overwritten by `end`. */
  hasLent(bytes: Uint8Array): boolean {
    return bytes.buffer === this.#lentCopy?.buffer
  }

  end(): void {
    this.#lentCopy?.fill(poisonByte)
    this.#lentCopy = undefined
  }
}
