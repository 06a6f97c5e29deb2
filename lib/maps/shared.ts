/** Looks up a peer's maps, counters and presence lists by name, and tracks deletions of keys adopted with `believe`. */
import { invalidArgument } from '../common/arguments.js'
import type { Notice } from '../gossip/effects.js'
import { recordHeaderBytes, readTimestamp } from '../gossip/tables/record.js'
import type { TableStore } from '../gossip/tables/store.js'
import type { Table } from '../gossip/tables/table.js'
import { getBeliefTombstoneTtlMs } from '../peer/beliefs.js'
import type { PeerObserver } from '../peer/port.js'
import type { DecodedEntry } from '../peer/state.js'
import { Counter } from './counter.js'
import { HandleCache } from './handles.js'
import { SharedMap, type SharedMapOptions } from './map.js'
import { Presence, PresenceTracker } from './presence.js'
import { SharedTables, type SharedDataDeps } from './shared-tables.js'

/**
 * The cost of reading one counter, relative to encoding one chunk of a streamed HTTP response (a step). The HTTP server
 * counts steps to decide when to yield to the event loop.
 */
const counterReadCostSteps = 48

/** A map or a presence list, with its number of keys. */
export interface CollectionSize {
  readonly name: string
  readonly size: number
}

/** The registry of a peer's shared data: its maps, counters and presence lists. */
export class SharedRegistry implements PeerObserver {
  readonly tables: SharedTables
  /** Tracks the presence entries of all peers. */
  readonly presenceTracker: PresenceTracker
  readonly #store: TableStore
  /** The deletions of keys that peers adopt with `believe`; see `Beliefs`. */
  readonly #beliefDeletions: Table
  readonly #maps: HandleCache<SharedMap> = new HandleCache((name) => new SharedMap(this.tables, this.#maps, name))
  readonly #counters: HandleCache<Counter> = new HandleCache((name) => new Counter(this.tables, this.#counters, name))
  readonly #presences: HandleCache<Presence> = new HandleCache(
    (name) => new Presence(this.tables, this.#presences, this.presenceTracker, name),
  )

  /**
   * @param onBeliefDeleted called when any peer, including this one, has deleted a key that it had adopted with
   *   `believe`
   */
  constructor(peer: SharedDataDeps, onBeliefDeleted: (key: string) => void) {
    this.tables = new SharedTables(peer, {
      onTableChange: (table, change) => {
        const handles = table.prefix[1] === 'M' ? this.#maps : table.prefix[1] === 'C' ? this.#counters : undefined
        handles?.find(table.name)?.setTable(change === 'added' ? table : undefined)
      },
      onRowChange: (table, row) => {
        // Only notify maps that the cache holds strongly, because the others have no listeners.
        if (table.prefix[1] === 'M') this.#maps.retained.get(table.name)?.handleChange(table, row)
        else if (table.prefix[1] === 'C') this.#counters.find(table.name)?.handleChange()
        else if (table === this.#beliefDeletions) {
          const key = table.keyAt(row)
          this.tables.defer(() => onBeliefDeleted(key))
        }
      },
    })
    this.presenceTracker = new PresenceTracker({
      gossip: peer.gossip,
      name: () => peer.name,
      now: () => peer.clock.now(),
      onLocalWrite: () => peer.host.kick(),
      after: (ms, run) => peer.clock.after(ms, run),
      getList: (name) => this.#presences.open(name),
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

  /** Yields the name of each counter. The iteration finishes even if counters keep being added. */
  *counterNames(): Iterable<string> {
    let left = this.counterCount
    for (const { name } of this.#store.ofKind('C')) {
      if (left-- === 0) return
      yield name
    }
  }

  /** Returns a counter's value, or undefined if it doesn't exist. Doesn't create a {@link Counter}. */
  counterValue(name: string): number | undefined {
    const table = this.#store.known('C', name)
    return table && this.tables.totals.get(table)
  }

  /**
   * Yields each counter's name and value, without creating {@link Counter} objects. After each counter, it yields
   * undefined `counterReadCostSteps` times. This makes a consumer that limits its steps per event loop iteration
   * account for the cost of the read.
   */
  *walkCounters(): Iterable<{ readonly name: string; readonly value: number } | undefined> {
    // Iterate over a copy, so that the walk finishes even if counters keep being added.
    const tables = [...this.#store.ofKind('C')]
    for (const table of tables) {
      yield { name: table.name, value: this.tables.totals.get(table) }
      for (let step = 0; step < counterReadCostSteps; step++) yield
    }
  }

  /** Returns each map's name and number of keys. */
  mapSizes(): Iterable<CollectionSize> {
    return iterateSizes([...this.#store.ofKind('M')])
  }

  /**
   * Returns the name and size of each presence list that is in use. A size can include names whose peers are gone (see
   * `Presence.storedSize`).
   */
  presenceSizes(): Iterable<CollectionSize> {
    return Array.from(this.#presences.retained.values(), ({ name, storedSize }) => ({ name, size: storedSize }))
  }

  /** Returns a presence list if it has entries or listeners, without creating one. */
  findPresence(name: string): Presence | undefined {
    return this.#presences.retained.get(name)
  }

  /** Whether a map has values or deletions. */
  hasMap(name: string): boolean {
    return this.#store.known('M', name) !== undefined
  }

  /** Yields each key in a map (see `Table.walkKeys`), or nothing if the map doesn't exist. */
  mapKeys(name: string): Iterable<string | undefined> {
    return this.#store.known('M', name)?.walkKeys(this.tables.peer.clock.now()) ?? []
  }

  /**
   * Returns a map entry for display in the dashboard. The value is decoded only if its record is at most `maxBytes`
   * long.
   */
  inspectEntry(name: string, key: string, maxBytes: number): DecodedEntry | undefined {
    const table = this.#store.known('M', name)
    const entry = table && this.tables.read(table, key)
    if (table === undefined || entry === undefined) return undefined
    const { record, deadline } = entry
    const value = record.length > maxBytes ? undefined : this.tables.decode(record, recordHeaderBytes)
    return { value, bytes: record.length, version: readTimestamp(record), expiresAt: this.tables.toUnixTime(deadline) }
  }

  /** Returns the peer that wrote a map entry, without decoding the entry. */
  entryWriter(name: string, key: string): string | undefined {
    const table = this.#store.known('M', name)
    const entry = table && this.tables.read(table, key)
    return table && entry && this.tables.writerOf(table, key, entry)
  }

  /** Returns the total numbers of map entries, counter shares and presence entries. */
  countEntries(): { map: number; counter: number; presence: number } {
    let [map, counter] = [0, 0]
    for (const table of this.#store.ofKind('M')) map += table.size
    for (const table of this.#store.ofKind('C')) counter += this.tables.totals.countShares(table)
    return { map, counter, presence: this.presenceTracker.size }
  }

  /** The memory used by maps and counters, and the limit that applies to it. */
  get stats(): TableStore['stats'] {
    return this.#store.stats
  }

  // ---- hooks for the peer

  /** Returns the timestamp of the latest deletion of a key adopted with `believe`, or 0 if none is remembered. */
  getBeliefDeletionTimestamp(key: string): number {
    const entry = this.#beliefDeletions.isEmpty ? undefined : this.tables.read(this.#beliefDeletions, key)
    return entry === undefined ? 0 : readTimestamp(entry.record)
  }

  /**
   * Deletes a key on all peers that have adopted it with `believe`.
   *
   * @param timestamp the timestamp of the deleted value
   */
  recordBeliefDeletion(key: string, timestamp: number): void {
    try {
      this.tables.deleteAfterTimestamp(
        this.#beliefDeletions,
        key,
        getBeliefTombstoneTtlMs(this.tables.peer.gossip),
        timestamp,
      )
    } catch (error) {
      this.tables.peer.announcer.report(error)
    }
  }

  started(): void {
    // Defer starting the monitor, because the peer only starts recording problems after this hook has run, and would
    // miss an earlier warning.
    this.tables.defer(() => this.tables.growthMonitor.setRunning(true))
  }

  stopping(): void {
    this.tables.defer(() => this.tables.growthMonitor.setRunning(false))
    this.presenceTracker.stop()
  }

  /**
   * Checks for excessive counter shares one last time. This matters if startup was cancelled: the saved shares have
   * then been loaded, but the periodic check has never run.
   */
  stopped(): void {
    this.tables.growthMonitor.check()
  }

  notices(batch: readonly Notice[]): void {
    this.presenceTracker.handleNotices(batch)
    const { growthMonitor } = this.tables
    // If this peer has just founded a cluster, check for excessive counter shares without the usual delay. There is no
    // member list to wait for, and the process might be a short-lived script that is about to exit.
    if (growthMonitor.isCheckDue && batch.some(({ kind }) => kind === 'founded'))
      this.tables.defer(() => growthMonitor.check())
  }
}

function validateName(name: unknown): string {
  if (typeof name === 'string' && name !== '' && !name.includes('\0')) return name
  throw invalidArgument('name', name, 'a non-empty string without NUL', 'ERR_KEY')
}

/**
 * Yields each collection's name and size, reading the size lazily. `all` must be a copy, so that the iteration finishes
 * even if more collections are added.
 */
function* iterateSizes(all: readonly CollectionSize[]): Iterable<CollectionSize> {
  for (const { name, size } of all) yield { name, size }
}
