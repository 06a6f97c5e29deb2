import { addExtension, Packr, RESERVE_START_SPACE, RESET_BUFFER_MODE } from 'msgpackr/pack'
import { type BorrowedBytes, forOneCall, Lender } from '../pure/borrowed.js'
import { checks } from '../pure/checks.js'
import { TelepathineError } from '../errors.js'
import { crossings, thresholds } from '../pure/thresholds.js'
import { depthMax, Pairs, prepare, tooLarge } from './preparation.js'

/**
 * Encodes values as MessagePack. These types keep their type: strings, numbers, booleans, null, undefined, bigint,
 * Date, Buffer and typed arrays, arrays, plain objects, Map, Set, Error and RegExp. An instance of a class arrives as a
 * plain object, or as the result of its `toJSON`. Functions, symbols, promises, circular values and values nested
 * deeper than {@link depthMax} are refused. A lone surrogate becomes U+FFFD.
 *
 * Bytes from the network are checked before they are decoded: lengths must fit, nesting is limited, and only the
 * extensions that this encoder writes are accepted.
 */

/** Types of MessagePack extensions. */
const ext = {
  undefined: 0x00,
  bigint: 0x42,
  error: 0x65,
  map: 0x6d,
  set: 0x73,
  typedArray: 0x74,
  regexp: 0x78,
  date: 0xff,
}

addExtension({
  Class: Pairs,
  type: ext.map,
  write: (pairs: Pairs) => pairs.list,
  read: (list: [unknown, unknown][]) => new Map(list),
})

const settings = {
  useRecords: false,
  variableMapSize: true,
  mapsAsObjects: true,
  moreTypes: true,
  useBigIntExtension: true,
}

const packr = new Packr({ ...settings, copyBuffers: true })
/** Decodes bytes as views. */
const viewPackr = new Packr({ ...settings, copyBuffers: false })

/** Most free bytes that the encoder can leave before a value. */
const reservedBytesMax = 0xff

/**
 * Encodes a value after `headBytes` free bytes. The result is valid until the next call, because it lies in the
 * encoder's buffer.
 *
 * @throws TelepathineError `ERR_VALUE` names the part that cannot be encoded; `ERR_TOO_LARGE` above `bytesMax`
 */
export function encodeValue(value: unknown, bytesMax: number, headBytes = 0): BorrowedBytes {
  if (typeof value === 'string') {
    const text = encodeText(value, headBytes)
    if (text !== undefined && text.length - headBytes <= bytesMax) return lend(text)
  }
  return pack(prepare(value, bytesMax), bytesMax, headBytes)
}

/** A value that {@link encodeFields} encodes as it is. */
type Field = string | number | boolean | Uint8Array | undefined

/** Like {@link encodeValue}, and faster, for a list of the library's own. */
export function encodeFields(fields: readonly Field[], bytesMax: number): BorrowedBytes {
  return pack(fields, bytesMax, 0)
}

function pack(value: unknown, bytesMax: number, headBytes: number): BorrowedBytes {
  const isLongHead = headBytes > reservedBytesMax
  const packed = packr.pack(value, RESET_BUFFER_MODE | RESERVE_START_SPACE | (isLongHead ? 0 : headBytes))
  const bytes = isLongHead ? Buffer.concat([Buffer.alloc(headBytes), packed]) : packed
  const isReleased = packed.buffer.byteLength > thresholds.scratchBytesMax
  if (isReleased) {
    crossings.scratchBytesMax++
    packr.useBuffer(Buffer.allocUnsafeSlow(8_192))
  }
  if (bytes.length - headBytes > bytesMax) throw tooLarge(bytes.length - headBytes, bytesMax)
  return isReleased ? bytes : lend(bytes)
}

const lender = new Lender()
let isEndScheduled = false

/** In the self-check mode a loan also ends with the present run of code: any other may use the encoder. */
function lend(bytes: Uint8Array): BorrowedBytes {
  if (checks.isOn && !isEndScheduled) {
    isEndScheduled = true
    void Promise.resolve().then(() => {
      isEndScheduled = false
      return lender.end()
    })
  }
  return lender.lend(bytes)
}

/** Bytes to decode before native code is worth loading. */
let bytesUntilNative = 256 << 10

/**
 * Loads native code that decodes strings within objects several times as fast, if its package is installed. Only busy
 * processes gain by it: loading it takes as long as the rest of the library.
 */
function loadNativeDecoder(): void {
  bytesUntilNative = Infinity
  import('msgpackr').catch(() => undefined)
}

/** A result of {@link encodeValue} that stays valid: a copy, unless the encoder has released its buffer. */
export function ownBytes(borrowed: BorrowedBytes): Uint8Array {
  const bytes = forOneCall(borrowed)
  const { buffer } = bytes
  const isReleased = buffer.byteLength > thresholds.scratchBytesMax && buffer !== textMemory && !lender.hasLent(bytes)
  return isReleased ? bytes : Buffer.from(bytes)
}

/**
 * Decodes a value between `start` and `end`. Buffers in it are copies.
 *
 * @throws TelepathineError `ERR_VALUE` for invalid bytes, and nothing else
 */
export function decodeValue(bytes: BorrowedBytes, start = 0, end: number = bytes.length): unknown {
  return unpack(packr, forOneCall(bytes), start, end)
}

/** Like {@link decodeValue}, and faster: buffers in the value are views of `bytes`, which must not change. */
export function decodeViews(bytes: Uint8Array): unknown {
  return unpack(viewPackr, bytes, 0, bytes.length)
}

function unpack(decoder: Packr, bytes: Uint8Array, start: number, end: number): unknown {
  let cause: unknown
  try {
    const text = decodeText(bytes, start, end)
    if (text !== undefined) return text
    const source = Buffer.from(bytes.buffer, bytes.byteOffset + start, Math.max(0, end - start))
    if ((bytesUntilNative -= source.length) < 0) loadNativeDecoder()
    if (isWellFormed(source)) return decoder.unpack(source)
  } catch (error) {
    cause = error
  }
  throw new TelepathineError('ERR_VALUE', `not an encoded value: ${end - start} bytes`, { cause })
}

/**
 * Encodes a text as `pack` does, in less time. Undefined for a text that is short, long, follows a long head, or takes
 * more bytes than its length suggests.
 */
function encodeText(text: string, headBytes: number): Uint8Array | undefined {
  if (text.length < 0x40 || text.length > textLengthMax || headBytes > textHeadBytesMax) return undefined
  const isShort = text.length < 0x100
  const at = headBytes + (isShort ? 2 : 3)
  const size = textScratch.write(text, at)
  if (isShort !== size < 0x100) return undefined
  textScratch[headBytes] = isShort ? 0xd9 : 0xda
  if (!isShort) textScratch[headBytes + 1] = size >> 8
  textScratch[at - 1] = size
  return new Uint8Array(textMemory, 0, at + size)
}

const textLengthMax = 4_096
const textHeadBytesMax = 1_024
/** Room for the head, the length, and characters with three bytes each. */
const textMemory = new ArrayBuffer(textHeadBytesMax + 3 + 3 * textLengthMax)
const textScratch = Buffer.from(textMemory)

/** Decodes a text three times as fast as `unpack`. Undefined for other types, and for malformed bytes. */
function decodeText(bytes: Uint8Array, start: number, end: number): string | undefined {
  const token = bytes[start] ?? 0
  const head = token === 0xd9 ? 2 : token === 0xda ? 3 : token === 0xdb ? 5 : (token & 0xe0) === 0xa0 ? 1 : 0
  if (head === 0) return undefined
  const size = head === 1 ? token & 0x1f : length(bytes, start + 1, head - 1)
  return start + head + size === end ? utf8Slice.call(bytes, start + head, end) : undefined
}

/** What `toString` of a Buffer calls. It needs no Buffer, which takes longer to make than a short text. */
const { utf8Slice } = Buffer.prototype as unknown as {
  utf8Slice(this: Uint8Array, start: number, end: number): string
}

/** Whether the bytes are exactly one value within the limits. Allocates nothing. */
function isWellFormed(bytes: Uint8Array): boolean {
  return skip(bytes, 0, 0) === bytes.length
}

const malformed = -1

/** The end of the value at `at`, or {@link malformed}. */
function skip(bytes: Uint8Array, at: number, depth: number): number {
  const token = bytes[at]
  if (token === undefined || depth > depthMax) return malformed
  if (token < 0x80 || token >= 0xe0) return at + 1
  if (token < 0x90) return skipItems(bytes, at + 1, (token & 0x0f) * 2, depth)
  if (token < 0xa0) return skipItems(bytes, at + 1, token & 0x0f, depth)
  if (token < 0xc0) return within(bytes, at + 1 + (token & 0x1f))
  switch (token) {
    case 0xc0:
    case 0xc2:
    case 0xc3:
      return at + 1
    case 0xc4:
    case 0xd9:
      return within(bytes, at + 2 + length(bytes, at + 1, 1))
    case 0xc5:
    case 0xda:
      return within(bytes, at + 3 + length(bytes, at + 1, 2))
    case 0xc6:
    case 0xdb:
      return within(bytes, at + 5 + length(bytes, at + 1, 4))
    case 0xc7:
      return skipExtension(bytes, at + 2, length(bytes, at + 1, 1))
    case 0xc8:
      return skipExtension(bytes, at + 3, length(bytes, at + 1, 2))
    case 0xc9:
      return skipExtension(bytes, at + 5, length(bytes, at + 1, 4))
    case 0xcc:
    case 0xd0:
      return within(bytes, at + 2)
    case 0xcd:
    case 0xd1:
      return within(bytes, at + 3)
    case 0xca:
    case 0xce:
    case 0xd2:
      return within(bytes, at + 5)
    case 0xcb:
    case 0xcf:
    case 0xd3:
      return within(bytes, at + 9)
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
      return skipItems(bytes, at + 3, length(bytes, at + 1, 2), depth)
    case 0xdd:
      return skipItems(bytes, at + 5, length(bytes, at + 1, 4), depth)
    case 0xde:
      return skipItems(bytes, at + 3, length(bytes, at + 1, 2) * 2, depth)
    case 0xdf:
      return skipItems(bytes, at + 5, length(bytes, at + 1, 4) * 2, depth)
    default:
      return malformed
  }
}

function skipItems(bytes: Uint8Array, at: number, count: number, depth: number): number {
  if (count > bytes.length - at) return malformed
  for (let i = 0; i < count && at !== malformed; i++) at = skip(bytes, at, depth + 1)
  return at
}

/** An extension with its data. */
function skipExtension(bytes: Uint8Array, at: number, size: number): number {
  const type = bytes[at]
  if (type !== ext.date && type !== ext.bigint && type !== ext.typedArray) return malformed
  return within(bytes, at + 1 + size)
}

/** An extension of one byte. Some stand alone; others turn the following value into a Set, Map, Error or RegExp. */
function skipTag(bytes: Uint8Array, at: number, depth: number): number {
  switch (bytes[at]) {
    case ext.undefined:
    case ext.date:
    case ext.bigint:
      return within(bytes, at + 2)
    case ext.set:
    case ext.map:
    case ext.error:
    case ext.regexp:
      return skip(bytes, at + 2, depth + 1)
    default:
      return malformed
  }
}

function within(bytes: Uint8Array, end: number): number {
  return end <= bytes.length ? end : malformed
}

/** Reads a big-endian number of `size` bytes; Infinity beyond the end. */
function length(bytes: Uint8Array, at: number, size: number): number {
  let n = 0
  for (let i = 0; i < size; i++) n = n * 256 + (bytes[at + i] ?? Infinity)
  return n
}
