/**
 * The storage for small tables. A table with its own columns and index takes 3 kB, and an application may have a
 * counter per user. Small tables therefore share the columns of one pool, in which each has a range of rows.
 *
 * Pool rows are never reused: a table that outgrows its range moves to a new one. Once most rows are abandoned, the
 * store moves all tables to a new pool.
 */
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { updateChecksum, initialChecksum } from '../../common/pure/hash.js'
import { addKeyCost } from '../../common/pure/slices.js'
import { thresholds } from '../../common/pure/thresholds.js'
import { maxWireKeyBytes } from '../config.js'
import { Column } from '../state/columns.js'
import { Entry, Kind } from '../state/entry.js'
import type { NumberedRows, RowMapping } from '../state/row-remap.js'
import { ValueHeap } from '../state/value-heap.js'
import { decodeText, noBytes, writeText, type Writer } from '../wire/bytes.js'
import { RowColumns } from './row-columns.js'

/** The hash value that marks a deleted row. No key has this hash. */
const deletedHash = 0

/** The rows of all small tables, with their keys. */
export class RowPool extends RowColumns {
  readonly keys = new ValueHeap()
  readonly hashes = new Column(4)
  /** The number of rows that have been allocated to tables. */
  rowCount = 0
  /** Number of rows with a key. */
  size = 0
  changesUntilCheck = 0

  /**
   * Whether more than two thirds of the rows have no key, by a margin of `minAbandonedRows`, so that a new pool is
   * worthwhile.
   */
  get isFragmented(): boolean {
    return this.rowCount > 3 * this.size + thresholds.minAbandonedRows
  }

  /** Whether a row has a key, or had one when its table moved to another range. */
  has(row: number): boolean {
    return this.hashes.at(row) !== deletedHash
  }

  /** Verifies the invariants in self-check mode; see `SelfChecking`. */
  check(): number {
    return this.rowCount + this.keys.check(this) + this.heap.check(this)
  }
}

/** The keys of a small table, in insertion order. Small tables use this instead of a `KeyIndex`. */
export class SmallTableKeys implements NumberedRows, RowMapping {
  /** Number of keys. */
  size = 0
  /** The number of rows, including deleted ones. */
  rowCount = 0
  next: RowMapping | undefined
  readonly firstRow: number
  readonly #pool: RowPool
  #capacity: number

  constructor(pool: RowPool, capacity: number) {
    this.#pool = pool
    this.firstRow = pool.rowCount
    this.#capacity = capacity
    pool.rowCount += capacity
  }

  /** The row of a key, or -1. */
  find(key: string): number {
    return key.length > maxWireKeyBytes ? -1 : this.#findRow(encodedKeyBuffer, 0, encodeKey(key), encodedHash)
  }

  #findRow(source: BorrowedBytes, start: number, end: number, hash: number): number {
    const { hashes } = this.#pool
    const last = this.firstRow + this.rowCount
    for (let row = hashes.indexOf(hash, this.firstRow, last); row >= 0; row = hashes.indexOf(hash, row + 1, last)) {
      const bytes = this.#pointToKey(row)
      const { offset, length } = scratchEntry
      let same = 0
      while (same < length && bytes[offset + same] === source[start + same]) same++
      if (same === length && length === end - start) return row
    }
    return -1
  }

  add(key: string): number {
    return this.addBytes(encodedKeyBuffer, 0, encodeKey(key))
  }

  /** Finds or adds a key, and returns its row. Returns -1 if the table's range is full. */
  addBytes(source: BorrowedBytes, start: number, end: number): number {
    const hash = hashKey(source, start, end)
    const found = this.#findRow(source, start, end, hash)
    if (found >= 0) return found
    const pool = this.#pool
    const row = this.firstRow + this.rowCount
    if (this.rowCount === this.#capacity) {
      // The last range of the pool grows in place.
      if (row !== pool.rowCount || this.rowCount >= thresholds.maxSmallTableKeys) return -1
      this.#capacity++
      pool.rowCount++
    }
    pool.keys.put(row, source, start, end)
    pool.hashes.set(row, hash)
    this.rowCount++
    this.size++
    pool.size++
    return row
  }

  delete(row: number): void {
    this.#pool.keys.release(row)
    this.#pool.hashes.set(row, deletedHash)
    this.size--
    this.#pool.size--
  }

  has(row: number): boolean {
    return this.#pool.has(row)
  }

  keyAt(row: number): string {
    const bytes = this.#pointToKey(row)
    addKeyCost(scratchEntry.length)
    return decodeText(bytes, scratchEntry.offset, scratchEntry.offset + scratchEntry.length)
  }

  keyLengthAt(row: number): number {
    this.#pointToKey(row)
    return scratchEntry.length
  }

  /** Writes a row's key as a length-prefixed string. */
  writeKey(row: number, writer: Writer): void {
    const bytes = this.#pointToKey(row)
    const start = scratchEntry.length === 0 ? 0 : scratchEntry.offset
    writer.bytes(bytes, start, start + scratchEntry.length)
  }

  #pointToKey(row: number): Uint8Array {
    this.#pool.keys.pointToValue(scratchEntry, row)
    return scratchEntry.chunk?.bytes ?? noBytes
  }

  // ---- iteration: rows keep their numbers until the table moves, so this object is its own `RowMapping`

  get remap(): RowMapping {
    return this
  }

  /** See `KeyIndex.redirectIterators`. */
  redirectIterators(next: RowMapping): void {
    for (let i = 0; i < this.rowCount; i++) this.#pool.keys.release(this.firstRow + i)
    this.#pool.size -= this.size
    this.next = next
  }

  toOldRow(row: number): number {
    return row
  }

  toNewRow(oldRow: number): number {
    if (this.next === undefined) return oldRow
    let kept = 0
    for (let i = 0; i < oldRow; i++) if (this.has(this.firstRow + i)) kept++
    return kept
  }
}

function hashKey(source: BorrowedBytes, start: number, end: number): number {
  return updateChecksum(initialChecksum, source, start, end) >>> 2 || 1
}

// Caches the latest encoded key, because most callers read a key and then change it.
const encodedKeyBuffer = new Uint8Array(3 * maxWireKeyBytes)
let encodedKey = ''
let encodedEnd = 0
let encodedHash = hashKey(encodedKeyBuffer, 0, 0)

/** Encodes a key into `encodedKeyBuffer`, and returns its length in bytes. */
function encodeKey(key: string): number {
  if (key === encodedKey) return encodedEnd
  encodedKey = key
  encodedEnd = writeText(key, encodedKeyBuffer, 0)
  encodedHash = hashKey(encodedKeyBuffer, 0, encodedEnd)
  return encodedEnd
}

/** A reusable entry that points to a stored key, so that reading one allocates nothing. */
const scratchEntry = new Entry(Kind.set, '', 0, 0)
