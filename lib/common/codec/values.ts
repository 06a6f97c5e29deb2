import { addExtension, Packr, RESERVE_START_SPACE, RESET_BUFFER_MODE } from 'msgpackr/pack'
import { type BorrowedBytes, forOneCall, Lender } from '../pure/borrowed.js'
import { checks } from '../pure/checks.js'
import { TelepathineError } from '../errors.js'
import { crossings, thresholds } from '../pure/thresholds.js'
import { Pairs, prepare, tooLarge } from './preparation.js'
import { ext, type MarkedText, textStart, validate } from './validation.js'

/**
 * Encodes values as MessagePack. These types keep their type: strings, numbers, booleans, null, undefined, bigint,
 * Date, Buffer and typed arrays, arrays, plain objects, Map, Set, Error and RegExp. An instance of a class arrives as a
 * plain object, or as the result of its `toJSON`. Functions, symbols, promises, circular values and values nested
 * deeper than `depthMax` are refused. A lone surrogate becomes U+FFFD.
 */

addExtension({
  Class: Pairs,
  type: ext.map,
  write: (pairs: Pairs) => pairs.list,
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
const reservedBytesMax = 0xff

/**
 * Encodes a value after `headBytes` free bytes. The result is valid until the next call, because it lies in the
 * encoder's buffer.
 *
 * @throws TelepathineError `ERR_VALUE` names the part that cannot be encoded; `ERR_TOO_LARGE` above `bytesMax`
 */
export function encodeValue(value: unknown, bytesMax: number, headBytes = 0): BorrowedBytes {
  const isText = typeof value === 'string' && value.length <= textLengthMax && headBytes <= reservedBytesMax
  return isText ? packText(value, bytesMax, headBytes) : pack(prepare(value, bytesMax), bytesMax, headBytes)
}

/** Longest text that {@link packText} takes, and where its characters begin: behind the free bytes and its head. */
const textLengthMax = 4_096
const textAt = reservedBytesMax + 3
const textMemory = new ArrayBuffer(textAt + 3 * textLengthMax)
const textScratch = Buffer.from(textMemory)

/** Encodes a string to the same bytes as the encoder does, in a third of the time. */
function packText(text: string, bytesMax: number, headBytes: number): BorrowedBytes {
  // `write` replaces lone surrogates with U+FFFD, so the text needs no preparation.
  const size = textScratch.write(text, textAt)
  const start = textAt - (size < 0x20 ? 1 : size < 0x100 ? 2 : 3)
  const bytes = textAt - start + size
  if (bytes > bytesMax) throw tooLarge(bytes, bytesMax)
  textScratch[textAt - 2] = size >> 8
  textScratch[textAt - 1] = size
  textScratch[start] = size < 0x20 ? 0xa0 | size : size < 0x100 ? 0xd9 : 0xda
  return lend(new Uint8Array(textMemory, start - headBytes, headBytes + bytes))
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

/** A result of {@link encodeValue} that stays valid: a copy, unless the encoder has released its buffer. */
export function ownBytes(borrowed: BorrowedBytes): Uint8Array {
  const bytes = forOneCall(borrowed)
  const { buffer } = bytes
  const isReleased = buffer !== textMemory && buffer.byteLength > thresholds.scratchBytesMax && !lender.hasLent(bytes)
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

function viewOf(bytes: Uint8Array, start: number, end: number): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset + start, Math.max(0, end - start))
}

/**
 * Decodes UTF-8 without creating a Buffer, which costs as much as decoding a short text. The method is undocumented, so
 * a runtime may lack it.
 */
const { utf8Slice } = Buffer.prototype as { utf8Slice?: (this: Uint8Array, start: number, end: number) => string }
const slicesArrays = worksOnArrays()

function worksOnArrays(): boolean {
  try {
    return utf8Slice?.call(Uint8Array.of(0, 0, 0xc3, 0xa4, 0).subarray(1), 1, 3) === 'ä'
  } catch {
    return false
  }
}

function textOf(bytes: Uint8Array, start: number, end: number): string {
  return slicesArrays && utf8Slice ? utf8Slice.call(bytes, start, end) : viewOf(bytes, start, end).toString()
}

/** Whether the decoder drops a leading U+FEFF. It stops doing so once any code has loaded its native addon. */
function dropsMarks(): boolean {
  const text = '\ufeff'.repeat(30)
  return packr.unpack(Buffer.concat([Buffer.of(0xd9, 90), Buffer.from(text)])) !== text
}

/** Gives each of these texts a further U+FEFF, for the decoder to drop. */
function withSecondMarks(source: Buffer, texts: readonly MarkedText[]): Buffer {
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
    const at = textStart(bytes, start, end)
    if (at > 0) return textOf(bytes, at, end)
    const source = viewOf(bytes, start, end)
    const marked = validate(source)
    if (marked !== undefined)
      return decoder.unpack(marked.length > 0 && dropsMarks() ? withSecondMarks(source, marked) : source)
  } catch (error) {
    cause = error
  }
  throw new TelepathineError('ERR_VALUE', `not an encoded value: ${end - start} bytes`, { cause })
}
