/**
 * Notices changes to copies of a state that will not be stored, by comparing their bytes. Freezing would not do:
 * non-strict code ignores it, and a Buffer cannot be frozen. A proxy cannot be cloned.
 */
import { decodeValue, encodeValue, ownBytes } from '../../common/codec/values.js'
import { forOneCall } from '../../common/pure/borrowed.js'

/** Far above any state that can be stored. Ends the encoding of a value that repeats its parts without bound. */
const bytesMax = 16 << 20

/** A value that user code holds, and the encoded state that it must still equal. */
export interface Snapshot {
  readonly value: unknown
  readonly bytes: Uint8Array
}

/** Returns `known` if the value has those bytes, and undefined if it cannot be encoded. */
export function bytesOf(value: unknown, known: Uint8Array): Uint8Array | undefined {
  try {
    const bytes = encodeValue(value, bytesMax)
    return Buffer.compare(forOneCall(bytes), known) === 0 ? known : ownBytes(bytes)
  } catch {
    return undefined
  }
}

export function isChanged({ value, bytes }: Snapshot): boolean {
  const present = bytesOf(value, bytes)
  // decoding and encoding again need not give the same bytes
  return present === undefined || (present !== bytes && bytesOf(decodeValue(bytes), present) !== present)
}
