import { EventEmitter } from 'node:events'
import { refuse } from '../common/arguments.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import { Slices, type Steps } from '../common/pure/slices.js'
import type { Notice } from '../gossip/effects.js'
import type { Gossip } from '../gossip/gossip.js'
import { encodeValue } from '../common/codec/values.js'
import { afterListenerChange, type Handle, type Handles } from './handles.js'
import { printAs } from './printing.js'
import type { SharedTables } from './shared-tables.js'
import { disposable } from '../common/disposable.js'

/** A record that a name, such as a user, is present on a peer. Returned by {@link Presence.list}. */
export interface PresenceEntry<M = unknown> {
  /** The name of the peer that tracks the entry. */
  readonly peer: string
  /** The metadata passed to {@link Presence.track}. All readers in a process share the same object. */
  readonly meta: M
}

/** The events emitted by a {@link Presence}. */
export interface PresenceEvents<M = unknown> {
  /** Emitted when an entry is added under a name. */
  join: [name: string, entry: PresenceEntry<M>]
  /**
   * Emitted when an entry is removed, because the function returned by `track` was called, or because the entry's peer
   * left, failed or became unreachable.
   */
  leave: [name: string, entry: PresenceEntry<M>]
}

/**
 * The period from when a peer starts or comes back until it stops. All of its entries expire when the period ends.
 *
 * @internal
 */
export interface Stay {
  isOver: boolean
}

/**
 * Tracks who is online, and on which peer. An entry lasts only as long as its peer is running. Create a presence list
 * with {@link Telepathine.presence}.
 *
 * The `join` and `leave` events are emitted for both local and remote entries, and always alternate for a given entry.
 *
 * @typeParam M The type of an entry's metadata.
 * @typeParam End The type of the function that removes an entry.
 */
export class Presence<M = unknown, End = () => void> extends EventEmitter<PresenceEvents<M>> {
  /** The name of this presence list. */
  readonly name: string
  readonly #handles: Pick<Handles<Handle>, 'review'>
  readonly #shared: SharedTables
  readonly #tracked: Tracked
  /** Entries whose stay is over are hidden, until they are removed and reported. */
  readonly #listed = new Map<string, Map<PresenceEntry<M>, Stay>>()
  /** The number of visible names. It is counted again after a {@link Stay} has ended, which hides many names. */
  #size = 0
  #countedAtStay = -1

  static {
    afterListenerChange(this.prototype, (handle) => handle.#handles.review(handle))
    printAs(this.prototype, (list) =>
      #listed in list
        ? { kind: 'Presence', name: list.name, size: list.size, entries: list.#printed(), wrappers: 2 }
        : undefined,
    )
  }

  /** @internal */
  constructor(shared: SharedTables, handles: Pick<Handles<Handle>, 'review'>, tracked: Tracked, name: string) {
    super()
    this.name = name
    this.#shared = shared
    this.#handles = handles
    this.#tracked = tracked
  }

  /** @internal */
  get isInUse(): boolean {
    return this.#listed.size > 0
  }

  /**
   * Marks `name` as present on this peer, with optional metadata. A name can have several entries, such as one per
   * browser tab. You can call this before the peer starts.
   *
   * @returns A function that removes the entry, even after the peer has stopped. Calling it again has no effect.
   * @throws A `TelepathineError` with code `ERR_KEY`, `ERR_VALUE`, `ERR_TOO_LARGE`, `ERR_OVERLOAD` or `ERR_STOPPED`.
   */
  track(name: string, meta?: M): End {
    this.#shared.peer.checkName(name, 'name')
    if (name.includes('\0')) throw refuse('name', name, 'a string without NUL', 'ERR_KEY')
    const bytes = encodeValue(meta, this.#shared.peer.settings.maxValueBytes)
    return disposable(this.#tracked.track(this.name, name, bytes)) as End
  }

  /** Returns the entries from all live peers, grouped by name. */
  list(): Map<string, readonly PresenceEntry<M>[]> {
    return new Map(Array.from(this.names(), (name) => [name, this.get(name)]))
  }

  /** Returns the entries for `name`, or an empty array if it isn't present on any peer. */
  get(name: string): readonly PresenceEntry<M>[] {
    const entries: PresenceEntry<M>[] = []
    this.#listed.get(name)?.forEach((stay, entry) => stay.isOver || entries.push(entry))
    return entries
  }

  /** The number of names in {@link Presence.list}. A name with several entries is counted once. */
  get size(): number {
    if (!this.#isCounted) {
      this.#size = 0
      for (const name of this.#listed.keys()) if (this.#has(name)) this.#size++
      this.#countedAtStay = this.#tracked.endedStays
    }
    return this.#size
  }

  /**
   * The number of names, including hidden ones. Unlike `size`, it never requires a scan.
   *
   * @internal
   */
  get storedSize(): number {
    return this.#listed.size
  }

  /**
   * A copy of the names, hidden ones included.
   *
   * @internal
   */
  allNames(): string[] {
    return [...this.#listed.keys()]
  }

  /** @internal */
  *names(): IterableIterator<string> {
    for (const name of this.#listed.keys()) if (this.#has(name)) yield name
  }

  /** @internal */
  joined(name: string, entry: PresenceEntry, stay: Stay): void {
    if (this.#isCounted && !this.#has(name)) this.#size++
    let entries = this.#listed.get(name)
    if (entries === undefined) this.#listed.set(name, (entries = new Map()))
    entries.set(entry as PresenceEntry<M>, stay)
    if (this.#listed.size === 1) this.#handles.review(this)
    this.#report('join', name, entry)
  }

  /** @internal */
  left(name: string, entry: PresenceEntry): void {
    const entries = this.#listed.get(name)
    const wasCounted = this.#isCounted && entries?.get(entry as PresenceEntry<M>)?.isOver === false
    entries?.delete(entry as PresenceEntry<M>)
    if (wasCounted && !this.#has(name)) this.#size--
    if (entries?.size === 0) this.#listed.delete(name)
    if (this.#listed.size === 0) this.#handles.review(this)
    this.#report('leave', name, entry)
  }

  get #isCounted(): boolean {
    return this.#countedAtStay === this.#tracked.endedStays
  }

  #has(name: string): boolean {
    for (const { isOver } of this.#listed.get(name)?.values() ?? []) if (!isOver) return true
    return false
  }

  /** Copies the entries, because a local entry's `peer` is a getter, which would be printed without its value. */
  *#printed(): IterableIterator<[string, PresenceEntry<M>[]]> {
    for (const name of this.names()) yield [name, this.get(name).map(({ peer, meta }) => ({ peer, meta }))]
  }

  #report(event: 'join' | 'leave', name: string, entry: PresenceEntry): void {
    this.#shared.changed('presence', this.name, name)
    if (this.listenerCount(event) === 0) return
    this.#shared.later(() => {
      for (const listener of this.rawListeners(event))
        this.#shared.peer.announcer.call(listener, this.name, [name, entry])
    })
  }
}

/** The key prefix for entries. It is followed by the list name, the name and a sequence number, separated by NULs. */
const mark = '\0p'
/** The delay before a returning peer's entries are restored, because it may have removed some while it was away. */
const returnMs = 1_000

/** What {@link Tracked} uses of its peer. */
export interface TrackedDeps {
  readonly gossip: Pick<Gossip, 'view' | 'set' | 'delete'>
  /** Name of this peer. */
  name(): string
  now(): number
  /** Called when the local log has changed. */
  wrote(): void
  /** Calls `run` once after `ms`; returns a function that cancels it. */
  after(ms: number, run: () => void): () => void
  /** The list of that name. */
  list(name: string): Presence
  decode(peer: string, value: BorrowedBytes): unknown
}

/** The entries of one stay of a peer. */
interface PeerEntries extends Stay {
  /** '' is this peer. */
  readonly peer: string
  /** The entries, by stored key. */
  readonly entries: Map<string, PresenceEntry>
  /** Cancels the pending restore of the entries from an earlier stay. */
  cancelReturn?: () => void
}

/**
 * Follows the entries of all peers. An entry is a key of its peer's log, and is valid while that peer is alive. So the
 * entries of a dead peer end all at once. They are reported in slices, and later changes of that peer wait for them.
 */
export class Tracked {
  /** How many stays have ended with entries. */
  endedStays = 0
  readonly #deps: TrackedDeps
  readonly #own: PeerEntries = { peer: '', isOver: false, entries: new Map() }
  /** The other live peers. */
  readonly #live = new Map<string, PeerEntries>()
  /** The stored keys of other peers, live or not. So a peer's return needs no search through its whole log. */
  readonly #keys = new Map<string, Set<string>>()
  readonly #slices = new Slices()
  #cancelSlice: (() => void) | undefined
  #count = 0

  constructor(deps: TrackedDeps) {
    this.#deps = deps
  }

  /** Number of valid entries. */
  get size(): number {
    let { size } = this.#own.entries
    for (const { entries } of this.#live.values()) size += entries.size
    return size
  }

  track(list: string, name: string, value: BorrowedBytes): () => void {
    const { gossip } = this.#deps
    const key = `${mark}${list}\0${name}\0${++this.#count}`
    gossip.set(key, value, undefined, this.#deps.now())
    this.#deps.wrote()
    this.#join(this.#own, key, value)
    return () => {
      if (!gossip.delete(key, this.#deps.now())) return
      this.#deps.wrote()
      this.#leave(this.#own, key)
    }
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      switch (notice.kind) {
        case 'set':
          if (notice.key.startsWith(mark)) this.#onSet(notice.peer, notice.key, notice.value)
          break
        case 'delete':
          if (notice.key.startsWith(mark)) this.#onDelete(notice.peer, notice.key)
          break
        case 'peer:start':
          this.#begin(notice.peer)
          break
        case 'peer:stop':
          this.#end(notice.peer)
          break
        default:
      }
    }
  }

  /** Forgets all other peers when this peer stops. */
  stop(): void {
    for (const peer of this.#live.keys()) this.#end(peer)
    this.#keys.clear()
    this.#slices.finish()
    this.#cancelSlice?.()
    this.#cancelSlice = undefined
  }

  #onSet(peer: string, key: string, value: BorrowedBytes): void {
    let keys = this.#keys.get(peer)
    if (keys === undefined) this.#keys.set(peer, (keys = new Set()))
    keys.add(key)
    this.#change(peer, (stay) => this.#join(stay, key, value))
  }

  #onDelete(peer: string, key: string): void {
    const keys = this.#keys.get(peer)
    if (keys?.delete(key) === true && keys.size === 0) this.#keys.delete(peer)
    this.#change(peer, (stay) => this.#leave(stay, key))
  }

  /** Changes a live peer's entry, after any tasks that are already queued for that peer. */
  #change(peer: string, change: (stay: PeerEntries) => void): void {
    const stay = this.#live.get(peer)
    if (stay === undefined) return
    if (this.#slices.has(peer)) this.#slices.add(() => change(stay), peer)
    else change(stay)
  }

  /** Marks a peer as alive. If it was alive before, its entries are still known and are restored after a delay. */
  #begin(peer: string): void {
    const stay: PeerEntries = this.#live.get(peer) ?? { peer, isOver: false, entries: new Map() }
    this.#live.set(peer, stay)
    const known = [...(this.#keys.get(peer) ?? [])]
    if (known.length === 0) return
    stay.cancelReturn?.()
    stay.cancelReturn = this.#deps.after(returnMs, () => this.#add(this.#joinAll(stay, known), peer))
  }

  *#joinAll(stay: PeerEntries, keys: readonly string[]): Steps {
    const { gossip, now } = this.#deps
    for (const key of keys) {
      const value = gossip.view.get(stay.peer, key, now())?.value
      if (value !== undefined) this.#join(stay, key, value)
      yield
    }
  }

  #end(peer: string): void {
    const stay = this.#live.get(peer)
    if (stay === undefined) return
    this.#live.delete(peer)
    stay.isOver = true
    stay.cancelReturn?.()
    if (stay.entries.size === 0) return
    this.endedStays++
    this.#add(this.#leaveAll(stay), peer)
  }

  *#leaveAll(stay: PeerEntries): Steps {
    for (const key of stay.entries.keys()) {
      this.#leave(stay, key)
      yield
    }
  }

  #add(steps: Steps, peer: string): void {
    this.#slices.add(steps, peer)
    this.#cancelSlice ??= this.#deps.after(0, this.#runSlice)
  }

  readonly #runSlice = (): void => {
    const wasIdle = this.#slices.isIdle
    this.#slices.run()
    // One final, idle slice resets the step budget for the next task.
    this.#cancelSlice = wasIdle ? undefined : this.#deps.after(0, this.#runSlice)
  }

  #join(stay: PeerEntries, key: string, value: BorrowedBytes): void {
    const { peer, entries } = stay
    if (stay.isOver || entries.has(key)) return
    const place = placeOf(key)
    if (place === undefined) return
    const meta = this.#deps.decode(peer, value)
    const entry = stay === this.#own ? ownEntry(this.#deps, meta) : { peer, meta }
    entries.set(key, entry)
    this.#deps.list(place.list).joined(place.name, entry, stay)
  }

  #leave({ entries }: PeerEntries, key: string): void {
    const entry = entries.get(key)
    if (entry === undefined) return
    entries.delete(key)
    const { list, name } = placeOf(key) as Place
    this.#deps.list(list).left(name, entry)
  }
}

interface Place {
  readonly list: string
  readonly name: string
}

/** What a stored key names; undefined if it is malformed. `split` takes several times as long. */
function placeOf(key: string): Place | undefined {
  const middle = key.indexOf('\0', mark.length)
  if (middle < 0) return undefined
  const end = key.indexOf('\0', middle + 1)
  return { list: key.slice(mark.length, middle), name: key.slice(middle + 1, end < 0 ? key.length : end) }
}

/** `peer` is a getter because the local peer's name isn't final until it has started. */
function ownEntry(owner: Pick<TrackedDeps, 'name'>, meta: unknown): PresenceEntry {
  return {
    get peer() {
      return owner.name()
    },
    meta,
  }
}
