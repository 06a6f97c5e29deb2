import { refuse } from '../common/arguments.js'
import { afterLong, type Clock } from '../common/clock.js'
import type { BorrowedBytes } from '../gossip/borrowed.js'
import type { Notice } from '../gossip/effects.js'
import type { Gossip } from '../gossip/gossip.js'
import type { Random } from '../gossip/random.js'
import { beliefDeletionMs } from '../peer/beliefs.js'
import type { PeerObserver } from '../peer/port.js'
import type { Stamps } from '../peer/stamps.js'
import { type ClusterState, type Held, undecodable } from '../peer/state.js'
import type { Stream, StreamOptions } from '../peer/stream.js'
import { Counter } from './counter.js'
import { SharedMap, type SharedMapOptions } from './map.js'
import { Presence, Tracked } from './presence.js'
import { valueStart } from './record.js'
import { type Reading, Replica, type Table } from './replica.js'

/** What {@link Shared} uses of its peer. */
export interface SharedParts {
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
  failed(error: unknown): void
  /** Calls a handler of the user, and reports its error. */
  call(handler: (...values: never[]) => unknown, name: string, values: readonly unknown[]): void
  /** An async iterator that ends with the peer. */
  stream<T>(options: StreamOptions, subscribe: (push: (item: T) => void) => () => void): Stream<T>
}

/**
 * Called when a key of a map, a name of a presence list or the sum of a counter has changed. For counters, `key` is the
 * name.
 */
export type SharedWatcher = (kind: 'map' | 'presence' | 'counter', name: string, key: string) => void

/** What all peers share and can change: connects the {@link Replica} to the peer, its clock and the user's handlers. */
export class Shared implements PeerObserver {
  readonly clock: Clock
  readonly maxValueBytes: number
  readonly #parts: SharedParts
  readonly #replica: Replica
  /** Deletions of keys that peers believe; see `Beliefs`. */
  readonly #disbelieved: Table
  readonly #maps = new Map<string, SharedMap>()
  readonly #watchers = new Set<SharedWatcher>()
  readonly #counters = new Map<string, Counter>()
  readonly #presences = new Map<string, Presence>()
  /** What all peers track. */
  readonly tracked: Tracked
  #origin: string | undefined
  #cancelTick: (() => void) | undefined
  #tickAt = Infinity
  #deliveries: (() => void)[] = []

  constructor(parts: SharedParts) {
    this.#parts = parts
    this.clock = parts.clock
    this.maxValueBytes = parts.maxValueBytes
    this.#replica = new Replica(parts.gossip, parts.stamps)
    this.#disbelieved = this.#replica.table('B', '')
    this.#disbelieved.listener = {
      isWanted: () => true,
      changed: (key, _, by) => {
        if (by !== parts.gossip.name) parts.deleted(key)
      },
    }
    this.tracked = new Tracked({
      gossip: parts.gossip,
      name: () => parts.name(),
      now: () => this.clock.now(),
      wrote: () => parts.wrote(),
      after: (ms, run) => void this.clock.after(ms, run),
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
      map = new SharedMap(this, this.#replica.table('M', name), name)
      this.#maps.set(name, map)
    }
    map.configure(options)
    return map
  }

  /** The counter of this name. */
  counter(name: string): Counter {
    let counter = this.#counters.get(checked(name))
    if (counter === undefined) {
      counter = new Counter(this, this.#replica.table('C', name), name)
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
    return this.#replica.tables('M').map(({ name }) => name)
  }

  counterNames(): string[] {
    return this.#replica.tables('C').map(({ name }) => name)
  }

  /** The maps with their numbers of keys. */
  mapSizes(): { readonly name: string; readonly size: number }[] {
    return this.#replica.tables('M').map(({ name, table }) => ({ name, size: table.size }))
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
    const table = this.#replica.known('M', name)
    return table === undefined ? [] : this.keys(table)
  }

  /** A key of a map, as the dashboard shows it. Its value is decoded if the record takes at most `bytesMax`. */
  held(name: string, key: string, bytesMax: number): Held | undefined {
    const table = this.#replica.known('M', name)
    const reading = table && this.read(table, key)
    if (table === undefined || reading === undefined) return undefined
    const { record, deadline } = reading
    const value = record.length > bytesMax ? undefined : this.decode(record, valueStart(record))
    const version = this.#replica.stampOf(table, key)
    return { value, bytes: record.length, version, expiresAt: this.unixTime(deadline) }
  }

  /** Calls a function for each change of anything shared. Returns a function that ends it. */
  watch(changed: SharedWatcher): () => void {
    this.#watchers.add(changed)
    this.#replica.changed = (kind, name, key) => {
      if (kind === 'M') this.changed('map', name, key)
      else if (kind === 'C') this.changed('counter', name, name)
    }
    return () => {
      this.#watchers.delete(changed)
      if (this.#watchers.size === 0) this.#replica.changed = undefined
    }
  }

  /** Reports a change to those who watch. */
  changed(...change: Parameters<SharedWatcher>): void {
    for (const watcher of this.#watchers) watcher(...change)
  }

  /** Number of entries of each kind. */
  census(): { map: number; counter: number; presence: number } {
    const count = (kind: 'M' | 'C'): number =>
      this.#replica.tables(kind).reduce((sum, { table }) => sum + table.size, 0)
    return { map: count('M'), counter: count('C'), presence: this.tracked.size }
  }

  // ---- for the peer

  /** The stamp of the latest deletion of a believed key; 0: none that is remembered. */
  deletionOf(key: string): number {
    return this.#disbelieved.held.size === 0 ? 0 : this.#replica.stampOf(this.#disbelieved, key)
  }

  /** Makes all peers that believe a key delete it. `stamp` is that of the deleted value. */
  rememberDeletion(key: string, stamp: number): void {
    try {
      this.#replica.mark(this.#disbelieved, key, beliefDeletionMs, this.clock.now(), stamp)
    } catch (error) {
      this.#parts.failed(error)
    }
  }

  started(): void {
    this.#replica.reset(this.clock.now())
    this.#parts.gossip.absorb = this.#replica.absorb
  }

  stopping(): void {
    this.#parts.gossip.absorb = undefined
    this.tracked.stop()
    this.#replica.reset(this.clock.now())
    this.#cancelTick?.()
    this.#tickAt = Infinity
  }

  notices(batch: readonly Notice[]): void {
    this.#replica.notices(batch, this.clock.now())
    this.tracked.notices(batch)
    this.#tickLater()
  }

  #tickLater(): void {
    const now = this.clock.now()
    const at = this.#replica.nextTick(now)
    if (at >= this.#tickAt) return
    this.#cancelTick?.()
    this.#tickAt = at
    this.#cancelTick = afterLong(this.clock, at - now, () => {
      this.#tickAt = Infinity
      this.#replica.tick(this.clock.now())
      this.#parts.wrote()
      this.#tickLater()
    })
  }

  // ---- for maps

  read(table: Table, key: string): Reading | undefined {
    return this.#replica.read(table, key, this.clock.now())
  }

  keys(table: Table): IterableIterator<string> {
    return this.#replica.keys(table, this.clock.now())
  }

  write(table: Table, key: string, record: BorrowedBytes, ttlMs: number | undefined): boolean {
    const hasRoom = this.#replica.write(table, key, record, ttlMs, this.clock.now())
    this.#parts.wrote()
    return hasRoom
  }

  delete(table: Table, key: string, lastsMs: number): boolean {
    const existed = this.#replica.delete(table, key, lastsMs, this.clock.now())
    if (existed) this.#parts.wrote()
    return existed
  }

  checkName(name: unknown, what: string): void {
    this.#parts.checkName(name, what)
  }

  /** The peer that made a write. */
  writerOf(table: Table, key: string, reading: Reading): string {
    return this.nameOf(this.#replica.writerOf(table, key, reading))
  }

  /** The own log has no name before the first start. */
  nameOf(writer: string): string {
    return writer || this.#parts.name()
  }

  /** Decodes a value; undefined if that is impossible. */
  decode(record: BorrowedBytes, start: number, from = this.#parts.gossip.name): unknown {
    const value = this.#parts.state.decode(from, record, start)
    return value === undecodable ? undefined : value
  }

  unixTime(deadline: number | undefined): number | undefined {
    return this.#parts.state.unixTime(deadline)
  }

  call(handler: (...values: never[]) => unknown, name: string, values: readonly unknown[]): void {
    this.#parts.call(handler, name, values)
  }

  stream<T>(options: StreamOptions, subscribe: (push: (item: T) => void) => () => void): Stream<T> {
    return this.#parts.stream(options, subscribe)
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

function checked(name: unknown): string {
  if (typeof name === 'string' && name !== '' && !name.includes('\0')) return name
  throw refuse('name', name, 'a string that is not empty and has no NUL', 'ERR_KEY')
}
