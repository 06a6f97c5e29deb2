import { EventEmitter } from 'node:events'
import { refuse } from '../common/arguments.js'
import type { BorrowedBytes } from '../common/pure/borrowed.js'
import type { Notice } from '../gossip/effects.js'
import type { Gossip } from '../gossip/gossip.js'
import { encodeValue } from '../common/codec/values.js'
import type { SharedTables } from './shared-tables.js'
import { disposable } from '../common/disposable.js'

/** Where a user is, as {@link Presence.list} returns it. */
export interface PresenceEntry<M = unknown> {
  /** Name of the peer that tracks the entry. */
  readonly peer: string
  /** The data given to {@link Presence.track}. All readers in a process share this object. */
  readonly meta: M
}

/** The events of a {@link Presence}. */
export interface PresenceEvents<M = unknown> {
  /** An entry appeared under a name. */
  join: [name: string, entry: PresenceEntry<M>]
  /** It is gone: its function was called, or its peer left, failed or cannot be reached. */
  leave: [name: string, entry: PresenceEntry<M>]
}

/**
 * Who is where: names that peers track for as long as they run. See {@link Telepathine.presence}.
 *
 * `join` and `leave` alternate for each entry, and report the entries of all peers, this one included.
 *
 * @typeParam M the data of an entry
 * @typeParam End the function that ends an entry
 */
export class Presence<M = unknown, End = () => void> extends EventEmitter<PresenceEvents<M>> {
  /** Name of this list. */
  readonly name: string
  /**
   * Whether the program has this object. Others can go when they are empty.
   *
   * @internal
   */
  isAsked = false
  readonly #shared: SharedTables
  readonly #tracked: Tracked
  readonly #listed = new Map<string, Set<PresenceEntry<M>>>()

  /** @internal */
  constructor(shared: SharedTables, tracked: Tracked, name: string) {
    super()
    this.name = name
    this.#shared = shared
    this.#tracked = tracked
  }

  /**
   * Lists a name at this peer, with data about it. One name can be there several times, for example once for each tab.
   *
   * @returns a function that ends the entry; the second call does nothing
   * @throws TelepathineError `ERR_KEY`, `ERR_VALUE`, `ERR_TOO_LARGE`, `ERR_OVERLOAD`, `ERR_STOPPED`
   */
  track(name: string, meta?: M): End {
    this.#shared.peer.checkName(name, 'name')
    if (name.includes('\0')) throw refuse('name', name, 'a string without NUL', 'ERR_KEY')
    const bytes = encodeValue(meta, this.#shared.peer.settings.maxValueBytes)
    return disposable(this.#tracked.track(this.name, name, bytes)) as End
  }

  /** The entries of all live peers, by name. */
  list(): Map<string, readonly PresenceEntry<M>[]> {
    return new Map([...this.#listed].map(([name, entries]) => [name, [...entries]]))
  }

  /** The entries under a name; none if it is nowhere. */
  get(name: string): readonly PresenceEntry<M>[] {
    return [...(this.#listed.get(name) ?? [])]
  }

  /**
   * Number of names.
   *
   * @internal
   */
  get size(): number {
    return this.#listed.size
  }

  /** @internal */
  names(): IterableIterator<string> {
    return this.#listed.keys()
  }

  /** @internal */
  joined(name: string, entry: PresenceEntry): void {
    const entries = this.#listed.get(name)
    if (entries === undefined) this.#listed.set(name, new Set([entry as PresenceEntry<M>]))
    else entries.add(entry as PresenceEntry<M>)
    this.#report('join', name, entry)
  }

  /** @internal */
  left(name: string, entry: PresenceEntry): void {
    const entries = this.#listed.get(name)
    entries?.delete(entry as PresenceEntry<M>)
    if (entries?.size === 0) this.#listed.delete(name)
    this.#report('leave', name, entry)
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

/** What the keys of entries begin with; name of the list, name, and number follow, with a NUL between them. */
const mark = '\0p'
/** How long the entries of a peer that returns are held back: it may have ended some of them meanwhile. */
const returnMs = 1_000

/** What {@link Tracked} uses of its peer. */
export interface TrackedParts {
  readonly gossip: Pick<Gossip, 'get' | 'keys' | 'set' | 'delete'>
  /** Name of this peer. */
  name(): string
  now(): number
  /** The own log has changed. */
  wrote(): void
  /** Calls `run` once after `ms`; returns a function that cancels it. */
  after(ms: number, run: () => void): () => void
  /** The list of that name. */
  list(name: string): Presence
  /** No peer has entries in a list, and the program never asked for it. */
  unused(list: string): void
  decode(peer: string, value: BorrowedBytes): unknown
}

/**
 * Follows the entries of all peers. An entry is a key of its peer's log, and is valid while that peer is alive. So the
 * entries of a dead peer end all at once, and need not be removed.
 */
export class Tracked {
  readonly #parts: TrackedParts
  /** The valid entries by peer and stored key; '' is this peer. */
  readonly #valid = new Map<string, Map<string, PresenceEntry>>()
  readonly #live = new Set<string>()
  /** By peer: cancels the return of its entries. */
  readonly #returning = new Map<string, () => void>()
  #count = 0

  constructor(parts: TrackedParts) {
    this.#parts = parts
  }

  /** Number of valid entries. */
  get size(): number {
    let size = 0
    for (const entries of this.#valid.values()) size += entries.size
    return size
  }

  track(list: string, name: string, value: BorrowedBytes): () => void {
    const { gossip } = this.#parts
    const key = `${mark}${list}\0${name}\0${++this.#count}`
    gossip.set(key, value, undefined, this.#parts.now())
    this.#parts.wrote()
    this.#join('', key, value)
    return () => {
      if (!gossip.delete(key, this.#parts.now())) return
      this.#parts.wrote()
      this.#leave('', key)
    }
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      switch (notice.kind) {
        case 'set':
          if (notice.key.startsWith(mark) && this.#live.has(notice.peer)) {
            this.#join(notice.peer, notice.key, notice.value)
          }
          break
        case 'delete':
          if (notice.key.startsWith(mark)) this.#leave(notice.peer, notice.key)
          break
        case 'peer:start':
          this.#live.add(notice.peer)
          this.#returned(notice.peer)
          break
        case 'peer:stop':
          this.#end(notice.peer)
          break
        default:
      }
    }
  }

  /** This peer stops: it knows no others any more. */
  stop(): void {
    for (const peer of this.#live) this.#end(peer)
  }

  #end(peer: string): void {
    this.#live.delete(peer)
    this.#returning.get(peer)?.()
    this.#returning.delete(peer)
    for (const key of this.#valid.get(peer)?.keys() ?? []) this.#leave(peer, key)
  }

  /** A peer is alive again, and its entries are still known. */
  #returned(peer: string): void {
    const { gossip, now, after } = this.#parts
    const known = gossip.keys(peer, now()).filter((key) => key.startsWith(mark))
    if (known.length === 0) return
    this.#returning.get(peer)?.()
    this.#returning.set(
      peer,
      after(returnMs, () => {
        this.#returning.delete(peer)
        for (const key of known) {
          const value = gossip.get(peer, key, now())?.value
          if (value !== undefined) this.#join(peer, key, value)
        }
      }),
    )
  }

  #join(peer: string, key: string, value: BorrowedBytes): void {
    let entries = this.#valid.get(peer)
    if (entries?.has(key) === true) return
    const [list, name] = key.slice(mark.length).split('\0')
    if (list === undefined || name === undefined) return
    const owner = peer === '' ? this.#parts : undefined
    const decoded = this.#parts.decode(peer, value)
    const entry: PresenceEntry = {
      // the own name is final once the peer has started
      get peer() {
        return owner?.name() ?? peer
      },
      meta: decoded,
    }
    if (entries === undefined) this.#valid.set(peer, (entries = new Map()))
    entries.set(key, entry)
    this.#parts.list(list).joined(name, entry)
  }

  #leave(peer: string, key: string): void {
    const entries = this.#valid.get(peer)
    const entry = entries?.get(key)
    if (entries === undefined || entry === undefined) return
    entries.delete(key)
    if (entries.size === 0) this.#valid.delete(peer)
    const [list = '', name = ''] = key.slice(mark.length).split('\0')
    const presence = this.#parts.list(list)
    presence.left(name, entry)
    if (!presence.isAsked && presence.size === 0) this.#parts.unused(list)
  }
}
