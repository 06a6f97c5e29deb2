/** Encodes and decodes the inputs and results of calls and jobs. */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import { maxFragmentBytes } from './frame.js'

/**
 * How an input or result is represented: `encoded` by the codec, or as the raw bytes of a large `Buffer` (`buffer`) or
 * `Uint8Array` (`bytes`), which skip the codec. The numbers are part of the wire format.
 */
export const PayloadFormat = { encoded: 0, buffer: 1, bytes: 2 } as const

export type PayloadFormat = (typeof PayloadFormat)[keyof typeof PayloadFormat]

export function getPayloadFormat(value: unknown): PayloadFormat {
  if (!(value instanceof Uint8Array) || value.length <= maxFragmentBytes) return PayloadFormat.encoded
  const { constructor } = value
  return constructor === Buffer
    ? PayloadFormat.buffer
    : constructor === Uint8Array
      ? PayloadFormat.bytes
      : PayloadFormat.encoded
}

/**
 * A value that has been encoded in advance, so that later mutations don't affect it. It can be used in place of an
 * input or a result.
 */
export class EncodedValue {
  readonly bytes: Uint8Array

  /** @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE` */
  static of(value: unknown, maxBytes: number): EncodedValue {
    return new EncodedValue(toOwnedBytes(encodeValue(value, maxBytes)))
  }

  constructor(bytes: Uint8Array) {
    this.bytes = bytes
  }

  /** Returns a copy of the value. @throws TelepathineError `ERR_VALUE` */
  decode(): unknown {
    return decodeValue(this.bytes)
  }
}

/**
 * Encodes a value. The returned bytes can be the value itself, or can be in a shared scratch buffer that the next
 * encoding overwrites.
 *
 * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`
 */
export function encodePayload(value: unknown, format: PayloadFormat, maxBytes: number): BorrowedBytes {
  const isEncoded = value instanceof EncodedValue
  if (format === PayloadFormat.encoded && !isEncoded) return encodeValue(value, maxBytes)
  const bytes = isEncoded ? value.bytes : (value as Uint8Array)
  if (bytes.length <= maxBytes) return bytes
  throw new TelepathineError('ERR_TOO_LARGE', `value must be at most ${maxBytes} bytes, got ${bytes.length}`)
}

/** Copies a buffer that is kept for encoding later, because the program may reuse it. Other values are unchanged. */
export function copyIfBuffer(value: unknown): unknown {
  // `Buffer` overrides `slice` with a method that doesn't copy.
  return value instanceof Uint8Array ? Uint8Array.prototype.slice.call(value) : value
}

/** @throws TelepathineError `ERR_VALUE` */
export function decodePayload(bytes: Uint8Array, format: number, at: number, end: number): unknown {
  if (format === PayloadFormat.encoded) return decodeValue(bytes, at, end)
  const offset = bytes.byteOffset + at
  return format === PayloadFormat.buffer
    ? Buffer.from(bytes.buffer, offset, end - at)
    : new Uint8Array(bytes.buffer, offset, end - at)
}
