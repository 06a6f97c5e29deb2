import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { copyBytes, noBytes } from '../wire/bytes.js'
import { assert } from '../../common/pure/checks.js'
import { addKeyCost } from '../../common/pure/slices.js'
import { Column } from './columns.js'
import type { Entry, ValueChunk } from './entry.js'
import type { KeyIndex } from './key-index.js'
import { thresholdHits, thresholds } from '../../common/pure/thresholds.js'

export function createChunk(bytes: Uint8Array, signed: boolean): ValueChunk {
  return { bytes, buffer: bytes.buffer, used: 0, live: 0, signed }
}

/** The size of the length field that ends the proof of a signed value. */
export const trailerLengthBytes = 2

const minChunkBytes = 128

/**
 * Each value is preceded by a header with its row and length, so that a chunk's values can be enumerated without an
 * index.
 */
export const valueHeaderBytes = 8

/**
 * Stores the values of one peer's keys by row, the number that `KeyIndex` assigns to each key. The memory of a value is
 * never overwritten, so views of it stay valid.
 *
 * With a million small values, one array object each would need more memory than the values themselves, so they are
 * packed into chunks. A chunk that is less than half used is copied to the current chunk and freed, so the other chunks
 * take at most twice the size of their values and headers.
 */
export class ValueHeap {
  readonly #signed: boolean
  /** The chunks by ID. ID 0 is never used. */
  readonly #chunks: (ValueChunk | undefined)[] = [undefined, undefined]
  readonly #freeChunkIds = [1]
  /** The ID of the chunk that new values are appended to. */
  #currentChunkId = 0
  /** For each row: the ID of its chunk, and the offset of its header. */
  readonly #locations = new Column(16)
  /** The total size of all values, including their headers. */
  #liveBytes = 0

  /** If `signed` is set, every value ends with a proof; see `lib/gossip/signing/log-signature.ts`. */
  constructor(signed = false) {
    this.#signed = signed
  }

  /** Copies a value into the heap. The row must not already have a value. */
  put(row: number, source: BorrowedBytes, start: number, end: number): void {
    if (start === end) return
    const size = valueHeaderBytes + end - start
    const before = this.#currentChunkId
    const chunkId = this.#reserve(size)
    const chunk = this.#chunks[chunkId] as ValueChunk
    const { bytes, used } = chunk
    assert(used + size <= bytes.length, 'a value lies within its chunk')
    writeU32(bytes, used, row)
    writeU32(bytes, used + 4, end - start)
    copyBytes(source, start, end, bytes, used + valueHeaderBytes)
    this.#locations.set(2 * row, chunkId)
    this.#locations.set(2 * row + 1, used)
    chunk.used += size
    chunk.live += size
    this.#liveBytes += size
    // If this write started a new chunk, check the previous one, because a chunk is never compacted while it is being
    // filled.
    if (before !== 0 && before !== this.#currentChunkId) this.#compactIfSparse(before)
  }

  /** Sets an entry's `chunk`, `offset` and `length` to the location of a row's value. */
  pointToValue(entry: Entry, row: number): void {
    const chunk = this.#chunks[this.#locations.at(2 * row)]
    const head = this.#locations.at(2 * row + 1)
    entry.chunk = chunk
    entry.offset = head + valueHeaderBytes
    entry.length = chunk === undefined ? 0 : readU32(chunk.bytes, head + 4)
  }

  /** Frees the value of a row. */
  release(row: number): void {
    const chunkId = this.#locations.at(2 * row)
    const chunk = this.#chunks[chunkId]
    if (chunk === undefined) return
    const size = valueHeaderBytes + readU32(chunk.bytes, this.#locations.at(2 * row + 1) + 4)
    this.#locations.set(2 * row, 0)
    chunk.live -= size
    this.#liveBytes -= size
    if (chunkId === this.#currentChunkId && chunk.live === 0) this.#currentChunkId = 0
    if (chunkId !== this.#currentChunkId) this.#compactIfSparse(chunkId)
  }

  /** Updates a value's row number after a compaction of the `KeyIndex` has renumbered its key. */
  moveRow(from: number, to: number): void {
    const chunk = this.#chunks[this.#locations.at(2 * from)]
    if (chunk === undefined) return
    this.#locations.copyRow(from, to, 2)
    this.#locations.set(2 * from, 0)
    writeU32(chunk.bytes, this.#locations.at(2 * to + 1), to)
  }

  /**
   * Moves a row's value here from another heap. A value that fills its whole chunk may be large, so the chunk is
   * transferred instead of copied.
   */
  moveFrom(source: ValueHeap, from: number, to: number): void {
    const chunk = source.#chunks[source.#locations.at(2 * from)]
    if (chunk === undefined) return
    const start = source.#locations.at(2 * from + 1) + valueHeaderBytes
    const length = readU32(chunk.bytes, start - 4)
    source.release(from)
    if (valueHeaderBytes + length < chunk.bytes.length) {
      addKeyCost(length)
      return this.put(to, chunk.bytes, start, start + length)
    }
    const chunkId = this.#freeChunkIds.pop() ?? this.#chunks.length
    this.#chunks[chunkId] = chunk
    writeU32(chunk.bytes, 0, to)
    this.#locations.set(2 * to, chunkId)
    this.#locations.set(2 * to + 1, 0)
    chunk.live = chunk.used
    this.#liveBytes += chunk.used
  }

  truncateRows(count: number): void {
    this.#locations.truncate(2 * count)
  }

  /** Asserts the heap's invariants, as part of the owner's `check`. `index` is the key index that assigns the rows. */
  check(index: Pick<KeyIndex, 'rowCount' | 'has'>): number {
    const liveBytes = this.#chunks.map(() => 0)
    for (let row = 0; row < index.rowCount; row++) {
      const chunkId = this.#locations.at(2 * row)
      if (chunkId === 0) continue
      const chunk = this.#chunks[chunkId]
      const head = this.#locations.at(2 * row + 1)
      assert(chunk !== undefined && index.has(row), 'each value has a key and a chunk')
      const size = valueHeaderBytes + readU32(chunk.bytes, head + 4)
      assert(readU32(chunk.bytes, head) === row && head + size <= chunk.used, 'each value knows its row')
      ;(liveBytes[chunkId] as number) += size
    }
    for (const [chunkId, chunk] of this.#chunks.entries()) {
      if (chunk === undefined) continue
      assert(chunk.live === liveBytes[chunkId] && chunk.used <= chunk.bytes.length, 'a chunk counts its values')
      assert(chunkId === this.#currentChunkId || chunk.live * 2 >= chunk.bytes.length, 'each full chunk is half in use')
    }
    assert(
      this.#freeChunkIds.every((chunkId) => this.#chunks[chunkId] === undefined),
      'no chunk has a free number',
    )
    assert(this.#liveBytes === liveBytes.reduce((sum, bytes) => sum + bytes), 'a heap counts its values')
    return this.#chunks.length
  }

  /** If a chunk is less than half used, moves its values to the current chunk and frees it. */
  #compactIfSparse(chunkId: number): void {
    const { bytes, used, live } = this.#chunks[chunkId] as ValueChunk
    if (live * 2 >= bytes.length) return
    for (let head = 0, end; head < used; head = end) {
      const row = readU32(bytes, head)
      end = head + valueHeaderBytes + readU32(bytes, head + 4)
      if (this.#locations.at(2 * row) !== chunkId || this.#locations.at(2 * row + 1) !== head) continue
      this.#liveBytes -= end - head
      this.put(row, bytes, head + valueHeaderBytes, end)
    }
    this.#chunks[chunkId] = undefined
    this.#freeChunkIds.push(chunkId)
  }

  /** Returns the ID of a chunk with at least `length` free bytes, allocating one if necessary. */
  #reserve(length: number): number {
    const current = this.#chunks[this.#currentChunkId]
    if (current !== undefined && current.bytes.length - current.used >= length) return this.#currentChunkId
    // Make a new chunk as large as all current values together, within limits, so that a log with one small key stays
    // small no matter how often that key changes.
    const size = Math.min(thresholds.maxChunkBytes, Math.max(minChunkBytes, this.#liveBytes))
    if (size === thresholds.maxChunkBytes) thresholdHits.maxChunkBytes++
    const chunkId = this.#freeChunkIds.pop() ?? this.#chunks.length
    this.#chunks[chunkId] = createChunk(new Uint8Array(Math.max(size, length)), this.#signed)
    // A large value gets its own chunk. The current one stays open for smaller values.
    if (length < size || current === undefined) this.#currentChunkId = chunkId
    return chunkId
  }
}

function writeU32(bytes: Uint8Array, at: number, n: number): void {
  bytes[at] = n
  bytes[at + 1] = n >>> 8
  bytes[at + 2] = n >>> 16
  bytes[at + 3] = n >>> 24
}

function readU32(bytes: Uint8Array, at: number): number {
  const low = (bytes[at] as number) | ((bytes[at + 1] as number) << 8)
  return (low | ((bytes[at + 2] as number) << 16) | ((bytes[at + 3] as number) << 24)) >>> 0
}

/**
 * Returns a view of an entry's value, without copying it. The view never changes, but keeps its whole chunk in memory.
 */
export function viewValue(entry: Entry): Uint8Array {
  const { chunk, offset } = entry
  if (chunk === undefined) return noBytes
  return new Uint8Array(chunk.buffer, chunk.bytes.byteOffset + offset, valueEnd(entry, chunk) - offset)
}

/** A copy of an entry's value. */
export function copyValue(entry: Entry): Uint8Array {
  return entry.chunk === undefined ? noBytes : entry.chunk.bytes.slice(entry.offset, valueEnd(entry, entry.chunk))
}

/** Copies an entry's value out of a chunk that is much larger, so that the entry doesn't keep that chunk in memory. */
export function detachValue(entry: Entry): void {
  const { chunk, offset, length } = entry
  if (chunk === undefined || 2 * length >= chunk.bytes.length) return
  entry.chunk = createChunk(chunk.bytes.slice(offset, offset + length), chunk.signed)
  entry.offset = 0
}

/** Size of an entry's value, without its proof. */
export function valueLength(entry: Entry): number {
  return entry.chunk === undefined ? 0 : valueEnd(entry, entry.chunk) - entry.offset
}

function valueEnd(entry: Entry, chunk: ValueChunk): number {
  const end = entry.offset + entry.length
  return chunk.signed ? end - readTrailerLength(chunk.bytes, end) : end
}

/** Returns the length of the proof at the end of a signed value. */
export function readTrailerLength(bytes: Uint8Array, end: number): number {
  return ((bytes[end - 2] as number) << 8) | (bytes[end - 1] as number)
}
