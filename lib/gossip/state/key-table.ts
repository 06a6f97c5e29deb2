import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import { assert, checkAfterChange } from '../../common/pure/checks.js'
import { shouldYieldAfterRow, type Steps } from '../../common/pure/slices.js'
import { isInitialEntryKey } from '../wire/records.js'
import { Column } from './columns.js'
import { Entry, Kind } from './entry.js'
import type { Expiry, Timer, TimerOwner } from './expiry.js'
import { KeyIndex, type RowOwner } from './key-index.js'
import { RowLog } from './row-log.js'
import { RowSet } from './row-set.js'
import { RowTimers } from './row-timers.js'
import { ValueHeap } from './value-heap.js'

/**
 * Stores the latest entry of each key in one log, accessible by key and in version order.
 *
 * An object per entry would take as much memory as a typical value, so entries are stored in columns, and an
 * {@link Entry} is created on each read. Modifying that object doesn't affect the table.
 */
export class KeyTable implements RowOwner {
  changesUntilCheck = 0
  readonly #index: KeyIndex
  readonly #heap: ValueHeap
  readonly #expiry: Expiry
  readonly #owner: TimerOwner
  /**
   * For each row, the entry's position in `#log` and its kind (value or tombstone), packed as `2 * position + kind`.
   */
  readonly #positionsAndKinds = new Column(8)
  /** The rows that aren't tombstones. */
  readonly #valueRows = new RowSet()
  readonly #timers = new RowTimers()
  readonly #log = new RowLog((row, position) =>
    this.#positionsAndKinds.set(row, 2 * position + (this.#positionsAndKinds.at(row) & 1)),
  )

  constructor(expiry: Expiry, owner: TimerOwner, hashSeed: number, isSigned: boolean) {
    this.#index = new KeyIndex(hashSeed, this, expiry.slices)
    this.#heap = new ValueHeap(isSigned)
    this.#expiry = expiry
    this.#owner = owner
  }

  /** The number of entries, including tombstones. */
  get size(): number {
    return this.#index.size
  }

  // ---- reading

  get(key: string): Entry | undefined {
    const row = this.#index.find(key)
    return row < 0 ? undefined : this.#createEntryAt(row, key)
  }

  /** Sets a stored entry's `keyPage`, `keyStart` and `keyEnd` to the location of its encoded key. */
  pointToKey(entry: Entry): void {
    this.#index.pointToKey(entry, this.#rowOf(entry.key))
  }

  /** Returns the entry that a timer belongs to, or undefined if the timer belongs to another table. */
  getByTimer(timer: Timer): Entry | undefined {
    return this.#timers.at(timer.row) === timer ? this.#createEntryAt(timer.row) : undefined
  }

  /**
   * Returns the keys that have a value and start with an ASCII prefix, in insertion order. Excludes the metadata and
   * capabilities.
   */
  keys(now: number, prefix: string): string[] {
    const keys: string[] = []
    for (let row = this.#valueRows.firstFrom(0); row >= 0; row = this.#valueRows.firstFrom(row + 1)) {
      const key = this.#index.hasPrefix(row, prefix) ? this.#getVisibleKey(row, now) : undefined
      if (key !== undefined) keys.push(key)
    }
    return keys
  }

  /**
   * Yields each key that has a value, except the metadata and capabilities. Yields undefined for those, and for an
   * expired value whose timer hasn't fired yet. Skips keys that are added during iteration.
   */
  *walkKeys(now: number): Iterable<string | undefined> {
    for (const row of this.#index.rows({ includeAdded: false, only: () => this.#valueRows }))
      yield this.#getVisibleKey(row, now)
  }

  #getVisibleKey(row: number, now: number): string | undefined {
    if ((this.#timers.at(row)?.deadline ?? Infinity) <= now) return undefined
    const key = this.#index.keyAt(row)
    return isInitialEntryKey(key) ? undefined : key
  }

  /**
   * Returns a function that returns the next entry after `version` on each call, and undefined at the end. Skips
   * entries from before the last {@link KeyTable.markAllUnconfirmed}.
   *
   * @param keyAs with `bytes`, each entry's `key` is left empty, and the entry points to the encoded key instead
   */
  after(version: number, keyAs: 'text' | 'bytes' = 'text'): () => Entry | undefined {
    const next = this.#log.after(version)
    return () => {
      const row = next()
      if (row < 0) return undefined
      if (keyAs === 'text') return this.#createEntryAt(row)
      const entry = this.#createEntryAt(row, '')
      this.#index.pointToKey(entry, row)
      return entry
    }
  }

  /**
   * Yields the entries that haven't been stored again since {@link KeyTable.markAllUnconfirmed}. The table can be
   * modified during iteration.
   */
  *unconfirmed(): IterableIterator<Entry> {
    for (const row of this.#log.unconfirmed()) yield this.#createEntryAt(row)
  }

  /** Creates an `Entry` for a row. */
  #createEntryAt(row: number, key = this.#index.keyAt(row)): Entry {
    const state = this.#positionsAndKinds.at(row)
    const version = this.#log.versionAt(state >>> 1)
    const entry = new Entry((state & 1) as Kind, key, version, this.#timers.at(row)?.deadline ?? Infinity)
    this.#heap.pointToValue(entry, row)
    return entry
  }

  // ---- writing

  /**
   * Stores a value or tombstone, replacing the key's previous entry. Copies the value, and updates `entry` to refer to
   * the copy.
   */
  put(entry: Entry, source: BorrowedBytes, start: number, end: number): void {
    const { size } = this.#index
    const row = this.#index.add(entry.key)
    if (size === this.#index.size) this.#releaseRow(row)
    this.#positionsAndKinds.set(row, 2 * this.#log.append(row, entry.version) + entry.kind)
    if (entry.kind === Kind.set) this.#valueRows.add(row)
    else this.#valueRows.delete(row)
    if (entry.deadline !== Infinity) this.#timers.put(this.#expiry.add(this.#owner, entry.deadline, row))
    this.#heap.put(row, source, start, end)
    this.#heap.pointToValue(entry, row)
    checkAfterChange(this)
  }

  /**
   * Replaces the value of a stored entry, which keeps its version. Copies the value, and updates `entry` to refer to
   * the copy.
   */
  replaceValue(entry: Entry, value: BorrowedBytes): void {
    const row = this.#rowOf(entry.key)
    this.#heap.release(row)
    this.#heap.put(row, value, 0, value.length)
    this.#heap.pointToValue(entry, row)
    checkAfterChange(this)
  }

  /** Turns a stored entry into a tombstone. */
  makeTombstone(entry: Entry): void {
    const row = this.#rowOf(entry.key)
    entry.kind = Kind.tombstone
    this.#valueRows.delete(row)
    this.#positionsAndKinds.set(row, this.#positionsAndKinds.at(row) | Kind.tombstone)
  }

  /** Sets a new deadline for the entry whose timer has just fired. */
  reschedule({ row }: Timer, deadline: number): void {
    this.#timers.put(this.#expiry.add(this.#owner, deadline, row))
  }

  /** Removes a stored entry. */
  delete({ key }: Entry): void {
    const row = this.#rowOf(key)
    this.#releaseRow(row)
    this.#valueRows.delete(row)
    this.#index.delete(row)
    checkAfterChange(this)
  }

  #rowOf(key: string): number {
    const row = this.#index.find(key)
    assert(row >= 0, 'an entry that changes is in its table')
    return row
  }

  /**
   * Prepares for version numbers to restart, as in a resync. Existing entries become unconfirmed until they are stored
   * again: they stay readable by key, but are skipped when iterating by version.
   */
  markAllUnconfirmed(): void {
    this.#log.markAllUnconfirmed()
  }

  /**
   * Starts canceling all timers in the background. They can still fire until that has finished. The table is read-only
   * afterward.
   */
  close(): void {
    if (this.#timers.mayHaveTimers) this.#expiry.slices.add(this.#cancelTimers())
  }

  *#cancelTimers(): Steps {
    for (const row of this.#index.rows()) {
      const timer = this.#timers.at(row)
      if (timer !== undefined) this.#expiry.cancel(timer)
      if (timer !== undefined || shouldYieldAfterRow(row)) yield
    }
  }

  /** Releases a row's value, its timer and its position in the log. */
  #releaseRow(row: number): void {
    this.#heap.release(row)
    const timer = this.#timers.take(row)
    if (timer !== undefined) this.#expiry.cancel(timer)
    this.#log.remove(this.#positionsAndKinds.at(row) >>> 1)
  }

  moveRow(from: number, to: number): void {
    this.#positionsAndKinds.copyRow(from, to)
    this.#log.setRow(this.#positionsAndKinds.at(to) >>> 1, to)
    this.#heap.moveRow(from, to)
    this.#timers.move(from, to)
    if (this.#valueRows.delete(from)) this.#valueRows.add(to)
  }

  truncateRows(count: number): void {
    this.#log.truncate()
    this.#positionsAndKinds.truncate(count)
    this.#heap.truncateRows(count)
    this.#timers.truncate(count)
    this.#valueRows.truncate(count)
  }

  /** Verifies the invariants in self-check mode; see `SelfChecking`. */
  check(): number {
    const positions = this.#log.check(this.#index.size, (row, position) => {
      assert(this.#index.has(row), 'each entry of a log has a key')
      assert(this.#positionsAndKinds.at(row) >>> 1 === position, 'each row knows its position in the log')
      const isValue = (this.#positionsAndKinds.at(row) & 1) === Kind.set
      assert((this.#valueRows.firstFrom(row) === row) === isValue, 'a log knows which rows have values')
      assert((this.#timers.at(row)?.row ?? row) === row, 'each timer knows its row')
    })
    return positions + this.#index.check() + this.#heap.check(this.#index)
  }
}
