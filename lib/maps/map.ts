/**
 * A shared map as users see it. Its entries are in a table (`lib/gossip/tables/table.ts`), and
 * `lib/gossip/tables/winner.ts` decides which of two writes to a key wins.
 */
import { EventEmitter } from 'node:events'
import { refuse } from '../common/arguments.js'
import { OptionReader } from '../common/options.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import { checkDuration, checkMoment } from '../common/time/times.js'
import { nameBytesMax } from '../gossip/identity.js'
import { headBytes } from '../gossip/tables/record.js'
import { State, type Reading, type Table } from '../gossip/tables/table.js'
import { type Stream, streamOptions, type StreamOptions } from '../peer/events/stream.js'
import { stampBytes } from '../peer/stamps.js'
import { compile } from '../peer/events/topics.js'
import { encodeValue } from '../common/codec/values.js'
import { afterListenerChange, type Handle, type Handles } from './handles.js'
import { printAs } from './printing.js'
import type { SharedTables } from './shared-tables.js'

const mapOptions = new OptionReader<SharedMapOptions>(['deletionMS'])

/** Options of {@link SharedMap}. */
export interface SharedMapOptions {
  /**
   * How long peers remember that a key was deleted or has expired, in milliseconds; at least 10 seconds. A peer or disk
   * that was away for longer can bring the key back. Default: one day, or 30 days for deletions with `persistShared`.
   */
  deletionMS?: number | undefined
}

/** A change of a shared map, as {@link SharedMap.watch} yields it. */
export interface SharedChange<V = unknown> {
  /** The key. */
  readonly key: string
  /** The new value; undefined: the key was deleted, or has expired. */
  readonly value: V | undefined
  /** Name of the peer that made the change, this one included. */
  readonly by: string
  /** Unix time in milliseconds; undefined: never. */
  readonly expiresAt: number | undefined
}

/** The events of a {@link SharedMap}. */
export interface SharedMapEvents<V = unknown> {
  /** A key has a new value, or none: the value is undefined then. `by` is the peer that made the change. */
  change: [key: string, value: V | undefined, by: string, expiresAt: number | undefined]
}

/** Room that a value needs when it is copied for release 1.1.0: flags and the name of its writer. */
const takenOverBytes = headBytes - stampBytes + 2 + nameBytesMax

/**
 * A map that all peers of a cluster share. Every peer can change it, and reads its own copy without asking the network.
 * Of several writes to a key the last one wins, on every peer. The content survives its writers, for as long as one
 * peer runs, and with the `persistShared` option it also survives a full restart. See {@link Telepathine.map}.
 *
 * `change` reports the changes of all peers, this one included.
 */
export class SharedMap<V = unknown> extends EventEmitter<SharedMapEvents<V>> {
  /** Name of the map. */
  readonly name: string
  readonly #shared: SharedTables
  readonly #handles: Pick<Handles<Handle>, 'review'>
  /** Undefined while the name has no entries. */
  #table: Table | undefined
  /** Created at first use: a program may open many maps in one turn, and their handles last until its end. */
  #watchers: Set<(change: SharedChange<V>) => void> | undefined

  static {
    afterListenerChange(this.prototype, (handle) => handle.#handles.review(handle))
    printAs(this.prototype, (map) =>
      #table in map ? { kind: 'SharedMap', name: map.name, size: map.size, entries: map.entries() } : undefined,
    )
  }

  /** @internal */
  constructor(shared: SharedTables, handles: Pick<Handles<Handle>, 'review'>, name: string) {
    super()
    this.name = name
    this.#shared = shared
    this.#handles = handles
    this.#table = shared.peer.gossip.tables.known('M', name)
  }

  /** @internal */
  get isInUse(): boolean {
    return this.#isWatched || (this.#table !== undefined && this.#shared.hasOptions(this.#table))
  }

  get #isWatched(): boolean {
    return this.#watchers !== undefined && this.#watchers.size > 0
  }

  /** @internal */
  attach(table: Table | undefined): void {
    this.#table = table
    this.#handles.review(this)
  }

  /** @internal */
  changed(table: Table, row: number): void {
    if (!this.#isWatched && this.listenerCount('change') === 0) return
    const [key, reading] = [table.keyAt(row), table.at(row)]
    this.#shared.later(() => this.#deliver(table, key, reading))
  }

  /** @internal */
  configure(options: SharedMapOptions): void {
    const { deletionMS } = mapOptions.read(options)
    if (deletionMS === undefined) return
    this.#shared.setDeletionMs(this.name, checkDuration('option deletionMS', deletionMS, 'ERR_OPTION'))
    this.#handles.review(this)
  }

  /** Number of keys. */
  get size(): number {
    return this.#table?.size ?? 0
  }

  /** The value of a key, or undefined. */
  get(key: string): V | undefined {
    const reading = this.#shared.read(this.#table, key)
    return reading && this.#decode(reading)
  }

  /**
   * A key with all that is known of it.
   *
   * @internal
   */
  entry(key: string): SharedChange<V> | undefined {
    const reading = this.#shared.read(this.#table, key)
    if (this.#table === undefined || reading === undefined) return undefined
    const by = this.#shared.writerOf(this.#table, key, reading)
    return { key, value: this.#decode(reading), by, expiresAt: this.#shared.unixTime(reading.deadline) }
  }

  /** Whether a key has a value. */
  has(key: string): boolean {
    return this.#shared.read(this.#table, key) !== undefined
  }

  /**
   * Sets a key for all peers. The value can be anything that {@link Telepathine.set} accepts.
   *
   * @param expiresAt unix time in milliseconds at which the key expires everywhere; default never
   * @returns false if too much waits to be sent: the key is set, but wait for the peer's `drain` before you continue
   * @throws TelepathineError as {@link Telepathine.set}. Nothing has changed then.
   */
  set(key: string, value: V, expiresAt?: number): boolean {
    const shared = this.#shared
    shared.peer.checkName(key, 'key')
    let ttlMs: number | undefined
    if (expiresAt !== undefined && expiresAt !== Infinity) {
      const wall = shared.peer.clock.wall()
      ttlMs = checkMoment('expiresAt', expiresAt, wall, 'ERR_VALUE') - wall
    }
    const record = this.#encode(value)
    if (ttlMs === undefined || ttlMs > 0) return shared.write(this.#writable(), key, record, ttlMs)
    this.delete(key)
    return true
  }

  /**
   * Sets a key unless it has a value here. The default loses against each write that this peer does not know, and
   * against such a deletion within `deletionMS`. So it is safe on a peer that has not joined, or is cut off.
   *
   * Of several defaults, the earliest by its writer's clock wins; after a deletion, any one of them. So the value can
   * still change when this peer meets others.
   *
   * @returns false if too much waits to be sent, as {@link SharedMap.set}. It does not say whether the key was set.
   * @throws TelepathineError as {@link SharedMap.set}; for an invalid value also if the key has a value
   */
  setDefault(key: string, value: V): boolean {
    this.#shared.peer.checkName(key, 'key')
    // The value is checked in any case: otherwise only the first start of a cluster would show the error.
    const record = this.#encode(value)
    return this.has(key) || this.#shared.writeDefault(this.#writable(), key, record)
  }

  /**
   * Deletes a key for all peers, also an earlier value that has not arrived here yet. Returns whether it had a value.
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_TOO_LARGE` for too long a key, `ERR_OVERLOAD`, `ERR_STOPPED`
   */
  delete(key: string): boolean {
    this.#shared.peer.checkName(key, 'key')
    return this.#shared.delete(this.#writable(), key)
  }

  /**
   * Deletes all keys that this peer knows, for all peers. Each is reported by `change`.
   *
   * @throws TelepathineError as {@link SharedMap.delete}. After `ERR_OVERLOAD`, call it again at `drain`.
   */
  clear(): void {
    this.#shared.peer.checkName(this.name, 'name')
    for (const key of this.keys()) this.#shared.delete(this.#writable(), key)
  }

  /** The keys, in no particular order. */
  keys(): IterableIterator<string> {
    return this.#table === undefined ? this.#laterKeys() : this.#shared.keys(this.#table)
  }

  /** As with a Map, an iterator yields the keys that are set before its first step. */
  *#laterKeys(): IterableIterator<string> {
    yield* this.#shared.keys(this.#table)
  }

  /** All keys with their values. */
  *entries(): IterableIterator<[key: string, value: V]> {
    for (const key of this.keys()) {
      const reading = this.#shared.read(this.#table, key)
      if (reading !== undefined) yield [key, this.#decode(reading) as V]
    }
  }

  /** The values, in the order of the keys. */
  *values(): IterableIterator<V> {
    for (const [, value] of this.entries()) yield value
  }

  /** Calls a function for each key, as a Map does. */
  forEach(each: (value: V, key: string, map: this) => unknown, thisArg?: unknown): void {
    if (typeof each !== 'function') throw refuse('each', each, 'a function')
    for (const [key, value] of this.entries()) each.call(thisArg, value, key, this)
  }

  /** The same as {@link SharedMap.entries}. */
  [Symbol.iterator](): IterableIterator<[key: string, value: V]> {
    return this.entries()
  }

  /**
   * The changes of all peers as an async iterator, from now on. In the pattern, the segment `*` matches any one segment
   * between colons, and `**` any number. For the end and for slow readers see {@link Telepathine.watch}.
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  watch(pattern = '**', options: StreamOptions = {}): Stream<SharedChange<V>> {
    if (typeof pattern !== 'string' || pattern === '') {
      throw refuse('pattern', pattern, 'a string that is not empty', 'ERR_KEY')
    }
    const matches = compile(pattern) ?? ((key: string) => key === pattern)
    return this.#shared.peer.streams.open<SharedChange<V>>(streamOptions.map.read(options), (push) => {
      const watcher = (change: SharedChange<V>): void => {
        if (matches(change.key)) push(change)
      }
      const watchers = (this.#watchers ??= new Set())
      watchers.add(watcher)
      this.#handles.review(this)
      return () => {
        watchers.delete(watcher)
        this.#handles.review(this)
      }
    })
  }

  #writable(): Table {
    return this.#table ?? this.#shared.create('M', this.name)
  }

  #encode(value: V): BorrowedBytes {
    return encodeValue(value, Math.max(0, this.#shared.peer.settings.maxValueBytes - takenOverBytes), headBytes)
  }

  #decode({ record }: Reading): V | undefined {
    return this.#shared.decode(record, headBytes) as V | undefined
  }

  #deliver(table: Table, key: string, reading: Reading): void {
    const listeners = this.rawListeners('change')
    const by = this.#shared.writerOf(table, key, reading)
    const hasValue = reading.state === State.value
    const value = hasValue ? this.#decode(reading) : undefined
    const expiresAt = hasValue ? this.#shared.unixTime(reading.deadline) : undefined
    for (const watcher of this.#watchers ?? []) watcher({ key, value, by, expiresAt })
    for (const listener of listeners) this.#shared.peer.announcer.call(listener, this.name, [key, value, by, expiresAt])
  }
}
