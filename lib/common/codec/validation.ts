/**
 * Checks MessagePack from the network before the decoder sees it: lengths must fit, nesting is limited, and only the
 * extensions that the encoder writes are accepted.
 */
import { maxDepth } from './preparation.js'

/** The type codes of the MessagePack extensions that are allowed in values. */
export const extensionTypes = {
  undefined: 0x00,
  bigint: 0x42,
  error: 0x65,
  map: 0x6d,
  set: 0x73,
  typedArray: 0x74,
  regexp: 0x78,
  date: 0xff,
}

/** Whether `bytes` is exactly one well-formed MessagePack value within the limits. */
export function isValidMessagePack(bytes: Uint8Array): boolean {
  return skipValue(bytes, 0, 0) === bytes.length
}

/**
 * If the bytes from `start` to `end` are exactly one string, returns the offset of its content. Otherwise, returns 0.
 */
export function stringContentOffset(bytes: Uint8Array, start: number, end: number): number {
  const token = bytes[start] ?? 0
  const head = token === 0xd9 ? 2 : token === 0xda ? 3 : token === 0xdb ? 5 : (token & 0xe0) === 0xa0 ? 1 : 0
  const size = head === 1 ? token & 0x1f : readLength(bytes, start + 1, head - 1)
  return head > 0 && start + head + size === end && end <= bytes.length ? start + head : 0
}

const malformedOffset = -1

/** Returns the offset after the value at `at`, or {@link malformedOffset} if the value is invalid. */
function skipValue(bytes: Uint8Array, at: number, depth: number): number {
  const token = bytes[at]
  if (token === undefined || depth > maxDepth) return malformedOffset
  if (token < 0x80 || token >= 0xe0) return at + 1
  if (token < 0x90) return skipItems(bytes, at + 1, (token & 0x0f) * 2, depth)
  if (token < 0xa0) return skipItems(bytes, at + 1, token & 0x0f, depth)
  if (token < 0xc0) return checkBounds(bytes, at + 1 + (token & 0x1f))
  switch (token) {
    case 0xc0:
    case 0xc2:
    case 0xc3:
      return at + 1
    case 0xc4:
    case 0xd9:
      return checkBounds(bytes, at + 2 + readLength(bytes, at + 1, 1))
    case 0xc5:
    case 0xda:
      return checkBounds(bytes, at + 3 + readLength(bytes, at + 1, 2))
    case 0xc6:
    case 0xdb:
      return checkBounds(bytes, at + 5 + readLength(bytes, at + 1, 4))
    case 0xc7:
      return skipExtension(bytes, at + 2, readLength(bytes, at + 1, 1))
    case 0xc8:
      return skipExtension(bytes, at + 3, readLength(bytes, at + 1, 2))
    case 0xc9:
      return skipExtension(bytes, at + 5, readLength(bytes, at + 1, 4))
    case 0xcc:
    case 0xd0:
      return checkBounds(bytes, at + 2)
    case 0xcd:
    case 0xd1:
      return checkBounds(bytes, at + 3)
    case 0xca:
    case 0xce:
    case 0xd2:
      return checkBounds(bytes, at + 5)
    case 0xcb:
    case 0xcf:
    case 0xd3:
      return checkBounds(bytes, at + 9)
    case 0xd4:
      return skipTag(bytes, at + 1, depth)
    case 0xd5:
      return skipExtension(bytes, at + 1, 2)
    case 0xd6:
      return skipExtension(bytes, at + 1, 4)
    case 0xd7:
      return skipExtension(bytes, at + 1, 8)
    case 0xd8:
      return skipExtension(bytes, at + 1, 16)
    case 0xdc:
      return skipItems(bytes, at + 3, readLength(bytes, at + 1, 2), depth)
    case 0xdd:
      return skipItems(bytes, at + 5, readLength(bytes, at + 1, 4), depth)
    case 0xde:
      return skipItems(bytes, at + 3, readLength(bytes, at + 1, 2) * 2, depth)
    case 0xdf:
      return skipItems(bytes, at + 5, readLength(bytes, at + 1, 4) * 2, depth)
    default:
      return malformedOffset
  }
}

function skipItems(bytes: Uint8Array, at: number, count: number, depth: number): number {
  if (count > bytes.length - at) return malformedOffset
  for (let i = 0; i < count && at !== malformedOffset; i++) at = skipValue(bytes, at, depth + 1)
  return at
}

/** Skips an extension and its payload. */
function skipExtension(bytes: Uint8Array, at: number, size: number): number {
  const type = bytes[at]
  if (type !== extensionTypes.date && type !== extensionTypes.bigint && type !== extensionTypes.typedArray)
    return malformedOffset
  return checkBounds(bytes, at + 1 + size)
}

/**
 * Skips a MessagePack extension with a one-byte payload. Some of these extensions are complete values. The others mark
 * the next value as a Set, Map, Error or RegExp, in which case that value is skipped too.
 */
function skipTag(bytes: Uint8Array, at: number, depth: number): number {
  switch (bytes[at]) {
    case extensionTypes.undefined:
    case extensionTypes.date:
    case extensionTypes.bigint:
      return checkBounds(bytes, at + 2)
    case extensionTypes.set:
    case extensionTypes.map:
    case extensionTypes.error:
    case extensionTypes.regexp:
      return skipValue(bytes, at + 2, depth + 1)
    default:
      return malformedOffset
  }
}

function checkBounds(bytes: Uint8Array, end: number): number {
  return end <= bytes.length ? end : malformedOffset
}

/** Reads a big-endian number of `size` bytes. Returns Infinity if it extends past the end. */
function readLength(bytes: Uint8Array, at: number, size: number): number {
  let n = 0
  for (let i = 0; i < size; i++) n = n * 256 + (bytes[at + i] ?? Infinity)
  return n
}
