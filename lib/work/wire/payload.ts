/** Encodes and decodes the inputs and results of calls and jobs. */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { TelepathineError } from '../../common/errors.js'
import { decodeValue, encodeValue, ownBytes } from '../../common/codec/values.js'
import { pieceBytesMax } from './frame.js'

/** How a value is written; the numbers are on the wire. Large `Buffer`s and `Uint8Array`s are sent without a copy. */
export const Form = { encoded: 0, buffer: 1, bytes: 2 } as const

export type Form = (typeof Form)[keyof typeof Form]

export function formOf(value: unknown): Form {
  if (!(value instanceof Uint8Array) || value.length <= pieceBytesMax) return Form.encoded
  const { constructor } = value
  return constructor === Buffer ? Form.buffer : constructor === Uint8Array ? Form.bytes : Form.encoded
}

/** A value that was encoded earlier, so that later changes to it do not show. It can stand for an input or a result. */
export class EncodedValue {
  readonly bytes: Uint8Array

  /** @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE` */
  static of(value: unknown, bytesMax: number): EncodedValue {
    return new EncodedValue(ownBytes(encodeValue(value, bytesMax)))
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
 * Encodes a value. The bytes may lie in scratch memory, which the next encoding overwrites, or be the value itself.
 *
 * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`
 */
export function encodePayload(value: unknown, form: Form, bytesMax: number): BorrowedBytes {
  const isEncoded = value instanceof EncodedValue
  if (form === Form.encoded && !isEncoded) return encodeValue(value, bytesMax)
  const bytes = isEncoded ? value.bytes : (value as Uint8Array)
  if (bytes.length <= bytesMax) return bytes
  throw new TelepathineError('ERR_TOO_LARGE', `value must be at most ${bytesMax} bytes, got ${bytes.length}`)
}

/** @throws TelepathineError `ERR_VALUE` */
export function decodePayload(bytes: Uint8Array, form: number, at: number, end: number): unknown {
  if (form === Form.encoded) return decodeValue(bytes, at, end)
  const offset = bytes.byteOffset + at
  return form === Form.buffer
    ? Buffer.from(bytes.buffer, offset, end - at)
    : new Uint8Array(bytes.buffer, offset, end - at)
}
