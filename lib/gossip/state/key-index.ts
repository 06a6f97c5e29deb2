import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { decodeText, writeText, type Writer } from '../wire/bytes.js'
import { assert } from '../../common/pure/checks.js'
import { chargeKey, endsStep, type Slices, type Steps } from '../../common/pure/slices.js'
import { Column, offsetInPage } from './columns.js'
import { maxWireKeyBytes } from '../config.js'
import type { Entry } from './entry.js'
import { KeyBytes } from './key-bytes.js'
import { RowRemap, iterateRows, type NumberedRows, type RowMapping } from './row-remap.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

const minSlots = 16
/** About the memory of a row without its key, here and in the owner's columns. */
const rowOverheadBytes = 32
/** Stands in for the hash of a deleted row. No key has this hash. */
const deletedHash = 0

/** Writing so many adjacent slots costs less than rehashing one row. */
const slotsPerRow = 16

/** With this share of deleted memory a compaction cannot wait for slices: a turn can delete without end. */
const urgentWasteRatio = 15 / 16
/** Each deletion then takes so many of its steps. */
const urgentStepsPerDelete = 4

/** Has columns by the rows of an index, and follows its compactions. */
export interface RowOwner {
  /** Moves a row to the lower number `to`, whose former row was deleted. */
  moveRow(from: number, to: number): void
  /** Frees the memory of the rows from `count` on. */
  truncateRows(count: number): void
}

/**
 * Numbers keys in the order in which they were added. The number is the key's **row** in the columns of the owner.
 *
 * Keys are stored as bytes, end to end, and found through a hash table with linear probing. That takes a third of the
 * memory of a Map with its strings, and leaves the garbage collector nothing to copy.
 */
export class KeyIndex implements NumberedRows {
  /** Number of keys. */
  size = 0
  readonly #seed: number
  readonly #owner: RowOwner
  readonly #slices: Slices
  /** Number of rows, deleted ones included. */
  #rowCount = 0
  /** Memory of the deleted rows with their keys. */
  #deletedBytes = 0
  /** The keys. Behind them is the key of the latest lookup, ready to be added. */
  readonly #bytes = new KeyBytes()
  /** For each row: where its key begins, and its hash. Then where the last key ends. */
  #cells = new Column(16)
  /**
   * A row plus 1, or 0 if the slot is free. About half are in use at most. The bits that no row needs come from the
   * hash, so that most mismatches are found without reading the row.
   */
  #slots = new Uint32Array(minSlots)
  /**
   * The slots that a rehash fills, how many of them it has prepared, and the row that it has reached. Searches use the
   * old slots until the rehash ends.
   */
  #rehash: { readonly slots: Uint32Array<ArrayBuffer>; prepared: number; reached: number } | undefined
  #remap = new RowRemap()
  /** The compaction that runs, or waits in the slices. */
  #compaction: Steps | undefined
  // Caches the latest lookup, because most callers read a key and then change it.
  #key: string | undefined = undefined
  #keyRow = -1
  #keyStart = 0
  #keyEnd = 0
  #keyHash = 0

  /** @param seed keeps senders from choosing keys with equal hashes; it changes no result */
  constructor(seed: number, owner: RowOwner, slices: Slices) {
    this.#owner = owner
    this.#slices = slices
    this.#seed = seed
  }

  /** The row of a key, or -1. */
  find(key: string): number {
    return this.#key !== undefined && key === this.#key ? this.#keyRow : this.#lookUp(key)
  }

  #lookUp(key: string): number {
    // Longer keys are never stored, so a lookup of one must not enlarge the memory.
    if (key.length > maxWireKeyBytes) return -1
    this.#encode(key)
    return (this.#keyRow = this.#probeLatest())
  }

  /** The row of the latest lookup's key, or -1. */
  #probeLatest(): number {
    return this.#probe(this.#keyStart, this.#keyEnd, this.#keyHash)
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
    const bytes = this.#bytes.reserve(start, 3 * key.length)
    const offset = offsetInPage(start)
    let end = offset
    let hash = this.#seed
    let i = 0
    for (; i < key.length; i++) {
      const code = key.charCodeAt(i)
      if (code >= 0x80) break
      bytes[end++] = code
      hash = mixByte(hash, code)
    }
    if (i < key.length) {
      for (const last = writeText(key.slice(i), bytes, end); end < last; end++)
        hash = mixByte(hash, bytes[end] as number)
    }
    chargeKey(end - offset)
    this.#key = key
    this.#keyStart = start
    this.#keyEnd = start + end - offset
    this.#keyHash = finalizeHash(hash)
  }

  #hasKey(row: number, start: number, end: number): boolean {
    const ownStart = this.#cells.at(2 * row)
    if (this.#cells.at(2 * row + 2) - ownStart !== end - start) return false
    const own = this.#bytes.page(ownStart)
    const bytes = this.#bytes.page(start)
    const storedOffset = offsetInPage(ownStart)
    const offset = offsetInPage(start)
    for (let i = 0; i < end - start; i++) if (bytes[offset + i] !== own[storedOffset + i]) return false
    return true
  }

  /** The row of a key of at most {@link keyBytesMax}. A new key gets the row after all others. */
  add(key: string): number {
    const found = this.find(key)
    if (found >= 0) return found
    if (key.length > maxWireKeyBytes)
      throw new RangeError(`key must have at most ${maxWireKeyBytes} bytes, got ${key.length}`)
    return (this.#keyRow = this.#append())
  }

  /** Finds or adds a key that is given in the encoding of `writeText`, and returns its row. */
  addBytes(source: BorrowedBytes, start: number, end: number): number {
    const row = this.#findBytes(source, start, end)
    return row < 0 ? this.#append() : row
  }

  #findBytes(source: BorrowedBytes, start: number, end: number): number {
    const keyStart = this.#cells.at(2 * this.#rowCount)
    const bytes = this.#bytes.reserve(keyStart, end - start)
    let at = offsetInPage(keyStart)
    let hash = this.#seed
    for (let i = start; i < end; i++) {
      const byte = source[i] as number
      bytes[at++] = byte
      hash = mixByte(hash, byte)
    }
    this.#key = undefined
    this.#keyStart = keyStart
    this.#keyEnd = keyStart + end - start
    this.#keyHash = finalizeHash(hash)
    return this.#probeLatest()
  }

  /** Adds the latest lookup's key as a new row. */
  #append(): number {
    const row = this.#rowCount++
    this.#cells.set(2 * row + 1, this.#keyHash)
    this.#cells.set(2 * row + 2, this.#keyEnd)
    assert(this.#fitsInPage(this.#keyStart, this.#keyEnd), 'a key lies within the memory of its index')
    this.size++
    this.#insertSlot(row, this.#keyHash)
    if (this.#rehash === undefined && 2 * this.#rowCount > this.#slots.length) this.#startRehash()
    if (this.#rehash !== undefined) this.#continueRehash()
    return row
  }

  /**
   * Deletes a row. Once deleted rows take most of the memory, a compaction numbers the others from 0 again. So the
   * number of any row can change here, and in later slices.
   */
  delete(row: number): void {
    assert(this.has(row), 'a row is deleted once')
    const cells = this.#cells
    cells.set(2 * row + 1, deletedHash)
    this.#key = undefined
    this.size--
    this.#deletedBytes += rowOverheadBytes + cells.at(2 * row + 2) - cells.at(2 * row)
    if (this.#compaction === undefined && this.#exceedsWasteRatio(1 / 2))
      this.#slices.add((this.#compaction = this.#compact()))
    if (this.#exceedsWasteRatio(urgentWasteRatio))
      for (let i = 0; i < urgentStepsPerDelete; i++) this.#compaction?.next()
  }

  #exceedsWasteRatio(ratio: number): boolean {
    return this.#deletedBytes > Math.max(thresholds.minDeletedBytes, ratio * this.#bytesBelow(this.#rowCount))
  }

  /** Memory of the first rows with their keys. */
  #bytesBelow(row: number): number {
    return rowOverheadBytes * row + this.#cells.at(2 * row)
  }

  /** Number of rows, deleted ones included. */
  get rowCount(): number {
    return this.#rowCount
  }

  /** Whether a row has a key. */
  has(row: number): boolean {
    return row < this.#rowCount && this.#cells.at(2 * row + 1) !== deletedHash
  }

  keyAt(row: number): string {
    const start = this.#cells.at(2 * row)
    const length = this.#cells.at(2 * row + 2) - start
    const offset = offsetInPage(start)
    chargeKey(length)
    return decodeText(this.#bytes.page(start), offset, offset + length)
  }

  /** Points an entry to the key of a row. */
  pointToKey(entry: Entry, row: number): void {
    const start = this.#cells.at(2 * row)
    const length = this.#cells.at(2 * row + 2) - start
    chargeKey(length)
    entry.keyPage = this.#bytes.page(start)
    entry.keyStart = offsetInPage(start)
    entry.keyEnd = entry.keyStart + length
  }

  keyBytesAt(row: number): number {
    return this.#cells.at(2 * row + 2) - this.#cells.at(2 * row)
  }

  /** Writes a key as a text. */
  writeKey(row: number, writer: Writer): void {
    const start = this.#cells.at(2 * row)
    writer.bytes(this.#bytes.page(start), offsetInPage(start), offsetInPage(start) + this.keyBytesAt(row))
  }

  #fitsInPage(start: number, end: number): boolean {
    const length = end - start
    return length === 0 || (length > 0 && offsetInPage(start) + length <= this.#bytes.page(start).length)
  }

  /** All rows in order; see {@link rowsOf}. */
  rows(options?: { includeAdded: boolean }): IterableIterator<number> {
    return iterateRows({ index: this }, options)
  }

  get remap(): RowMapping {
    return this.#remap
  }

  get firstRow(): number {
    return 0
  }

  get isCompacting(): boolean {
    return this.#compaction !== undefined
  }

  /** Ends the index. Its iterations go on in another one, which has got all its keys in their order. */
  redirectIterators(next: RowMapping): void {
    assert(!this.isCompacting, 'an index ends between its compactions')
    const remap = this.#remap
    for (; remap.reached < this.#rowCount; remap.reached++) if (this.has(remap.reached)) remap.keep()
    remap.next = next
  }

  /** Whether a row has a key that begins with a text of ASCII characters. Decodes nothing. */
  hasPrefix(row: number, prefix: string): boolean {
    if (!this.has(row)) return false
    if (prefix === '') return true
    const start = this.#cells.at(2 * row)
    const bytes = this.#bytes.page(start)
    let same = 0
    while (same < prefix.length && bytes[offsetInPage(start) + same] === prefix.charCodeAt(same)) same++
    return same === prefix.length && same <= this.keyBytesAt(row)
  }

  /** Moves the rows down over the deleted ones. Between two steps the index is whole, with a gap of deleted rows. */
  *#compact(): Steps {
    do {
      crossings.minDeletedBytes++
      const remap = this.#remap
      while (remap.reached < this.#rowCount) {
        // A rehash cannot follow rows that move.
        if (this.#continueRehash()) {
          yield
          continue
        }
        const row = remap.reached
        const isKept = this.has(row)
        if (isKept) this.#move(row, remap.keep())
        remap.reached++
        if (isKept || endsStep(row)) yield
      }
      this.#truncate(remap.count)
      this.#remap = remap.next = new RowRemap()
      while (this.#continueRehash()) yield
    } while (this.#exceedsWasteRatio(1 / 2))
    this.#compaction = undefined
  }

  #move(from: number, to: number): void {
    if (from === to) return
    const cells = this.#cells
    const hash = cells.at(2 * from + 1)
    const at = cells.at(2 * to)
    const length = this.keyBytesAt(from)
    chargeKey(length)
    this.#bytes.move(cells.at(2 * from), at, length)
    cells.set(2 * from + 1, deletedHash)
    cells.set(2 * to + 1, hash)
    cells.set(2 * to + 2, at + length)
    // The slot of the deleted row stays until the rehash. It misleads no search, which compares the key.
    const slots = this.#slots
    const mask = slots.length - 1
    let slot = hash & mask
    while (((slots[slot] as number) & mask) !== from + 1) slot = (slot + 1) & mask
    slots[slot] = (hash & ~mask) | (to + 1)
    this.#key = undefined
    this.#owner.moveRow(from, to)
  }

  /** Frees the deleted rows from `count` on. */
  #truncate(count: number): void {
    this.#deletedBytes -= this.#bytesBelow(this.#rowCount) - this.#bytesBelow(count)
    this.#rowCount = count
    this.#bytes.truncate(this.#cells.at(2 * count))
    this.#cells.truncate(2 * count + 1)
    this.#key = undefined
    this.#startRehash()
    this.#owner.truncateRows(count)
  }

  #startRehash(): void {
    let length = minSlots
    while (length < 2 * this.#rowCount) length *= 2
    this.#rehash = { slots: new Uint32Array(length), prepared: 0, reached: 0 }
  }

  /** Takes a rehash a few rows on, if one runs. Returns whether it has further rows. */
  #continueRehash(): boolean {
    const rehash = this.#rehash
    if (rehash === undefined) return false
    const { slots } = rehash
    // The system provides each page of memory at its first use. Rows scatter, so a few would claim all pages at once.
    if (rehash.prepared < slots.length) {
      slots.fill(0, rehash.prepared, (rehash.prepared += slotsPerRow * thresholds.maintenanceRows))
      if (rehash.prepared < slots.length) return true
    }
    const mask = slots.length - 1
    const end = Math.min(this.#rowCount, rehash.reached + thresholds.maintenanceRows)
    // Unlike `#link`, this reads no other row, which would miss the cache.
    for (let row = rehash.reached; row < end; row++) {
      const hash = this.#cells.at(2 * row + 1)
      if (hash === deletedHash) continue
      let slot = hash & mask
      while (slots[slot] !== 0) slot = (slot + 1) & mask
      slots[slot] = (hash & ~mask) | (row + 1)
    }
    rehash.reached = end
    if (end < this.#rowCount) return true
    this.#slots = slots
    this.#rehash = undefined
    return false
  }

  /** Puts a row into the first slot that is free or holds a deleted row. */
  #insertSlot(row: number, hash: number): void {
    const slots = this.#slots
    const cells = this.#cells
    const mask = slots.length - 1
    const hasDeleted = this.size < this.#rowCount
    let slot = hash & mask
    for (; slots[slot] !== 0; slot = (slot + 1) & mask) {
      if (hasDeleted && cells.at(2 * ((slots[slot] as number) & mask) - 1) === deletedHash) break
    }
    slots[slot] = (hash & ~mask) | (row + 1)
  }

  /** Asserts the invariants of the index, as a part of the owner's `check`. Returns the number of rows. */
  check(): number {
    assert(4 * this.#rowCount <= 3 * this.#slots.length, 'a quarter of the slots of an index is free')
    let size = 0
    let deletedBytes = 0
    for (let row = 0; row < this.#rowCount; row++) {
      const start = this.#cells.at(2 * row)
      const end = this.#cells.at(2 * row + 2)
      const isInGap = row >= this.#remap.count && row < this.#remap.reached
      assert(isInGap ? !this.has(row) : this.#fitsInPage(start, end), 'the keys of an index lie end to end')
      if (!this.has(row)) {
        deletedBytes += rowOverheadBytes + end - start
        continue
      }
      size++
      let hash = this.#seed
      const bytes = this.#bytes.page(start)
      for (let i = 0; i < end - start; i++) hash = mixByte(hash, bytes[offsetInPage(start) + i] as number)
      assert(this.#probe(start, end, finalizeHash(hash)) === row, 'each key is found in its row')
    }
    assert(size === this.size && deletedBytes === this.#deletedBytes, 'the totals of an index match its rows')
    return this.#rowCount
  }
}

/** Adds a byte to a hash. */
function mixByte(hash: number, byte: number): number {
  const product = Math.imul(hash ^ byte, 0x85ebca6b)
  // Without the shift, the low bits would depend only on those of the seed.
  return product ^ (product >>> 15)
}

/** The final hash: 30 bits, and never `deleted`. */
function finalizeHash(hash: number): number {
  return Math.imul(hash, 0x2c1b3c6d) >>> 2 || 1
}
