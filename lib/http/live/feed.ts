import type { IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import { WebSocketServer } from 'ws'
import { createDebug } from '../../common/debug.js'
import type { Steps } from '../../common/pure/slices.js'
import type { PeerPort } from '../../peer/port.js'
import type { MemberView } from '../member-view.js'
import type { QueueOverview } from '../../work/index.js'
import type { QueuePoller } from '../queue-poller.js'
import { HTTPError } from '../errors.js'
import type { Guard } from '../guard.js'
import type { Route } from '../routes.js'
import { LiveClient } from './client.js'
import { MetricsHistory } from './history.js'
import { liveProtocol, liveProtocolVersion, sampleIntervalMs, tickIntervalMs } from './protocol.js'
import type { LiveDelta, LiveSnapshot, QueueState, Sample, SelfInfo } from './protocol.js'
import { QueueStatus } from './queue-status.js'
import { ActivityStream } from './activity.js'
import { KeyOwners } from './key-owners.js'
import { MembershipUpdates } from './membership-updates.js'
import { LiveTables } from './tables.js'
import { valueRoute } from './value-view.js'

const log = createDebug('telepathine:http')

/**
 * Maximum number of connected clients. This bounds memory use, because each {@link LiveClient} has its own send buffer.
 */
const maxClients = 64
/** Maximum size of a message from a client, in bytes. */
const maxClientMessageBytes = 8_192
const pingIntervalMs = 15_000
/**
 * Maximum number of changed keys tracked between two feed updates. If more keys change, every client's key search
 * restarts.
 */
const maxChangedKeys = 20_000

/** The data sources of a {@link LiveFeed}. */
export interface LiveFeedDeps {
  readonly port: PeerPort
  readonly members: MemberView
  readonly queue: QueuePoller<QueueOverview>
}

/**
 * The WebSocket feed at `/live`, whose messages are defined in `protocol.ts`. On each periodic update (a tick), it
 * reads the peer's state once, then updates each client in separate event loop iterations. While there are no clients,
 * it only takes a metrics sample and collects membership messages, every two seconds.
 */
export class LiveFeed {
  readonly #deps: LiveFeedDeps
  readonly #queue: QueueStatus
  readonly #tables: LiveTables
  readonly #history: MetricsHistory
  readonly #membershipUpdates: MembershipUpdates
  readonly #activity: ActivityStream
  readonly #clients = new Set<LiveClient>()
  readonly #server = new WebSocketServer({
    noServer: true,
    maxPayload: maxClientMessageBytes,
    perMessageDeflate: false,
    handleProtocols: (protocols) => (protocols.has(liveProtocol) ? liveProtocol : false),
  })
  /** Keys changed since the last tick, by owner. Tracking stops once the total exceeds `maxChangedKeys`. */
  #changedKeys = new Map<string, Set<string>>()
  #changeCount = 0
  #unsubscribers: (() => void)[] = []
  readonly #unsubscribeHistory: () => void
  /** The metrics sample to include in the next delta. */
  #pendingSample: Sample | undefined
  /** The queue state most recently sent to clients. */
  #queueState: QueueState | null = null
  /** Cancels the next feed update (tick), or the remaining steps of the current one. */
  #cancelTick: (() => void) | undefined
  #cancelSample: () => void = () => undefined
  #lastTickAt = -Infinity
  #lastPingAt = 0
  #isClosed = false
  #guard: Guard | undefined

  constructor(deps: LiveFeedDeps) {
    this.#deps = deps
    const { port, members } = deps
    this.#queue = new QueueStatus(deps.queue, () => port.clock.wall())
    this.#membershipUpdates = new MembershipUpdates({ clock: port.clock, view: port.state.view })
    this.#tables = new LiveTables({ port, members, queue: this.#queue, membershipUpdates: this.#membershipUpdates })
    this.#history = new MetricsHistory({ port, firstSeen: (name) => members.firstSeen(name) })
    this.#activity = new ActivityStream(port)
    this.#unsubscribeHistory = port.observe(this.#history)
    this.#scheduleSample()
  }

  /** The routes for plain HTTP requests. `/live` itself responds with 426 Upgrade Required. */
  get routes(): Route[] {
    return [
      valueRoute(this.#deps.port),
      {
        method: 'GET',
        path: '/live',
        writes: false,
        open: true,
        ignores: ['query', 'headers'],
        summary: `A WebSocket (${liveProtocol}) with the live state of the cluster, as this peer sees it.`,
        responses: { 101: null },
        handler: () => {
          throw new HTTPError(426, 'ERR_OPTION', `/live requires a WebSocket (${liveProtocol})`, {
            upgrade: 'websocket',
          })
        },
      },
    ]
  }

  /** Completes a WebSocket upgrade and adds the client. Throws a 503 error if the feed is closed or full. */
  accept(request: IncomingMessage, socket: Socket, head: Buffer, guard: Guard): void {
    if (this.#isClosed || this.#clients.size >= maxClients) {
      throw new HTTPError(503, 'ERR_OVERLOAD', `at most ${maxClients} clients can use the feed`, { 'retry-after': '5' })
    }
    this.#guard = guard
    this.#server.handleUpgrade(request, socket, head, (accepted) => {
      const client = new LiveClient(accepted, {
        port: this.#deps.port,
        activity: this.#activity,
        authorize: (token) => authorizeClient(guard, request, token),
        onReady: () => {
          if (!this.#cancelTick) this.#scheduleTick()
        },
        onClose: (closed) => this.#removeClient(closed),
      })
      this.#clients.add(client)
      log('%s: %d feed clients', this.#deps.port.name, this.#clients.size)
      if (this.#clients.size === 1) this.#startObserving()
    })
  }

  /** Closes the connections to all clients. */
  close(): void {
    this.#isClosed = true
    this.#cancelSample()
    this.#unsubscribeHistory()
    for (const client of this.#clients) client.end(1001, 'the peer is stopping')
    this.#stopObserving()
    this.#membershipUpdates.clear()
  }

  #removeClient(client: LiveClient): void {
    this.#clients.delete(client)
    if (this.#clients.size === 0) this.#stopObserving()
  }

  /** Starts observing the peer. Called when the first client connects. */
  #startObserving(): void {
    const { port } = this.#deps
    const { peer } = port
    const changed = (owner: string, key: string): void => this.#recordChange(owner, key)
    peer.on('key:expired', changed).on('delete', changed)
    this.#unsubscribers = [
      port.localWrites.add('**', ({ kind, name }) => kind !== 'say' && changed(port.name, name)),
      peer.know('**', (from, _, key) => changed(from, key)),
      new KeyOwners(port).watchShared(changed),
      () => peer.off('key:expired', changed).off('delete', changed),
    ]
    this.#lastPingAt = port.clock.now()
  }

  /** Stops observing the peer. Called when the last client disconnects. */
  #stopObserving(): void {
    for (const off of this.#unsubscribers.splice(0)) off()
    this.#cancelTick?.()
    this.#cancelTick = undefined
    this.#tables.pause()
    this.#changedKeys.clear()
    this.#changeCount = 0
  }

  #recordChange(peer: string, key: string): void {
    if (this.#changeCount > maxChangedKeys) return
    let keys = this.#changedKeys.get(peer)
    if (!keys) this.#changedKeys.set(peer, (keys = new Set()))
    if (keys.has(key)) return
    keys.add(key)
    this.#changeCount++
  }

  #scheduleTick(): void {
    const { clock } = this.#deps.port
    this.#cancelTick?.()
    this.#cancelTick = clock.after(Math.max(0, this.#lastTickAt + tickIntervalMs - clock.now()), () =>
      this.#runTick(this.#tick()),
    )
  }

  /**
   * Runs the steps of a tick, one per event loop iteration. Even the first step is deferred, because running it in the
   * timer callback would put the first two steps in the same iteration.
   */
  #runTick(tick: Steps): void {
    this.#cancelTick = this.#deps.port.clock.soon(() => {
      this.#runTick(tick)
      if (tick.next().done === true && this.#clients.size > 0) this.#scheduleTick()
    })
  }

  *#tick(): Steps {
    const { port } = this.#deps
    this.#lastTickAt = port.clock.now()
    this.#queue.update()
    this.#activity.publishMembership(this.#membershipUpdates.update(port.state.membershipMessages()))
    yield
    const tables = yield* this.#tables.update()
    const { state: queue } = this.#queue
    const delta: Omit<LiveDelta, 'type' | 'at'> = {
      ...(Object.keys(tables).length > 0 && { tables }),
      ...(queue !== this.#queueState && { queue }),
      ...(this.#pendingSample && { sample: this.#pendingSample }),
    }
    this.#pendingSample = undefined
    this.#queueState = queue
    yield* this.#updateClients(delta)
    if (this.#lastTickAt - this.#lastPingAt > pingIntervalMs) {
      this.#lastPingAt = this.#lastTickAt
      for (const client of this.#clients) client.ping()
    }
  }

  *#updateClients(delta: Omit<LiveDelta, 'type' | 'at'>): Steps {
    const changes = this.#changeCount > maxChangedKeys ? undefined : this.#changedKeys
    this.#changedKeys = new Map()
    this.#changeCount = 0
    // Copy the history, because a sample taken during this tick will be sent in the next delta.
    const history = [...this.#history.samples]
    // Iterate over a copy, so that the tick finishes even if clients keep connecting.
    for (const client of Array.from(this.#clients)) {
      yield
      if (!changes) client.restartSearch()
      else yield* client.recordChanges(changes)
      yield* client.update(delta, this.#deps.port.clock.wall(), (mayWrite) => this.#createSnapshot(mayWrite, history))
    }
  }

  #createSnapshot(mayWrite: boolean, history: readonly Sample[]): LiveSnapshot {
    const { port } = this.#deps
    return {
      type: 'snapshot',
      version: liveProtocolVersion,
      at: port.clock.wall(),
      self: this.#getSelfInfo(mayWrite),
      tables: this.#tables.all,
      queue: this.#queueState,
      history,
    }
  }

  #getSelfInfo(mayWrite: boolean): SelfInfo {
    const { port } = this.#deps
    const { cluster, phiThreshold, heartbeatIntervalMs } = port.state.view.config
    return {
      name: port.name,
      cluster,
      incarnation: port.state.getPeerDetails(port.name)?.incarnation ?? 0,
      writes: this.#guard?.hasToken ? 'token' : mayWrite ? 'open' : 'never',
      mayWrite,
      phiThreshold,
      heartbeatIntervalMs,
    }
  }

  #scheduleSample(): void {
    const { port } = this.#deps
    this.#cancelSample = port.clock.after(sampleIntervalMs, () => {
      this.#pendingSample = this.#history.sample()
      // Collect membership messages even without clients, because the peer that reported a suspicion might be gone,
      // along with its log, by the time a client connects.
      if (this.#clients.size === 0) this.#membershipUpdates.update(port.state.membershipMessages())
      this.#scheduleSample()
    })
  }
}

/**
 * Returns whether a client has write access. Throws if the client doesn't have read access, or if `token` differs from
 * the peer's configured token.
 */
function authorizeClient(guard: Guard, request: IncomingMessage, token: string | undefined): boolean {
  guard.checkAccess(request, { writes: token !== undefined && guard.hasToken }, token)
  return guard.mayWrite(request, token)
}
