import { TelepathineError } from '../common/errors.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../common/codec/values.js'
import { partHeaderBytes } from './frame.js'
import { roundTripJSON } from './payload.js'

/** Largest message, encoded. */
export const maxMessageBytes = 64 << 20

/** The first field of a message. The numbers are on the wire. */
export const HubMessageKind = {
  /** All servers of the peer, as pairs of uid and group. Begins a stream. */
  servers: 0,
  /** A server has opened: uid, group. */
  opened: 1,
  /** A server has closed: uid. */
  closed: 2,
  /** To the other servers of a group: uid of the sender, and the content. */
  message: 3,
  /** To one server: uid of the sender, the content, and uid of the receiver. */
  response: 4,
} as const

/**
 * Encodes a message after free bytes for the head of a part. What MessagePack cannot express arrives as clients would
 * get it: without functions, for example.
 *
 * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`; TypeError for circular values
 */
export function encodeMessage(fields: readonly unknown[]): Uint8Array {
  try {
    return toOwnedBytes(encodeValue(fields, maxMessageBytes, partHeaderBytes))
  } catch (error) {
    if (!(error instanceof TelepathineError) || error.code !== 'ERR_VALUE') throw error
    return toOwnedBytes(encodeValue(roundTripJSON(fields), maxMessageBytes, partHeaderBytes))
  }
}

/** The fields of a message; undefined when it is malformed. */
export function decodeMessage(bytes: Uint8Array): readonly unknown[] | undefined {
  try {
    const fields = decodeValue(bytes)
    return Array.isArray(fields) ? fields : undefined
  } catch {
    return undefined
  }
}
