import { refuse } from '../common/arguments.js'
import type { Clock } from '../common/time/clock.js'
import { warnOnce } from '../common/warnings.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import type { Notice } from '../gossip/effects.js'
import type { Gossip } from '../gossip/gossip.js'
import { hash32 } from '../common/pure/hash.js'
import { deletion, Flag, flagsOf, headBytes, setFlags, stampOf } from '../gossip/tables/record.js'
import type { TableStore } from '../gossip/tables/store.js'
import { State, type Reading, type Table } from '../gossip/tables/table.js'
import type { Random } from '../common/pure/random.js'
import { beliefDeletionMs } from '../peer/beliefs.js'
import type { PeerObserver } from '../peer/port.js'
import type { Stamps } from '../peer/stamps.js'
import { type ClusterState, type Held, undecodable } from '../peer/state.js'
import type { Announcer } from '../peer/events/emitter.js'
import type { Stream, StreamOptions, Streams } from '../peer/events/stream.js'
import { Counter } from './counter.js'
import { SharedMap, type SharedMapOptions } from './map.js'
import { Presence, Tracked } from './presence.js'

/** What {@link Shared} uses of its peer. */
export interface SharedParts {
  readonly announcer: Announcer
  readonly streams: Streams
  readonly gossip: Gossip
  readonly clock: Clock
  readonly random: Random
  readonly stamps: Stamps
  readonly state: ClusterState
  /** Name of the peer, also before its start. */
  name(): string
  /** Largest encoded value. */
  readonly maxValueBytes: number
  /** The own log has changed. */
  wrote(): void
  /** Another peer deleted a key that it believed. */
  deleted(key: string): void
  /** Throws an error for an invalid name, and when the peer is stopped. */
  checkName(name: unknown, what: string): void
}

/**
 * Called when a key of a map, a name of a presence list or the sum of a counter has changed. For counters, `key` is the
 * name.
 */
export type SharedWatcher = (kind: 'map' | 'presence' | 'counter', name: string, key: string) => void

/** Hears of the changes of one table. It must not call the protocol. */
export type TableObserver = (row: number) => void

/** A deletion must hold at least until all peers have it. Otherwise a repair would bring its value back. */
const deletionMsMin = 10_000

/** What all peers share and can change: connects the tables to the peer, its clock and the user's handlers. */
export class Shared implements PeerObserver {
  readonly clock: Clock
  readonly maxValueBytes: number
  readonly #parts: SharedParts
  readonly #store: TableStore
  readonly #observers = new Map<Table, TableObserver>()
  /** Deletions of keys that peers believe; see `Beliefs`. */
  readonly #disbelieved: Table
  readonly #maps = new Map<string, SharedMap>()
  readonly #watchers = new Set<SharedWatcher>()
  readonly #counters = new Map<string, Counter>()
  readonly #presences = new Map<string, Presence>()
  /** What all peers track. */
  readonly tracked: Tracked
  #origin: string | undefined
  #deliveries: (() => void)[] = []

  constructor(parts: SharedParts) {
    this.#parts = parts
    this.clock = parts.clock
    this.maxValueBytes = parts.maxValueBytes
    this.#store = parts.gossip.tables
    this.#store.listener = {
      changed: (table, row) => this.#changed(table, row),
      evicted: (_, budgetBytes) => warnOnce('deletions', evictionWarning(budgetBytes), 'ERR_TOO_LARGE'),
    }
    this.#disbelieved = this.#store.open('B', '')
    this.observe(this.#disbelieved, (row) => {
      const key = this.#disbelieved.keyAt(row)
      this.later(() => parts.deleted(key))
    })
    this.tracked = new Tracked({
      gossip: parts.gossip,
      name: () => parts.name(),
      now: () => this.clock.now(),
      wrote: () => parts.wrote(),
      after: (ms, run) => this.clock.after(ms, run),
      list: (name) => this.#presence(name),
      unused: (name) => void this.#presences.delete(name),
      decode: (peer, value) => this.decode(value, 0, peer),
    })
  }

  /** Names the shares of this process in counters. No other process ever has the same. */
  get origin(): string {
    const part = (): string => this.#parts.random.below(2 ** 32).toString(36)
    return (this.#origin ??= part() + part())
  }

  /** The map of this name. */
  map(name: string, options: SharedMapOptions = {}): SharedMap {
    let map = this.#maps.get(checked(name))
    if (map === undefined) {
      map = new SharedMap(this, this.#store.open('M', name), name)
      this.#maps.set(name, map)
    }
    map.configure(options)
    return map
  }

  /** The counter of this name. */
  counter(name: string): Counter {
    let counter = this.#counters.get(checked(name))
    if (counter === undefined) {
      counter = new Counter(this, this.#store.open('C', name), name)
      this.#counters.set(name, counter)
    }
    return counter
  }

  /** The list of who is where of this name. */
  presence(name: string): Presence {
    const presence = this.#presence(checked(name))
    presence.isAsked = true
    return presence
  }

  #presence(name: string): Presence {
    let presence = this.#presences.get(name)
    if (presence === undefined) this.#presences.set(name, (presence = new Presence(this, name)))
    return presence
  }

  /** Names of the maps that have entries or were asked for. */
  mapNames(): string[] {
    return this.#store.ofKind('M').map(({ name }) => name)
  }

  counterNames(): string[] {
    return this.#store.ofKind('C').map(({ name }) => name)
  }

  /** The maps with their numbers of keys. */
  mapSizes(): { readonly name: string; readonly size: number }[] {
    return this.#store.ofKind('M').map(({ name, size }) => ({ name, size }))
  }

  /** The presence lists with their numbers of names. */
  presenceSizes(): { readonly name: string; readonly size: number }[] {
    return [...this.#presences].map(([name, { size }]) => ({ name, size }))
  }

  /** A presence list, if the program has asked for it or any peer has entries there. */
  listed(name: string): Presence | undefined {
    return this.#presences.get(name)
  }

  /** The keys of a map; none if it is unknown. */
  mapKeys(name: string): Iterable<string> {
    const table = this.#store.known('M', name)
    return table === undefined ? [] : this.keys(table)
  }

  /** A key of a map, as the dashboard shows it. Its value is decoded if the record takes at most `bytesMax`. */
  held(name: string, key: string, bytesMax: number): Held | undefined {
    const table = this.#store.known('M', name)
    const reading = table && this.read(table, key)
    if (table === undefined || reading === undefined) return undefined
    const { record, deadline } = reading
    const value = record.length > bytesMax ? undefined : this.decode(record, headBytes)
    return { value, bytes: record.length, version: stampOf(record), expiresAt: this.unixTime(deadline) }
  }

  /** Calls a function for each change of anything shared. Returns a function that ends it. */
  watch(changed: SharedWatcher): () => void {
    this.#watchers.add(changed)
    return () => void this.#watchers.delete(changed)
  }

  /** Sets the observer of a table. */
  observe(table: Table, observer: TableObserver): void {
    this.#observers.set(table, observer)
  }

  #changed(table: Table, row: number): void {
    this.#observers.get(table)?.(row)
    if (this.#watchers.size === 0) return
    if (table.prefix[1] === 'M') this.changed('map', table.name, table.keyAt(row))
    else if (table.prefix[1] === 'C') this.changed('counter', table.name, table.name)
  }

  /** Reports a change to those who watch. */
  changed(...change: Parameters<SharedWatcher>): void {
    for (const watcher of this.#watchers) watcher(...change)
  }

  /** Number of entries of each kind. */
  census(): { map: number; counter: number; presence: number } {
    const count = (kind: 'M' | 'C'): number => this.#store.ofKind(kind).reduce((sum, { size }) => sum + size, 0)
    return { map: count('M'), counter: count('C'), presence: this.tracked.size }
  }

  /** Sizes of maps and counters, and their limit. */
  get stats(): TableStore['stats'] {
    return this.#store.stats
  }

  // ---- for the peer

  /** The stamp of the latest deletion of a believed key; 0: none that is remembered. */
  deletionOf(key: string): number {
    const reading = this.#disbelieved.isEmpty ? undefined : this.read(this.#disbelieved, key)
    return reading === undefined ? 0 : stampOf(reading.record)
  }

  /** Makes all peers that believe a key delete it. `stamp` is that of the deleted value. */
  rememberDeletion(key: string, stamp: number): void {
    try {
      this.#write(this.#disbelieved, key, deletion(), beliefDeletionMs, stamp)
    } catch (error) {
      this.#parts.announcer.report(error)
    }
  }

  stopping(): void {
    this.tracked.stop()
  }

  notices(batch: readonly Notice[]): void {
    this.tracked.notices(batch)
  }

  // ---- for maps and counters

  read(table: Table, key: string): Reading | undefined {
    return typeof key === 'string' ? table.get(key, this.clock.now()) : undefined
  }

  keys(table: Table): IterableIterator<string> {
    return table.keys(this.clock.now())
  }

  /** Writes a value. The record has `headBytes` free bytes at its beginning. Returns and throws like `Gossip.share`. */
  write(table: Table, key: string, record: BorrowedBytes, ttlMs: number | undefined): boolean {
    const row = ttlMs === undefined ? -1 : table.find(key)
    const before = row < 0 ? undefined : table.at(row)
    const outlasts =
      before !== undefined &&
      before.state !== State.ended &&
      (before.deadline > this.clock.now() + (ttlMs ?? 0) || (flagsOf(before.record) & Flag.lasting) !== 0)
    setFlags(record, outlasts ? Flag.lasting : 0)
    return this.#write(table, key, record, ttlMs)
  }

  /** Writes a deletion, also if there is no value: one may be on its way. Returns whether there was one. */
  delete(table: Table, key: string): boolean {
    const existed = this.read(table, key) !== undefined
    this.#write(table, key, deletion(), table.deletionMs)
    return existed
  }

  setDeletionMs(table: Table, ms: number): void {
    table.deletionMs = Math.max(deletionMsMin, ms)
  }

  /** A write gets a stamp above that of the one that it replaces. So it wins, even if a clock is wrong. */
  #write(table: Table, key: string, record: BorrowedBytes, ttlMs: number | undefined, above = 0): boolean {
    const { gossip, stamps } = this.#parts
    const row = table.find(key)
    // The step differs by peer, so that two concurrent writes rarely get the same stamp.
    const known = (row < 0 ? table.floor : table.stampAt(row)) + (hash32(gossip.name, 0) & 0x3ff)
    stamps.write(record, Math.max(above, known))
    const hasRoom = gossip.share(table, key, record, ttlMs, this.clock.now())
    this.#parts.wrote()
    return hasRoom
  }

  checkName(name: unknown, what: string): void {
    this.#parts.checkName(name, what)
  }

  /** The peer that made a write. */
  writerOf(table: Table, key: string, reading: Reading): string {
    // The own writes have no name before the first start.
    return this.#store.writerOf(table, key, reading) || this.#parts.name()
  }

  /** Decodes a value; undefined if that is impossible. */
  decode(record: BorrowedBytes, start: number, from = this.#parts.gossip.name): unknown {
    const value = this.#parts.state.decode(from, record, start)
    return value === undecodable ? undefined : value
  }

  unixTime(deadline: number): number | undefined {
    return deadline === Infinity ? undefined : this.#parts.state.unixTime(deadline)
  }

  call(handler: (...values: never[]) => unknown, name: string, values: readonly unknown[]): void {
    this.#parts.announcer.call(handler, name, values)
  }

  stream<T>(options: StreamOptions, subscribe: (push: (item: T) => void) => () => void): Stream<T> {
    return this.#parts.streams.open(options, subscribe)
  }

  /** Calls handlers after the present batch: they find all layers and all maps up to date. */
  later(deliver: () => void): void {
    if (this.#deliveries.push(deliver) > 1) return
    // `queueMicrotask` takes longer, most of all in a process that rarely calls it.
    void Promise.resolve().then(() => {
      const deliveries = this.#deliveries
      this.#deliveries = []
      for (const each of deliveries) each()
    })
  }
}

function evictionWarning(budgetBytes: number): string {
  const cause = `deletions of shared maps exceed their budget of ${budgetBytes} bytes, so the oldest go early`
  return `${cause}: a peer that was cut off can bring those keys back; lower deletionMS, or raise maxSharedBytes`
}

function checked(name: unknown): string {
  if (typeof name === 'string' && name !== '' && !name.includes('\0')) return name
  throw refuse('name', name, 'a string that is not empty and has no NUL', 'ERR_KEY')
}
