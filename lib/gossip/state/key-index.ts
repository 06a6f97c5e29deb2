import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { copyBytes, decodeText, writeText, type Writer } from '../wire/bytes.js'
import { assert } from '../../common/pure/checks.js'
import { Column, grown } from './columns.js'
import { keyBytesMax } from '../config.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

const slotsMin = 16
/** About the memory of a row without its key, here and in the owner's columns. */
const rowBytes = 32
/** In place of the hash of a deleted row. No key has this hash. */
const deleted = 0

/** The time between two compactions. An iteration that began in it finds its place again by `kept`. */
interface Numbering {
  ended?: { readonly kept: Uint32Array; readonly next: Numbering }
}

/**
 * Numbers keys in the order in which they were added. The number is the key's **row** in the columns of the owner.
 *
 * Keys are stored as bytes, end to end, and found through a hash table with linear probing. That takes a third of the
 * memory of a Map with its strings, and leaves the garbage collector nothing to copy.
 */
export class KeyIndex {
  /** Number of keys. */
  size = 0
  readonly #seed: number
  /** Number of rows, deleted ones included. */
  #rowCount = 0
  /** Memory of the deleted rows with their keys. */
  #deletedBytes = 0
  /** The keys. Behind them is the key of the latest lookup, ready to be added. */
  #bytes = new Uint8Array(64)
  /** For each row: where its key begins, and its hash. Then where the last key ends. */
  #cells = new Column(new Uint32Array(16))
  /**
   * A row plus 1, or 0 if the slot is free. At most half are in use. The bits that no row needs come from the hash, so
   * that most mismatches are found without reading the row.
   */
  #slots = new Uint32Array(slotsMin)
  #numbering: Numbering = {}
  // The latest lookup. Most callers read a key and then change it.
  #key: string | undefined = undefined
  #keyRow = -1
  #keyEnd = 0
  #keyHash = 0

  /** @param seed keeps senders from choosing keys with equal hashes; it changes no result */
  constructor(seed: number) {
    this.#seed = seed
  }

  /** The row of a key, or -1. */
  find(key: string): number {
    if (key === this.#key) return this.#keyRow
    // Longer keys are never stored, so a lookup of one must not enlarge the memory.
    if (key.length > keyBytesMax) return -1
    this.#encode(key)
    return (this.#keyRow = this.#probeLatest())
  }

  /** The row of the key behind the others, or -1. */
  #probeLatest(): number {
    return this.#probe(this.#cells.at(2 * this.#rowCount), this.#keyEnd, this.#keyHash)
  }

  /** The row of the key in a range of the bytes, or -1. */
  #probe(start: number, end: number, hash: number): number {
    const cells = this.#cells
    const slots = this.#slots
    const mask = slots.length - 1
    for (let slot = hash & mask; slots[slot] !== 0; slot = (slot + 1) & mask) {
      if (((slots[slot] as number) ^ hash) > mask) continue
      const row = ((slots[slot] as number) & mask) - 1
      if (cells.at(2 * row + 1) === hash && this.#hasKey(row, start, end)) return row
    }
    return -1
  }

  /** Writes a key behind the others, and computes its hash. */
  #encode(key: string): void {
    const start = this.#cells.at(2 * this.#rowCount)
    if (start + 3 * key.length > this.#bytes.length) this.#bytes = grown(this.#bytes, start + 3 * key.length)
    const bytes = this.#bytes
    let end = start
    let hash = this.#seed
    let i = 0
    for (; i < key.length; i++) {
      const code = key.charCodeAt(i)
      if (code >= 0x80) break
      bytes[end++] = code
      hash = mixed(hash, code)
    }
    if (i < key.length) {
      for (const last = writeText(key.slice(i), bytes, end); end < last; end++) hash = mixed(hash, bytes[end] as number)
    }
    this.#key = key
    this.#keyEnd = end
    this.#keyHash = finished(hash)
  }

  #hasKey(row: number, start: number, end: number): boolean {
    const bytes = this.#bytes
    let at = this.#cells.at(2 * row)
    if (this.#cells.at(2 * row + 2) - at !== end - start) return false
    for (let i = start; i < end; i++) if (bytes[i] !== bytes[at++]) return false
    return true
  }

  /** The row of a key of at most {@link keyBytesMax}. A new key gets the row after all others. */
  add(key: string): number {
    const found = this.find(key)
    if (found >= 0) return found
    if (key.length > keyBytesMax) throw new RangeError(`key must have at most ${keyBytesMax} bytes, got ${key.length}`)
    return (this.#keyRow = this.#append())
  }

  /** The same for a key in the encoding of `writeText`. */
  addBytes(source: BorrowedBytes, start: number, end: number): number {
    const row = this.#findBytes(source, start, end)
    return row < 0 ? this.#append() : row
  }

  #findBytes(source: BorrowedBytes, start: number, end: number): number {
    let at = this.#cells.at(2 * this.#rowCount)
    if (at + end - start > this.#bytes.length) this.#bytes = grown(this.#bytes, at + end - start)
    const bytes = this.#bytes
    let hash = this.#seed
    for (let i = start; i < end; i++) {
      const byte = source[i] as number
      bytes[at++] = byte
      hash = mixed(hash, byte)
    }
    this.#key = undefined
    this.#keyEnd = at
    this.#keyHash = finished(hash)
    return this.#probeLatest()
  }

  /** Gives the key behind the others a row. */
  #append(): number {
    const row = this.#rowCount++
    assert(this.#keyEnd <= this.#bytes.length, 'a key lies within the memory of its index')
    this.#cells.set(2 * row + 1, this.#keyHash)
    this.#cells.set(2 * row + 2, this.#keyEnd)
    this.size++
    if (2 * this.#rowCount > this.#slots.length) this.#rehash()
    else this.#link(row)
    return row
  }

  /**
   * Deletes a row. Once deleted rows take most of the memory, the others are numbered from 0 again.
   *
   * @returns in that case the former number of each row, so that the owner can move its columns
   */
  delete(row: number): Uint32Array | undefined {
    assert(this.has(row), 'a row is deleted once')
    const cells = this.#cells
    cells.set(2 * row + 1, deleted)
    this.#key = undefined
    this.size--
    this.#deletedBytes += rowBytes + cells.at(2 * row + 2) - cells.at(2 * row)
    const allBytes = rowBytes * this.#rowCount + cells.at(2 * this.#rowCount)
    if (this.#deletedBytes <= Math.max(thresholds.deletedBytesMin, allBytes / 2)) return undefined
    crossings.deletedBytesMin++
    return this.#keep(this.#rowsInUse())
  }

  #rowsInUse(): Uint32Array {
    const rows = new Uint32Array(this.size)
    for (let row = 0, count = 0; row < this.#rowCount; row++) if (this.has(row)) rows[count++] = row
    return rows
  }

  clear(): void {
    this.#keep(new Uint32Array(0))
  }

  /** Number of rows, deleted ones included. */
  get rowCount(): number {
    return this.#rowCount
  }

  /** Whether a row has a key. */
  has(row: number): boolean {
    return row < this.#rowCount && this.#cells.at(2 * row + 1) !== deleted
  }

  keyAt(row: number): string {
    return decodeText(this.#bytes, this.#cells.at(2 * row), this.#cells.at(2 * row + 2))
  }

  /** Size of a key. */
  keyBytesAt(row: number): number {
    return this.#cells.at(2 * row + 2) - this.#cells.at(2 * row)
  }

  /** Writes a key as a text. */
  writeKey(row: number, writer: Writer): void {
    writer.bytes(this.#bytes, this.#cells.at(2 * row), this.#cells.at(2 * row + 2))
  }

  /**
   * All rows in order. As with a Map, keys may be added and deleted meanwhile.
   *
   * @param withLater whether it includes the keys that are added meanwhile
   */
  *rows(withLater = true): IterableIterator<number> {
    let numbering = this.#numbering
    let end = this.#rowCount
    for (let row = 0; ; row++) {
      for (; numbering.ended !== undefined; numbering = numbering.ended.next) {
        row = countBelow(numbering.ended.kept, row)
        end = countBelow(numbering.ended.kept, end)
      }
      if (row >= (withLater ? this.#rowCount : end)) return
      if (this.#cells.at(2 * row + 1) !== deleted) yield row
    }
  }

  /** The rows whose keys begin with a text of ASCII characters. No other key is decoded. */
  rowsWith(prefix: string): number[] {
    const rows: number[] = []
    for (let row = 0; row < this.#rowCount; row++) {
      const start = this.#cells.at(2 * row)
      let same = 0
      while (same < prefix.length && this.#bytes[start + same] === prefix.charCodeAt(same)) same++
      if (same === prefix.length && same <= this.keyBytesAt(row) && this.has(row)) rows.push(row)
    }
    return rows
  }

  /** Frees the memory of all other rows. */
  #keep(kept: Uint32Array): Uint32Array {
    const cells = new Column(new Uint32Array(2 * kept.length + 1))
    let at = 0
    kept.forEach((former, row) => {
      const start = this.#cells.at(2 * former)
      const end = this.#cells.at(2 * former + 2)
      copyBytes(this.#bytes, start, end, this.#bytes, at)
      at += end - start
      cells.set(2 * row + 1, this.#cells.at(2 * former + 1))
      cells.set(2 * row + 2, at)
    })
    this.#bytes = this.#bytes.slice(0, at)
    this.#cells = cells
    this.size = this.#rowCount = kept.length
    this.#deletedBytes = 0
    this.#key = undefined
    this.#rehash()
    this.#numbering.ended = { kept, next: {} }
    this.#numbering = this.#numbering.ended.next
    return kept
  }

  #rehash(): void {
    let length = slotsMin
    while (length < 2 * this.#rowCount) length *= 2
    this.#slots = new Uint32Array(length)
    for (let row = 0; row < this.#rowCount; row++) if (this.#cells.at(2 * row + 1) !== deleted) this.#link(row)
  }

  /** Puts a row into the first slot that is free or holds a deleted row. */
  #link(row: number): void {
    const slots = this.#slots
    const cells = this.#cells
    const mask = slots.length - 1
    const hash = cells.at(2 * row + 1)
    const hasDeleted = this.size < this.#rowCount
    let slot = hash & mask
    for (; slots[slot] !== 0; slot = (slot + 1) & mask) {
      if (hasDeleted && cells.at(2 * ((slots[slot] as number) & mask) - 1) === deleted) break
    }
    slots[slot] = (hash & ~mask) | (row + 1)
  }

  /** For the `check` of the owner. */
  check(): number {
    assert(2 * this.#rowCount <= this.#slots.length, 'at most half of the slots of an index are in use')
    let size = 0
    let deletedBytes = 0
    for (let row = 0; row < this.#rowCount; row++) {
      const start = this.#cells.at(2 * row)
      const end = this.#cells.at(2 * row + 2)
      assert(start <= end && end <= this.#bytes.length, 'the keys of an index lie end to end')
      if (!this.has(row)) {
        deletedBytes += rowBytes + end - start
        continue
      }
      size++
      let hash = this.#seed
      for (let i = start; i < end; i++) hash = mixed(hash, this.#bytes[i] as number)
      assert(this.#probe(start, end, finished(hash)) === row, 'each key is found in its row')
    }
    assert(size === this.size && deletedBytes === this.#deletedBytes, 'the totals of an index match its rows')
    return this.#rowCount
  }
}

/** Adds a byte to a hash. */
function mixed(hash: number, byte: number): number {
  const product = Math.imul(hash ^ byte, 0x85ebca6b)
  // Without the shift, the low bits would depend only on those of the seed.
  return product ^ (product >>> 15)
}

/** The final hash: 30 bits, and never `deleted`. */
function finished(hash: number): number {
  return Math.imul(hash, 0x2c1b3c6d) >>> 2 || 1
}

function countBelow(rising: Uint32Array, limit: number): number {
  return rising.findLastIndex((each) => each < limit) + 1
}
