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

/**
 * In self-check mode, borrowed bytes are overwritten with this value once they are no longer valid. It never starts a
 * MessagePack value and is never a record's flags byte, so decoding them fails.
 */
const poisonByte = 0xc1

/**
 * Hands out scratch memory as {@link BorrowedBytes}. In self-check mode, it hands out a copy instead, and overwrites
 * that copy on the next `lend` or `end` call. Code that retains borrowed bytes then fails every time, rather than only
 * when the memory happens to be reused.
 */
export class ScratchMemoryLender {
  #lentCopy: Uint8Array | undefined

  /** Returns `bytes` as borrowed bytes. This invalidates the result of the previous call. */
  lend(bytes: Uint8Array): BorrowedBytes {
    if (!checks.isOn) return bytes
    const copy = new Uint8Array(bytes)
    this.end()
    return (this.#lentCopy = copy)
  }

  end(): void {
    this.#lentCopy?.fill(poisonByte)
    this.#lentCopy = undefined
  }
}
