/** The maps, counters and presence lists of a peer by name, and the deletions of believed keys. */
import { invalidArgument } from '../common/arguments.js'
import type { Notice } from '../gossip/effects.js'
import { recordHeaderBytes, readTimestamp } from '../gossip/tables/record.js'
import type { TableStore } from '../gossip/tables/store.js'
import type { Table } from '../gossip/tables/table.js'
import { beliefTombstoneTtlMs } from '../peer/beliefs.js'
import type { PeerObserver } from '../peer/port.js'
import type { DecodedEntry } from '../peer/state.js'
import { Counter } from './counter.js'
import { HandleCache } from './handles.js'
import { SharedMap, type SharedMapOptions } from './map.js'
import { Presence, PresenceTracker } from './presence.js'
import { SharedTables, type SharingPeer } from './shared-tables.js'

/** Reading a counter takes about as long as so many pieces of an answer. */
const stepsPerCounter = 48

/** A map or a presence list, with its number of keys. */
export interface CollectionSize {
  readonly name: string
  readonly size: number
}

/** What all peers share and can change. */
export class SharedRegistry implements PeerObserver {
  readonly tables: SharedTables
  /** What all peers track. */
  readonly presenceTracker: PresenceTracker
  readonly #store: TableStore
  /** Deletions of keys that peers believe; see `Beliefs`. */
  readonly #beliefDeletions: Table
  readonly #maps: HandleCache<SharedMap> = new HandleCache((name) => new SharedMap(this.tables, this.#maps, name))
  readonly #counters: HandleCache<Counter> = new HandleCache((name) => new Counter(this.tables, this.#counters, name))
  readonly #presences: HandleCache<Presence> = new HandleCache(
    (name) => new Presence(this.tables, this.#presences, this.presenceTracker, name),
  )

  /** @param deleted called when another peer has deleted a key that it believed */
  constructor(peer: SharingPeer, deleted: (key: string) => void) {
    this.tables = new SharedTables(peer, {
      attach: (table, change) => {
        const handles = table.prefix[1] === 'M' ? this.#maps : table.prefix[1] === 'C' ? this.#counters : undefined
        handles?.find(table.name)?.attach(change === 'added' ? table : undefined)
      },
      changed: (table, row) => {
        // A map that is held weakly has no listeners.
        if (table.prefix[1] === 'M') this.#maps.retained.get(table.name)?.changed(table, row)
        else if (table.prefix[1] === 'C') this.#counters.find(table.name)?.changed()
        else if (table === this.#beliefDeletions) {
          const key = table.keyAt(row)
          this.tables.defer(() => deleted(key))
        }
      },
    })
    this.presenceTracker = new PresenceTracker({
      gossip: peer.gossip,
      name: () => peer.name,
      now: () => peer.clock.now(),
      wrote: () => peer.host.kick(),
      after: (ms, run) => peer.clock.after(ms, run),
      list: (name) => this.#presences.open(name),
      decode: (from, value) => this.tables.decode(value, 0, from),
    })
    this.#store = peer.gossip.tables
    this.#beliefDeletions = this.#store.open('B', '')
  }

  map(name: string, options: SharedMapOptions = {}): SharedMap {
    const map = this.#maps.open(validateName(name))
    map.configure(options)
    return map
  }

  counter(name: string): Counter {
    return this.#counters.open(validateName(name))
  }

  presence(name: string): Presence {
    return this.#presences.open(validateName(name))
  }

  get counterCount(): number {
    return this.#store.ofKind('C').size
  }

  /** The names one by one. It ends although counters are added meanwhile. */
  *counterNames(): Iterable<string> {
    let left = this.counterCount
    for (const { name } of this.#store.ofKind('C')) {
      if (left-- === 0) return
      yield name
    }
  }

  /** The value of a counter; undefined if it is unknown. It makes no {@link Counter}. */
  counterValue(name: string): number | undefined {
    const table = this.#store.known('C', name)
    return table && this.tables.totals.get(table)
  }

  /** The counters with their values, and undefined for each step between. It makes no {@link Counter}. */
  *walkCounters(): Iterable<{ readonly name: string; readonly value: number } | undefined> {
    // A copy, so that the walk ends although counters are added meanwhile.
    const tables = [...this.#store.ofKind('C')]
    for (const table of tables) {
      yield { name: table.name, value: this.tables.totals.get(table) }
      for (let step = 0; step < stepsPerCounter; step++) yield
    }
  }

  /** The maps with their numbers of keys. */
  mapSizes(): Iterable<CollectionSize> {
    return iterateSizes([...this.#store.ofKind('M')])
  }

  /** The presence lists with their numbers of names. */
  presenceSizes(): Iterable<CollectionSize> {
    return Array.from(this.#presences.retained.values(), ({ name, storedSize }) => ({ name, size: storedSize }))
  }

  /** A presence list, if it has entries or listeners. */
  findPresence(name: string): Presence | undefined {
    return this.#presences.retained.get(name)
  }

  /** Whether a map has values or deletions. */
  hasMap(name: string): boolean {
    return this.#store.known('M', name) !== undefined
  }

  /** The keys of a map, as `Table.walkKeys` yields them; none if it is unknown. */
  mapKeys(name: string): Iterable<string | undefined> {
    return this.#store.known('M', name)?.walkKeys(this.tables.peer.clock.now()) ?? []
  }

  /** A key of a map, as the dashboard shows it. Its value is decoded if the record takes at most `bytesMax`. */
  inspectEntry(name: string, key: string, maxBytes: number): DecodedEntry | undefined {
    const table = this.#store.known('M', name)
    const entry = table && this.tables.read(table, key)
    if (table === undefined || entry === undefined) return undefined
    const { record, deadline } = entry
    const value = record.length > maxBytes ? undefined : this.tables.decode(record, recordHeaderBytes)
    return { value, bytes: record.length, version: readTimestamp(record), expiresAt: this.tables.unixTime(deadline) }
  }

  /** Number of entries of each kind. */
  census(): { map: number; counter: number; presence: number } {
    const count = (kind: 'M' | 'C'): number => [...this.#store.ofKind(kind)].reduce((sum, { size }) => sum + size, 0)
    return { map: count('M'), counter: count('C'), presence: this.presenceTracker.size }
  }

  /** Sizes of maps and counters, and their limit. */
  get stats(): TableStore['stats'] {
    return this.#store.stats
  }

  // ---- for the peer

  /** The stamp of the latest deletion of a believed key; 0: none that is remembered. */
  getDeletionTimestamp(key: string): number {
    const entry = this.#beliefDeletions.isEmpty ? undefined : this.tables.read(this.#beliefDeletions, key)
    return entry === undefined ? 0 : readTimestamp(entry.record)
  }

  /** Makes all peers that believe a key delete it. `stamp` is that of the deleted value. */
  rememberDeletion(key: string, timestamp: number): void {
    try {
      this.tables.deleteAbove(this.#beliefDeletions, key, beliefTombstoneTtlMs, timestamp)
    } catch (error) {
      this.tables.peer.announcer.report(error)
    }
  }

  started(): void {
    // The observer that lists problems starts after this one.
    this.tables.defer(() => this.tables.growthMonitor.setRunning(true))
  }

  stopping(): void {
    this.tables.defer(() => this.tables.growthMonitor.setRunning(false))
    this.presenceTracker.stop()
  }

  /** Covers a cancelled start, which has loaded the saved shares. */
  stopped(): void {
    this.tables.growthMonitor.check()
  }

  notices(batch: readonly Notice[]): void {
    this.presenceTracker.notices(batch)
    const { growthMonitor } = this.tables
    // A founder has no members to wait for, and may be a job that is about to exit.
    if (growthMonitor.isCheckDue && batch.some(({ kind }) => kind === 'founded'))
      this.tables.defer(() => growthMonitor.check())
  }
}

function validateName(name: unknown): string {
  if (typeof name === 'string' && name !== '' && !name.includes('\0')) return name
  throw invalidArgument('name', name, 'a non-empty string without NUL', 'ERR_KEY')
}

/** Reads each size when it is asked for. The list is a copy, so a walk ends although more are added meanwhile. */
function* iterateSizes(all: readonly CollectionSize[]): Iterable<CollectionSize> {
  for (const { name, size } of all) yield { name, size }
}
