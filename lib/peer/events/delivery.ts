import type { RejectionCode } from '../../common/pure/rejection-code.js'
import { type BackpressureMessage, channels } from '../../diagnostics.js'
import type { Clock } from '../../common/time/clock.js'
import type { Reporter } from '../../common/warnings.js'
import type { Notice } from '../../gossip/effects.js'
import type { Gossip } from '../../gossip/gossip.js'
import { parseAddress } from '../../net/address/address.js'
import { Beliefs } from '../beliefs.js'
import type { Announcer } from './emitter.js'
import { type EncodedItem, toEncodedItem } from './encoded-item.js'
import type { PeerLifecycle } from '../lifecycle.js'
import { userKey } from '../names.js'
import { type ClusterState, undecodable } from '../state.js'
import { stampBytes, type HybridLogicalClock } from '../hybrid-logical-clock.js'
import { Topics, type Subscription } from './topics.js'

/** A user-supplied handler. Its arguments depend on the method that registered it. */
type Handler = (...values: never[]) => unknown

/** The dependencies of {@link Delivery}. */
export interface DeliveryDeps {
  readonly announcer: Announcer
  readonly reporter: Reporter
  readonly gossip: Gossip
  readonly clock: Clock
  readonly state: ClusterState
  readonly stamps: HybridLogicalClock
  /** Used to check whether a handler has stopped the peer, in which case the rest of the batch isn't delivered. */
  readonly lifecycle: PeerLifecycle
  /**
   * Returns the timestamp of the latest deletion of a key shared through `believe`, or 0 if no deletion is remembered.
   */
  getDeletionTimestamp(key: string): number
  /** Called when a local key has changed. */
  onLocalWrite(): void
  rejected(from: string, reason: string, code: RejectionCode): void
}

/** Delivers updates from other peers to the user's handlers, event listeners and diagnostics channels. */
export class Delivery {
  /** Handlers registered with `hear`, called with `(data, fromPeer, event)`. */
  readonly hearHandlers = new Topics<Handler>()
  /** Handlers registered with `know`, called with `(peer, value, key, expiresAt)`. */
  readonly knowHandlers = new Topics<Handler>()
  /** The open `listen()` streams. */
  readonly eventStreams = new Topics<(item: EncodedItem) => void>()
  /** The open `watch()` streams. */
  readonly keyStreams = new Topics<(item: EncodedItem) => void>()
  readonly beliefs: Beliefs
  readonly #deps: DeliveryDeps
  /**
   * Expirations of local keys that couldn't be delivered because the peer was shutting down. They are delivered first
   * after a restart.
   */
  readonly #postponedExpirations: Notice[] = []

  constructor(deps: DeliveryDeps) {
    this.#deps = deps
    const { gossip, clock, state } = deps
    this.beliefs = new Beliefs({
      reporter: deps.reporter,
      gossip,
      clock,
      isRunning: () => deps.lifecycle.isRunning,
      delayJoined: () => deps.lifecycle.delayJoined(),
      getDeletionTimestamp: (key) => deps.getDeletionTimestamp(key),
      onLocalWrite: () => deps.onLocalWrite(),
      onAdopted: (handlers, peer, key, value, deadline) => {
        const decoded = state.decode(peer, value, stampBytes)
        if (decoded === undecodable) return
        this.#callHandlers(handlers, key, [peer, decoded, key, state.toUnixTime(deadline)])
      },
      onError: (error) => deps.announcer.report(error),
    })
  }

  /**
   * Delivers a batch of the gossip protocol's internal events (notices) to the user's handlers. During shutdown, no
   * handlers are called, but entries that were skipped for exceeding a size limit are still reported.
   */
  notices(batch: readonly Notice[]): void {
    const { lifecycle, gossip, stamps } = this.#deps
    const all =
      this.#postponedExpirations.length > 0 && lifecycle.isRunning
        ? [...this.#postponedExpirations.splice(0), ...batch]
        : batch
    /**
     * Whether key updates can be skipped because they have no listeners. Recomputed after each delivery, because a
     * handler can add a listener or stop the peer.
     */
    let ignoresKeys: boolean | undefined
    for (const notice of all) {
      if (notice.kind === 'set' && (ignoresKeys ??= lifecycle.isRunning && this.#hasNoKeyHandler())) {
        if (userKey(notice.key) !== undefined) stamps.observe(notice.value)
        continue
      }
      ignoresKeys = undefined
      if (lifecycle.isRunning) this.#deliver(notice)
      else if (notice.kind === 'expired' && notice.peer === gossip.view.name) this.#postponedExpirations.push(notice)
      else if (notice.kind === 'incomplete') this.#reportOversizedEntries(notice)
      else if (notice.kind === 'event') gossip.unheard(notice.peer, notice.sequence ?? Infinity)
    }
  }

  #hasNoKeyHandler(): boolean {
    const { announcer } = this.#deps
    const hasNoSubscriber = this.knowHandlers.isEmpty && this.keyStreams.isEmpty && this.beliefs.isEmpty
    return hasNoSubscriber && !announcer.isHeard('set') && !announcer.isWanted('set')
  }

  /** Notifies streams, `know` handlers and `set` listeners that another peer has set a key. */
  emitSet(peer: string, key: string, encoded: Uint8Array, deadline: number | undefined, start = 0): void {
    const { announcer, state } = this.#deps
    const expiresAt = state.toUnixTime(deadline)
    let item: EncodedItem | undefined
    for (const { handler } of this.keyStreams.find(key))
      handler((item ??= toEncodedItem(peer, key, encoded.subarray(start), expiresAt)))
    const knowHandlers = this.knowHandlers.find(key)
    if (knowHandlers.length === 0 && !announcer.isHeard('set') && !announcer.isWanted('set', key)) return
    const value = state.decode(peer, encoded, start)
    if (value === undecodable) return
    this.#callHandlers(knowHandlers, key, [peer, value, key, expiresAt])
    announcer.announce('set', peer, key, value, expiresAt)
    announcer.announceIn('set', key, peer, value, expiresAt)
  }

  /**
   * Publishes a change in backpressure to the diagnostics channel. While there is backpressure, `set` and `say` return
   * false.
   */
  publishBackpressure(state: BackpressureMessage['state']): void {
    if (channel.backpressure.hasSubscribers) channel.backpressure.publish({ self: this.#deps.gossip.view.name, state })
  }

  #deliver(notice: Notice): void {
    const { kind } = notice
    const key = 'key' in notice ? userKey(notice.key) : ''
    if (key === undefined) return
    const { announcer, gossip } = this.#deps
    const self = gossip.view.name
    switch (kind) {
      case 'set':
        return this.#deliverSet(notice.peer, key, notice.value, notice.deadline)
      case 'event':
        return this.#deliverEvent(notice.peer, notice.event, notice.value)
      case 'delete':
        return void announcer.announce('delete', notice.peer, key)
      case 'expired':
        return this.#deliverExpired(notice.peer, key, notice.value, notice.deadline)
      case 'missed':
        return void announcer.announceIn('events', 'missed', notice.peer, notice.count)
      case 'peer:new':
        return this.#deliverNewPeer(notice.peer, notice.incarnation, notice.metadata)
      case 'peer:start':
        if (channel.start.hasSubscribers) channel.start.publish({ self, peer: notice.peer })
        return void announcer.announceIn('peer', 'start', notice.peer)
      case 'peer:stop':
        if (channel.stop.hasSubscribers) channel.stop.publish({ self, peer: notice.peer, reason: notice.reason })
        return void announcer.announceIn('peer', 'stop', notice.peer, notice.reason)
      case 'peer:forgotten':
        if (channel.forgotten.hasSubscribers) channel.forgotten.publish({ self, peer: notice.peer })
        return void announcer.announceIn('peer', 'forgotten', notice.peer)
      case 'suspected':
        if (channel.suspect.hasSubscribers) channel.suspect.publish({ self, peer: notice.peer, by: notice.by })
        return
      case 'trusted':
        if (channel.trust.hasSubscribers) channel.trust.publish({ self, peer: notice.peer })
        return
      case 'rejected':
        return this.#deps.rejected(notice.from, notice.reason, notice.code)
      case 'drain':
        this.publishBackpressure('drained')
        this.beliefs.retryPostponed()
        return void announcer.announce('drain')
      case 'synced':
        return this.#deps.lifecycle.markJoined()
      case 'joined':
      case 'founded':
        return
      case 'incomplete':
        return this.#reportOversizedEntries(notice)
      case 'omitted':
        return this.beliefs.onOversizedValue(key, notice.head)
      case 'reunited':
        return this.beliefs.onPeerReturned(notice.peer, notice.apartMs)
      default:
        return kind satisfies never
    }
  }

  #reportOversizedEntries({ owner, by, cause, limit }: Extract<Notice, { kind: 'incomplete' }>): void {
    const bytes = cause === 'maxValueBytes' ? limit - stampBytes : limit
    const why = cause === 'source' ? 'that of the peer that passed them on' : `its ${cause} is ${bytes}`
    const reason = `${by} leaves out entries of ${owner} that are over the limit: ${why}`
    this.#deps.rejected(by === this.#deps.gossip.view.name ? owner : by, reason, 'size:entries')
    const remedy = 'give all peers the same limits'
    this.#deps.reporter.report({ code: 'ERR_TOO_LARGE', subject: reason, cause: reason, remedy })
  }

  #deliverSet(peer: string, key: string, value: Uint8Array, deadline: number | undefined): void {
    this.#deps.stamps.observe(value)
    this.beliefs.onRemoteSet(peer, key, value, deadline)
    this.emitSet(peer, key, value, deadline, stampBytes)
  }

  #deliverEvent(peer: string, event: string, value: Uint8Array): void {
    const { announcer, state } = this.#deps
    let item: EncodedItem | undefined
    for (const { handler } of this.eventStreams.find(event)) handler((item ??= toEncodedItem(peer, event, value)))
    const handlers = this.hearHandlers.find(event)
    if (handlers.length === 0 && !announcer.isWanted('say')) return
    const data = state.decode(peer, value, 0)
    if (data === undecodable) return
    this.#callHandlers(handlers, event, [data, peer, event])
    announcer.announceIn('say', event, data, peer)
  }

  #deliverExpired(peer: string, key: string, value: Uint8Array, deadline: number): void {
    const { announcer, state } = this.#deps
    if (!announcer.isWanted('key')) return
    const decoded = state.decode(peer, value, stampBytes)
    if (decoded !== undecodable) announcer.announceIn('key', 'expired', peer, key, decoded, state.toUnixTime(deadline))
  }

  #deliverNewPeer(name: string, incarnation: number, encoded: Uint8Array): void {
    const { announcer, gossip, state } = this.#deps
    if (channel.new.hasSubscribers) channel.new.publish({ self: gossip.view.name, peer: name })
    const { host: address, port } = parseAddress(name)
    const metadata = encoded.length === 0 ? undefined : state.decode(name, encoded, 0)
    if (metadata === undecodable) return
    announcer.announceIn('peer', 'new', { name, address, port, incarnation, metadata })
  }

  #callHandlers(subscriptions: readonly Subscription<Handler>[], name: string, values: readonly unknown[]): void {
    for (const { active, handler } of subscriptions) if (active) this.#deps.announcer.call(handler, name, values)
  }
}

/** Diagnostics channels. See `diagnostics.ts`. */
const channel = {
  new: channels['telepathine:peer:new'],
  start: channels['telepathine:peer:start'],
  stop: channels['telepathine:peer:stop'],
  suspect: channels['telepathine:peer:suspect'],
  trust: channels['telepathine:peer:trust'],
  forgotten: channels['telepathine:peer:forgotten'],
  backpressure: channels['telepathine:backpressure'],
}
