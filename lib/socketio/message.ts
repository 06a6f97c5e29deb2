import { TelepathineError } from '../common/errors.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../common/codec/values.js'
import { partHeaderBytes } from './frame.js'
import { roundTripJSON } from './payload.js'

/** Maximum size of an encoded message, in bytes. */
export const maxMessageBytes = 64 << 20

/**
 * The message types that {@link AdapterHub} sends, stored in a message's first field. These numbers are part of the
 * wire format.
 */
export const HubMessageKind = {
  /** Lists all of a peer's servers, as `[uid, group]` pairs. This is the first message in a stream. */
  servers: 0,
  /** A server has opened. The fields are its UID and its group. */
  opened: 1,
  /** A server has closed. The only field is its UID. */
  closed: 2,
  /** A message to the other servers in a group. The fields are the sender's UID and the content. */
  message: 3,
  /** A message to one server. The fields are the sender's UID, the content, and the receiver's UID. */
  response: 4,
} as const

/**
 * Encodes a message as MessagePack, reserving space at the start for the header that `splitIntoParts` writes. If
 * MessagePack can't represent a value, the message is first converted to JSON and back, as it would be for a client.
 * This omits functions, for example.
 *
 * @throws TelepathineError `ERR_VALUE` or `ERR_TOO_LARGE`, or a TypeError for circular values
 */
export function encodeMessage(fields: readonly unknown[]): Uint8Array {
  try {
    return toOwnedBytes(encodeValue(fields, maxMessageBytes, partHeaderBytes))
  } catch (error) {
    if (!(error instanceof TelepathineError) || error.code !== 'ERR_VALUE') throw error
    return toOwnedBytes(encodeValue(roundTripJSON(fields), maxMessageBytes, partHeaderBytes))
  }
}

/** Decodes a message's fields. Returns undefined if it is malformed. */
export function decodeMessage(bytes: Uint8Array): readonly unknown[] | undefined {
  try {
    const fields = decodeValue(bytes)
    return Array.isArray(fields) ? fields : undefined
  } catch {
    return undefined
  }
}
