import { addExtension, Packr, RESERVE_START_SPACE, RESET_BUFFER_MODE } from 'msgpackr/pack'
import { type BorrowedBytes, asTransientBytes, Lender } from '../pure/borrowed.js'
import { checks } from '../pure/checks.js'
import { TelepathineError } from '../errors.js'
import { crossings, thresholds } from '../pure/thresholds.js'
import { MapEntries, prepare, tooLargeError } from './preparation.js'
import { ext, type BomString, stringContentOffset, validate } from './validation.js'

/**
 * Encodes values as MessagePack. These types keep their type: strings, numbers, booleans, null, undefined, bigint,
 * Date, Buffer and typed arrays, arrays, plain objects, Map, Set, Error and RegExp. An instance of a class arrives as a
 * plain object, or as the result of its `toJSON`. Functions, symbols, promises, circular values and values nested
 * deeper than `depthMax` are refused. A lone surrogate becomes U+FFFD.
 */

addExtension({
  Class: MapEntries,
  type: ext.map,
  write: (pairs: MapEntries) => pairs.list,
  read: (list: [unknown, unknown][]) => new Map(list),
})

const errorClasses = [Error, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError]

// The decoder's own reader passes the message to AggregateError as its list of errors, and so loses message and cause.
addExtension({
  type: ext.error,
  read: ({ 0: name, 1: message, 2: cause }: [string, string, unknown]) => {
    if (name === 'AggregateError') return new AggregateError([], message, { cause })
    const Class = errorClasses.find((each) => each.name === name)
    return Class ? new Class(message, { cause }) : Object.assign(new Error(message, { cause }), { name })
  },
})

const settings = {
  useRecords: false,
  variableMapSize: true,
  mapsAsObjects: true,
  moreTypes: true,
  useBigIntExtension: true,
  // `prepare` has called each `toJSON`. The encoder would also call one that is no function.
  useToJSON: false,
}

const packr = new Packr({ ...settings, copyBuffers: true })
/** Decodes bytes as views. */
const viewPackr = new Packr({ ...settings, copyBuffers: false })

/** Most free bytes that the encoder can leave before a value. */
const maxReservedBytes = 0xff

/**
 * Encodes a value after `headBytes` free bytes. The result is valid until the next call, because it lies in the
 * encoder's buffer.
 *
 * @throws TelepathineError `ERR_VALUE` names the part that cannot be encoded; `ERR_TOO_LARGE` above `bytesMax`
 */
export function encodeValue(value: unknown, maxBytes: number, headBytes = 0): BorrowedBytes {
  const isShortString =
    typeof value === 'string' && value.length <= maxFastStringLength && headBytes <= maxReservedBytes
  return isShortString ? packString(value, maxBytes, headBytes) : pack(prepare(value, maxBytes), maxBytes, headBytes)
}

/** Longest text that {@link packText} takes, and where its characters begin: behind the free bytes and its head. */
const maxFastStringLength = 4_096
const stringOffset = maxReservedBytes + 3
const stringMemory = new ArrayBuffer(stringOffset + 3 * maxFastStringLength)
const stringScratch = Buffer.from(stringMemory)

/** Encodes a string to the same bytes as the encoder does, in a third of the time. */
function packString(text: string, maxBytes: number, headBytes: number): BorrowedBytes {
  // `write` replaces lone surrogates with U+FFFD, so the text needs no preparation.
  const size = stringScratch.write(text, stringOffset)
  const start = stringOffset - (size < 0x20 ? 1 : size < 0x100 ? 2 : 3)
  const bytes = stringOffset - start + size
  if (bytes > maxBytes) throw tooLargeError(bytes, maxBytes)
  stringScratch[stringOffset - 2] = size >> 8
  stringScratch[stringOffset - 1] = size
  stringScratch[start] = size < 0x20 ? 0xa0 | size : size < 0x100 ? 0xd9 : 0xda
  return lend(new Uint8Array(stringMemory, start - headBytes, headBytes + bytes))
}

/** A value that {@link encodeFields} encodes as it is. */
type Field = string | number | boolean | Uint8Array | undefined

/** Like {@link encodeValue}, and faster, for a list of the library's own. */
export function encodeFields(fields: readonly Field[], maxBytes: number): BorrowedBytes {
  return pack(fields, maxBytes, 0)
}

function pack(value: unknown, maxBytes: number, headBytes: number): BorrowedBytes {
  const isLongHead = headBytes > maxReservedBytes
  const packed = packr.pack(value, RESET_BUFFER_MODE | RESERVE_START_SPACE | (isLongHead ? 0 : headBytes))
  const bytes = isLongHead ? Buffer.concat([Buffer.alloc(headBytes), packed]) : packed
  const isReleased = packed.buffer.byteLength > thresholds.maxScratchBytes
  if (isReleased) {
    crossings.maxScratchBytes++
    packr.useBuffer(Buffer.allocUnsafeSlow(8_192))
  }
  if (bytes.length - headBytes > maxBytes) throw tooLargeError(bytes.length - headBytes, maxBytes)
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

/** A result of {@link encodeValue} that stays valid: a copy, unless the encoder has released its buffer. */
export function toOwnedBytes(borrowed: BorrowedBytes): Uint8Array {
  const bytes = asTransientBytes(borrowed)
  const { buffer } = bytes
  const isReleased = buffer !== stringMemory && buffer.byteLength > thresholds.maxScratchBytes && !lender.hasLent(bytes)
  return isReleased ? bytes : Buffer.from(bytes)
}

/**
 * Decodes a value between `start` and `end`. Buffers in it are copies.
 *
 * @throws TelepathineError `ERR_VALUE` for invalid bytes, and nothing else
 */
export function decodeValue(bytes: BorrowedBytes, start = 0, end: number = bytes.length): unknown {
  return unpack(packr, asTransientBytes(bytes), start, end)
}

/** Like {@link decodeValue}, and faster: buffers in the value are views of `bytes`, which must not change. */
export function decodeViews(bytes: Uint8Array): unknown {
  return unpack(viewPackr, bytes, 0, bytes.length)
}

function viewOf(bytes: Uint8Array, start: number, end: number): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset + start, Math.max(0, end - start))
}

/**
 * Decodes UTF-8 without creating a Buffer, which costs as much as decoding a short text. The method is undocumented, so
 * a runtime may lack it.
 */
const { utf8Slice } = Buffer.prototype as { utf8Slice?: (this: Uint8Array, start: number, end: number) => string }
const canUseUtf8Slice = testUtf8Slice()

function testUtf8Slice(): boolean {
  try {
    return utf8Slice?.call(Uint8Array.of(0, 0, 0xc3, 0xa4, 0).subarray(1), 1, 3) === 'ä'
  } catch {
    return false
  }
}

function decodeUtf8(bytes: Uint8Array, start: number, end: number): string {
  return canUseUtf8Slice && utf8Slice ? utf8Slice.call(bytes, start, end) : viewOf(bytes, start, end).toString()
}

/** Whether the decoder drops a leading U+FEFF. It stops doing so once any code has loaded its native addon. */
function decoderStripsBom(): boolean {
  const text = '\ufeff'.repeat(30)
  return packr.unpack(Buffer.concat([Buffer.of(0xd9, 90), Buffer.from(text)])) !== text
}

/** Gives each of these texts a further U+FEFF, for the decoder to drop. */
function duplicateBoms(source: Buffer, texts: readonly BomString[]): Buffer {
  const parts: Uint8Array[] = []
  let from = 0
  for (const { head, start, end } of texts) {
    const newHead = Buffer.of(0xdb, 0, 0, 0, 0, 0xef, 0xbb, 0xbf)
    newHead.writeUInt32BE(end - start + 3, 1)
    parts.push(source.subarray(from, head), newHead)
    from = start
  }
  return Buffer.concat([...parts, source.subarray(from)])
}

function unpack(decoder: Packr, bytes: Uint8Array, start: number, end: number): unknown {
  let cause: unknown
  try {
    // `unpack` takes several times as long for a value that is only a text.
    const at = stringContentOffset(bytes, start, end)
    if (at > 0) return decodeUtf8(bytes, at, end)
    const source = viewOf(bytes, start, end)
    const bomStrings = validate(source)
    if (bomStrings !== undefined)
      return decoder.unpack(bomStrings.length > 0 && decoderStripsBom() ? duplicateBoms(source, bomStrings) : source)
  } catch (error) {
    cause = error
  }
  throw new TelepathineError('ERR_VALUE', `not an encoded value: ${end - start} bytes`, { cause })
}
