/**
 * Reads and writes the basic types of the wire format. The reader treats all input as untrusted: it never reads past
 * the end, and rejects any length that exceeds the message. It throws {@link Malformed}, which `Gossip.receive`
 * catches.
 *
 * Strings are encoded as WTF-8 (UTF-8 that allows lone surrogates), so that any JavaScript string survives a round
 * trip.
 */

import type { RejectionCode } from '../../common/pure/rejection-code.js'
import { type BorrowedBytes, ScratchMemoryLender } from '../../common/pure/borrowed.js'
import { assert } from '../../common/pure/checks.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

/** Thrown by {@link Reader} for invalid bytes. */
export class Malformed extends Error {
  override readonly name = 'Malformed'
  readonly code: RejectionCode

  constructor(reason: string, code: RejectionCode = 'malformed') {
    super(reason)
    this.code = code
  }
}

export const noBytes = new Uint8Array(0)

/** Maximum size of a {@link Writer.varint}, in bytes. */
export const maxVarintBytes = 8

/** Largest accepted version, heartbeat or incarnation: 2^48 - 1. */
export const maxCounter = 2 ** 48 - 1

/** Returns the size of a string in WTF-8, in bytes. */
export function textLength(text: string): number {
  let length = text.length
  for (let i = 0; i < text.length; i++) {
    const code = text.charCodeAt(i)
    if (code < 0x80) continue
    if (code < 0x800) length += 1
    else if (isSurrogatePair(text, i, code)) {
      length += 2
      i++
    } else length += 2
  }
  return length
}

export function isAscii(source: Uint8Array, start: number, end: number): boolean {
  for (let at = start; at < end; at++) if ((source[at] as number) >= 0x80) return false
  return true
}

function isSurrogatePair(text: string, i: number, code: number): boolean {
  if (code < 0xd800 || code > 0xdbff || i + 1 >= text.length) return false
  const low = text.charCodeAt(i + 1)
  return low >= 0xdc00 && low <= 0xdfff
}

/** A growable byte buffer. */
export class Writer {
  #bytes: Uint8Array
  #length = 0
  #lender: ScratchMemoryLender | undefined

  constructor(initialBytes = 256) {
    this.#bytes = new Uint8Array(initialBytes)
  }

  get length(): number {
    return this.#length
  }

  /** Drops everything after `length`. */
  truncate(length: number): void {
    this.#length = length
  }

  #reserve(count: number): Uint8Array {
    const needed = this.#length + count
    if (needed > this.#bytes.length) {
      // Leave a little room after a large value, so that the fields that follow it don't double the buffer.
      const grown = new Uint8Array(Math.max(needed + (needed >> 6), this.#bytes.length * 2))
      grown.set(this.#bytes.subarray(0, this.#length))
      this.#bytes = grown
    }
    return this.#bytes
  }

  u8(n: number): void {
    const bytes = this.#reserve(1)
    bytes[this.#length++] = n
  }

  u32(n: number): void {
    const bytes = this.#reserve(4)
    const at = this.#length
    bytes[at] = n >>> 24
    bytes[at + 1] = n >>> 16
    bytes[at + 2] = n >>> 8
    bytes[at + 3] = n
    this.#length = at + 4
  }

  /** Writes an integer from 0 to 2^48 - 1 as six big-endian bytes. */
  u48(n: number): void {
    const bytes = this.#reserve(6)
    const at = this.#length
    const high = Math.floor(n / 0x1_0000_0000)
    bytes[at] = high >>> 8
    bytes[at + 1] = high
    bytes[at + 2] = n >>> 24
    bytes[at + 3] = n >>> 16
    bytes[at + 4] = n >>> 8
    bytes[at + 5] = n
    this.#length = at + 6
  }

  /** Writes an integer from 0 to 2^53 - 1, using seven bits per byte, least significant first. */
  varint(n: number): void {
    const bytes = this.#reserve(maxVarintBytes)
    let at = this.#length
    while (n >= 0x8000_0000) {
      bytes[at++] = (n % 0x80) | 0x80
      n = Math.floor(n / 0x80)
    }
    while (n >= 0x80) {
      bytes[at++] = (n & 0x7f) | 0x80
      n >>>= 7
    }
    bytes[at++] = n
    this.#length = at
  }

  /** Writes the length, then the bytes. */
  bytes(source: BorrowedBytes, start = 0, end = source.length): void {
    this.varint(end - start)
    this.raw(source, start, end)
  }

  /** Writes the bytes without their length. */
  raw(source: BorrowedBytes, start = 0, end = source.length): void {
    const count = end - start
    const bytes = this.#reserve(count)
    copyBytes(source, start, end, bytes, this.#length)
    this.#length += count
  }

  /** Writes a string, prefixed with its length in bytes. */
  text(text: string): void {
    const count = text.length
    // Most strings are short and ASCII, so try that first and fall back to the general encoder.
    if (count < 0x80) {
      const bytes = this.#reserve(count + 1)
      const start = this.#length
      bytes[start] = count
      let at = start + 1
      let i = 0
      for (; i < count; i++) {
        const code = text.charCodeAt(i)
        if (code >= 0x80) break
        bytes[at++] = code
      }
      if (i === count) {
        this.#length = at
        return
      }
    }
    const length = textLength(text)
    this.varint(length)
    const bytes = this.#reserve(length)
    this.#length = writeText(text, bytes, this.#length)
  }

  /** Returns the bytes, which are safe to keep, and empties the writer. */
  take(): Uint8Array {
    if (this.#length > thresholds.maxReusedBufferBytes) return this.detach()
    // Unlike `slice`, this does not fill the new memory with zeros first.
    const taken = new Uint8Array(this.#bytes.subarray(0, this.#length))
    this.#length = 0
    return taken
  }

  /**
   * Returns the bytes without copying them, and empties the writer. They are valid only until the writer is next used.
   */
  lend(): BorrowedBytes {
    const lent = this.#bytes.subarray(0, this.#length)
    if (this.#bytes.length > thresholds.maxReusedBufferBytes) {
      thresholdHits.maxReusedBufferBytes++
      this.#bytes = new Uint8Array(thresholds.maxReusedBufferBytes)
    }
    this.#length = 0
    return (this.#lender ??= new ScratchMemoryLender()).lend(lent)
  }

  /** Returns the bytes without copying them, and resets the writer to a new, empty buffer. */
  detach(): Uint8Array {
    const given = this.#bytes.subarray(0, this.#length)
    this.#bytes = new Uint8Array(Math.min(this.#bytes.length, 1024))
    this.#length = 0
    return given
  }
}

/** Up to this many bytes, copying in a loop is faster than creating a view and calling `set`. */
export const maxLoopCopyBytes = 48

export function copyBytes(source: BorrowedBytes, start: number, end: number, target: Uint8Array, at: number): void {
  assert(end <= source.length && at + end - start <= target.length, 'a copy lies within its source and its target')
  if (end - start > maxLoopCopyBytes) {
    target.set(start === 0 && end === source.length ? source : source.subarray(start, end), at)
    return
  }
  for (let i = start; i < end; i++) target[at++] = source[i] as number
}

/** Encodes a string as WTF-8, without a length prefix. */
export function encodeText(text: string): Uint8Array {
  const bytes = new Uint8Array(textLength(text))
  writeText(text, bytes, 0)
  return bytes
}

/**
 * Encodes a string into `bytes` at offset `at`, using at most three bytes per UTF-16 code unit. Returns the end offset.
 */
export function writeText(text: string, bytes: Uint8Array, at: number): number {
  for (let i = 0; i < text.length; i++) {
    let code = text.charCodeAt(i)
    if (code < 0x80) {
      bytes[at++] = code
      continue
    }
    if (code < 0x800) {
      bytes[at++] = 0xc0 | (code >> 6)
      bytes[at++] = 0x80 | (code & 0x3f)
      continue
    }
    if (isSurrogatePair(text, i, code)) {
      code = 0x10000 + ((code - 0xd800) << 10) + (text.charCodeAt(++i) - 0xdc00)
      bytes[at++] = 0xf0 | (code >> 18)
      bytes[at++] = 0x80 | ((code >> 12) & 0x3f)
    } else {
      bytes[at++] = 0xe0 | (code >> 12)
    }
    bytes[at++] = 0x80 | ((code >> 6) & 0x3f)
    bytes[at++] = 0x80 | (code & 0x3f)
  }
  assert(at <= bytes.length, 'a text lies within its target')
  return at
}

/** Reads the fields of a message sequentially. */
export class Reader {
  readonly source: Uint8Array
  at: number
  readonly end: number
  /** The number of items that were skipped because only a newer release understands them. */
  unknown = 0
  /** Caches `source.buffer`, because that getter is as slow as creating a view. */
  #buffer: ArrayBufferLike | undefined = undefined

  constructor(source: Uint8Array, at = 0, end = source.length) {
    this.source = source
    this.at = at
    this.end = end
  }

  get left(): number {
    return this.end - this.at
  }

  /** Skips `count` bytes and returns their offset. */
  skip(count: number): number {
    const start = this.at
    if (count > this.end - start) throw new Malformed('truncated message')
    this.at = start + count
    return start
  }

  u8(): number {
    return this.source[this.skip(1)] as number
  }

  u32(): number {
    const at = this.skip(4)
    const bytes = this.source
    return (
      (bytes[at] as number) * 0x100_0000 +
      (((bytes[at + 1] as number) << 16) | ((bytes[at + 2] as number) << 8) | (bytes[at + 3] as number))
    )
  }

  u48(): number {
    const at = this.skip(2)
    const high = ((this.source[at] as number) << 8) | (this.source[at + 1] as number)
    return high * 0x1_0000_0000 + this.u32()
  }

  varint(): number {
    const first = this.at < this.end ? (this.source[this.at] as number) : 0x80
    if (first >= 0x80) return this.#readLongVarint()
    this.at++
    return first
  }

  /**
   * Reads a multi-byte varint. This is separate from the one-byte fast path because it uses floating-point arithmetic.
   */
  #readLongVarint(): number {
    const bytes = this.source
    let at = this.at
    let n = 0
    let scale = 1
    for (let i = 0; i < maxVarintBytes; i++) {
      if (at >= this.end) throw new Malformed('truncated message')
      const byte = bytes[at++] as number
      n += (byte & 0x7f) * scale
      if (byte < 0x80) {
        if (n > Number.MAX_SAFE_INTEGER) break
        this.at = at
        return n
      }
      scale *= 0x80
    }
    throw new Malformed('number too large', 'size')
  }

  /** Reads a version, heartbeat or incarnation. The upper limit leaves room to increment it safely. */
  counter(): number {
    const n = this.varint()
    if (n > maxCounter) throw new Malformed('number too large', 'size')
    return n
  }

  /** Reads a length prefix, and checks it against `max` and the remaining bytes. */
  length(max: number): number {
    const length = this.varint()
    if (length > max) throw new Malformed('over the limit', 'size')
    if (length > this.end - this.at) throw new Malformed('truncated message')
    return length
  }

  /** Reads a length-prefixed byte string. The result shares memory with the message. */
  bytes(max: number): Uint8Array {
    const length = this.length(max)
    const start = this.skip(length)
    return this.source.subarray(start, start + length)
  }

  /** Returns a view of part of the message. This is twice as fast as `subarray`. */
  view(start: number, length: number): Uint8Array {
    return new Uint8Array((this.#buffer ??= this.source.buffer), this.source.byteOffset + start, length)
  }

  /** Reads a string that is likely to recur, such as a peer or event name, using a cache. */
  text(maxBytes: number): string {
    const length = this.length(maxBytes)
    const start = this.skip(length)
    return decodeCachedText(this.source, start, start + length)
  }

  /** Reads a string that is likely to be unique, such as a key, bypassing the cache. */
  uncachedText(maxBytes: number): string {
    const length = this.length(maxBytes)
    const start = this.skip(length)
    return decodeText(this.source, start, start + length)
  }
}

/** The number of slots in the string cache. Must be a power of two. */
const stringCacheSize = 4_096
const stringCache = Array.from({ length: stringCacheSize }, () => '')
const codeUnitBuffer: number[] = []

/** Decodes a string. Short ASCII strings are looked up in a cache first, so that repeated names share one instance. */
function decodeCachedText(source: Uint8Array, start: number, end: number): string {
  const length = end - start
  if (length === 0) return ''
  if (length > 32) return decodeText(source, start, end)
  let hash = length
  for (let i = start; i < end; i++) hash = (Math.imul(hash, 31) + (source[i] as number)) | 0
  const slot = (hash ^ (hash >>> 15)) & (stringCacheSize - 1)
  const recent = stringCache[slot] as string
  if (recent.length === length) {
    let i = 0
    while (i < length && recent.charCodeAt(i) === source[start + i]) i++
    if (i === length) return recent
  }
  const text = decodeText(source, start, end)
  if (text.length === length) stringCache[slot] = text
  return text
}

/**
 * Reusable arrays for the character codes of short strings, one per length. Resizing a single array would be slower.
 */
const charCodeBuffers: (number[] | undefined)[] = Array.from({ length: 129 }, () => undefined)

/** Decodes a WTF-8 string. Throws {@link Malformed}. */
export function decodeText(source: Uint8Array, start: number, end: number): string {
  const length = end - start
  if (length >= charCodeBuffers.length) return decodeAnyText(source, start, end)
  const ascii = (charCodeBuffers[length] ??= Array.from({ length }, () => 0))
  let bits = 0
  for (let i = 0; i < length; i++) bits |= ascii[i] = source[start + i] as number
  return bits < 0x80 ? String.fromCharCode.apply(null, ascii) : decodeAnyText(source, start, end)
}

function decodeAnyText(source: Uint8Array, start: number, end: number): string {
  let text = ''
  let count = 0
  for (let at = start; at < end;) {
    const lead = source[at++] as number
    if (lead < 0x80) {
      codeUnitBuffer[count++] = lead
    } else {
      const extra = lead >= 0xf0 ? 3 : lead >= 0xe0 ? 2 : 1
      if (lead < 0xc2 || lead > 0xf4 || at + extra > end) throw new Malformed('invalid UTF-8')
      let code = lead & (0x3f >> extra)
      for (let i = 0; i < extra; i++) {
        const byte = source[at++] as number
        if ((byte & 0xc0) !== 0x80) throw new Malformed('invalid UTF-8')
        code = (code << 6) | (byte & 0x3f)
      }
      const minCode = extra === 1 ? 0x80 : extra === 2 ? 0x800 : 0x10000
      if (code < minCode || code > 0x10ffff) throw new Malformed('invalid UTF-8')
      if (code >= 0x10000) {
        code -= 0x10000
        codeUnitBuffer[count++] = 0xd800 + (code >> 10)
        code = 0xdc00 + (code & 0x3ff)
      }
      codeUnitBuffer[count++] = code
    }
    if (count >= 1024) {
      codeUnitBuffer.length = count
      text += String.fromCharCode.apply(null, codeUnitBuffer)
      count = 0
    }
  }
  codeUnitBuffer.length = count
  return text + String.fromCharCode.apply(null, codeUnitBuffer)
}
