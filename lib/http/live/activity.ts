import type { MembershipMessage } from '../../gossip/views.js'
import type { PeerPort } from '../../peer/port.js'
import { preview } from './preview.js'
import { matchesActivity, maxActivityEntries } from './protocol.js'
import type { ActivityEntry, ActivityKind, ActivityQuery, LiveDelta } from './protocol.js'

const maxNameLength = 300
const maxPreviewLength = 300
/** Maximum number of activity entries sent to a client per feed update (tick). The rest wait for later ticks. */
const maxEntriesPerTick = 200

type Listener = (entry: ActivityEntry) => void

/**
 * A stream of the events, key changes and membership changes that a peer sees. It only subscribes to the peer while it
 * has listeners.
 */
export class ActivityStream {
  readonly #port: PeerPort
  readonly #listeners = new Set<Listener>()
  #unsubscribers: (() => void)[] = []
  #lastEntryId = 0
  /** When the first listener was added, on the monotonic clock. */
  #startedAt = 0

  constructor(port: PeerPort) {
    this.#port = port
  }

  /** Adds a listener. Returns a function that removes it. */
  listen(listener: Listener): () => void {
    if (this.#listeners.size === 0) this.#subscribeToPeer()
    this.#listeners.add(listener)
    return () => {
      this.#listeners.delete(listener)
      if (this.#listeners.size > 0) return
      for (const off of this.#unsubscribers.splice(0)) off()
    }
  }

  /**
   * Publishes new suspicions, declarations of death and refutations. They must be passed in, because the peer doesn't
   * emit them as events.
   */
  publishMembership(messages: readonly MembershipMessage[]): void {
    for (const { by, about, verdict, at } of messages) {
      // Skip messages that were sent before the first listener was added, such as the old suspicions that a peer
      // receives when it joins.
      if (this.#port.clock.wall() - at > this.#port.clock.now() - this.#startedAt) continue
      this.#publish('rumour', about, verdict, () => by)
    }
  }

  #subscribeToPeer(): void {
    const publish = this.#publish.bind(this)
    const port = this.#port
    const { peer } = port
    this.#startedAt = port.clock.now()
    const publishValue = (kind: ActivityKind, from: string, name: string, value: unknown): void => {
      publish(kind, from, name, () => (value === undefined ? '' : preview(value, maxPreviewLength)))
    }
    const expired = (from: string, key: string, value: unknown): void => publishValue('expired', from, key, value)
    const deleted = (from: string, key: string): void => publish('delete', from, key)
    const missed = (from: string, count: number): void =>
      publish('missed', from, count === 1 ? '1 event' : `${count} events`)
    const rejected = ({ address, reason }: { address: string; reason: string }): void => {
      publish('rejected', address, reason)
    }
    const started = (name: string): void => publish('peer', name, 'alive')
    const stopped = (name: string, reason: string): void => publish('peer', name, reason === 'left' ? 'left' : 'dead')
    const forgotten = (name: string): void => publish('peer', name, 'forgotten')
    peer.on('key:expired', expired).on('delete', deleted).on('events:missed', missed).on('peer:rejected', rejected)
    peer.on('peer:start', started).on('peer:stop', stopped).on('peer:forgotten', forgotten)
    this.#unsubscribers = [
      port.localWrites.add('**', ({ kind, name, value }) => {
        if (kind === 'delete') deleted(port.name, name)
        else publishValue(kind, port.name, name, value)
      }),
      peer.hear('**', function (data, from) {
        publishValue('say', from, this.event, data)
      }),
      peer.know('**', (from, value, key) => publishValue('set', from, key, value)),
      () => peer.off('key:expired', expired).off('delete', deleted),
      () => peer.off('events:missed', missed).off('peer:rejected', rejected),
      () => peer.off('peer:start', started).off('peer:stop', stopped).off('peer:forgotten', forgotten),
    ]
  }

  #publish(kind: ActivityKind, peer: string, name: string, text: () => string = () => ''): void {
    if (this.#listeners.size === 0) return
    const at = this.#port.clock.wall()
    const entry = new LazyActivityEntry(++this.#lastEntryId, at, kind, peer, name.slice(0, maxNameLength), text)
    for (const listener of this.#listeners) listener(entry)
  }
}

/**
 * An activity entry that only formats its `text` when it is read. In a busy cluster, most entries match no client's
 * filter and are never formatted.
 */
class LazyActivityEntry implements ActivityEntry {
  readonly id: number
  readonly at: number
  readonly kind: ActivityKind
  readonly peer: string
  readonly name: string
  #formatText: (() => string) | undefined
  #text = ''

  constructor(id: number, at: number, kind: ActivityKind, peer: string, name: string, text: () => string) {
    this.id = id
    this.at = at
    this.kind = kind
    this.peer = peer
    this.name = name
    this.#formatText = text
  }

  get text(): string {
    if (this.#formatText) this.#text = this.#formatText()
    this.#formatText = undefined
    return this.#text
  }

  toJSON(): ActivityEntry {
    const { id, at, kind, peer, name, text } = this
    return { id, at, kind, peer, name, text }
  }
}

/** Filters the activity entries for one client, and queues the latest `maxActivityEntries` of them. */
export class ActivityFilter {
  #query: ActivityQuery
  /** The entries that are waiting to be sent. There are always fewer than twice `maxActivityEntries`. */
  #pendingEntries: ActivityEntry[] = []
  #droppedCount = 0
  #unconfirmedChange: { readonly filter: ActivityQuery; readonly missed: number } | undefined

  constructor(query: ActivityQuery) {
    this.#query = query
  }

  /** Replaces the filter. Waiting entries are kept if they match the new one. */
  setFilter(filter: ActivityQuery): void {
    this.#query = filter
    this.#unconfirmedChange = { filter, missed: (this.#unconfirmedChange?.missed ?? 0) + this.#droppedCount }
    this.#droppedCount = 0
    for (const entry of this.#pendingEntries.splice(0)) this.add(entry)
  }

  /** Adds an activity entry if it matches the filter. */
  add(entry: ActivityEntry): void {
    if (!matchesActivity(this.#query, entry)) return
    // Format the entry before the application can modify its value, unless a flood is likely to displace the entry.
    if (this.#pendingEntries.push(entry) <= maxActivityEntries) void entry.text
    else if (this.#pendingEntries.length >= 2 * maxActivityEntries) this.#dropOldest()
  }

  /** Formats the waiting entries, so that they don't retain large values. Call it on every tick. */
  compact(): void {
    this.#dropOldest()
    for (const entry of this.#pendingEntries) void entry.text
  }

  /** Returns the confirmation of a filter change, if there has been one since the last call. */
  takeChange(): Pick<LiveDelta, 'filter' | 'missed'> | undefined {
    const change = this.#unconfirmedChange
    this.#unconfirmedChange = undefined
    return change?.missed === 0 ? { filter: change.filter } : change
  }

  /** Returns the next entries, and the number that were dropped before them. */
  flush(): Pick<LiveDelta, 'stream' | 'missed'> {
    this.#dropOldest()
    if (this.#pendingEntries.length === 0) return {}
    const missed = this.#droppedCount
    this.#droppedCount = 0
    return { stream: this.#pendingEntries.splice(0, maxEntriesPerTick), ...(missed > 0 && { missed }) }
  }

  #dropOldest(): void {
    this.#droppedCount += this.#pendingEntries.splice(0, this.#pendingEntries.length - maxActivityEntries).length
  }
}
