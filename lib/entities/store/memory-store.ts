import { every } from '../../common/async/timers.js'
import { deferred, sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import type { Caller } from '../../work/client/caller.js'
import type { Loss } from '../../peer/shutdown/losses.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { noQueueStoreId, type Placement, shardCount, shardOf } from '../placement.js'
import { RequestKind, type TransferredState, type EntityRequest, getServiceNames } from '../wire.js'
import { MemoryOwnership, type MemoryUsage } from './memory-ownership.js'
import type { StateImporter } from './state-importer.js'
import type { EntityStore, StoreEvents } from './store.js'
import { Semaphore } from '../../common/async/semaphore.js'

const requestTimeoutMs = 5_000
/** How long a new host waits before it creates any shard, so that hosts that start together can discover each other. */
const discoveryDelayMs = 100
/**
 * The number of timer ticks, `iterationIntervalMs` apart, that a new host also waits for before it creates a shard,
 * unless it knows no live peers. Elapsed time alone isn't enough, because a host can't discover others while its event
 * loop is blocked.
 */
const discoveryIterations = 4
const iterationIntervalMs = 4
/**
 * How long the last host waits for a new host to appear before it drops its state. A new peer might not advertise the
 * entity type until its `joined()` has resolved.
 */
const newHostTimeoutMs = 500
/** A shard's state is sent in parts of about this size. */
const maxPartBytes = 256 << 10
/**
 * The maximum size of the state in transit to one peer, in bytes. It equals the maximum send window for large call
 * inputs, so any additional bytes would only be queued.
 */
const maxSendingBytes = 1 << 20

export interface MemoryEntityStoreDeps {
  readonly router: MessageRouter
  readonly clock: Clock
  readonly caller: Caller
  readonly type: string
  readonly placement: Placement
  readonly maxBytes: number
  readonly maxPayloadBytes: number
  readonly events: StoreEvents
  /** Makes the shutdown that is in progress reject. */
  readonly addLoss: (loss: Loss) => void
}

/** The most recent transfer of a shard to this host. */
interface IncomingTransfer {
  /** The sender's name and ownership token. */
  readonly id: string
  /** The states received so far, or undefined once the transfer is complete. */
  states: TransferredState[] | undefined
}

/**
 * Keeps shard ownership and entity state in memory when there is no queue. When a shard moves, its owner sends the
 * state to the next host.
 *
 * A host creates an empty shard only if every other host confirms that it doesn't have the shard, knows the same set of
 * hosts, and assigns the shard to the asking host. Those hosts then reject transfers of that shard, so the shard can't
 * move unnoticed from a host that hasn't responded yet to one that already has.
 */
export class MemoryEntityStore implements EntityStore {
  readonly #deps: MemoryEntityStoreDeps
  readonly #service: string
  readonly #usage: MemoryUsage
  /** This host's shards, including those that are being handed off. */
  readonly #shards = new Map<number, MemoryOwnership>()
  readonly #incomingTransfers = new Map<number, IncomingTransfer>()
  /**
   * Limits the bytes of state in transit to each peer. Without a limit, many concurrent transfers would slow each other
   * down until they all timed out, and the same would happen on every retry.
   */
  readonly #sendLimitsByPeer = new Map<string, Semaphore>()
  readonly #discoveryEndsAt: number
  readonly #discoveryDone = deferred()
  /** Set once this peer has a queue. The store then only hands off the shards that it has. */
  #importer: StateImporter | undefined
  #isMovingToQueue = false
  #discoveryTicks = 0
  #lastToken = 0
  #isEnded = false

  constructor(deps: MemoryEntityStoreDeps) {
    this.#deps = deps
    this.#service = getServiceNames(deps.type).calls
    this.#discoveryEndsAt = deps.clock.now() + discoveryDelayMs
    this.#usage = { bytes: 0, maxBytes: deps.maxBytes }
  }

  get isEmpty(): boolean {
    return this.#shards.size === 0
  }

  /** Makes the states of released shards move into this peer's queue, unless the other hosts use a different one. */
  handOffTo(importer: StateImporter): void {
    this.#importer = importer
  }

  /** Makes the states wait for another host's queue, even while that queue has no host. */
  waitForQueue(): void {
    this.#isMovingToQueue = true
  }

  start(): void {
    this.#deps.events.onReady(noQueueStoreId, '')
    const cancel = every(this.#deps.clock, iterationIntervalMs, () => {
      if (++this.#discoveryTicks < discoveryIterations) return
      cancel()
      this.#discoveryDone.resolve()
    })
  }

  async claim(shard: number): Promise<string | undefined> {
    const { port, registry } = this.#deps.router
    // Don't claim a shard before joining the cluster and discovering the other hosts, or this peer would assume that it
    // is the only host.
    if (!port.hasJoined || this.#deps.clock.now() < this.#discoveryEndsAt) return undefined
    if (this.#discoveryTicks < discoveryIterations && port.peer.livePeers().length > 0)
      await this.#discoveryDone.promise
    const view = this.#deps.placement.serversHash
    const others = registry.endpoints(this.#service).filter(({ peer }) => peer !== port.name)
    const responses = await Promise.all(
      others.map(({ peer }) => this.#request(peer, [RequestKind.isFree, shard, view])),
    )
    const rejectingHost = others[responses.indexOf(false)]
    if (rejectingHost === undefined && !this.#shards.has(shard) && this.#isAssigned(shard)) this.#createShard(shard, [])
    return rejectingHost?.peer
  }

  async listKeepOpenShards(): Promise<number[]> {
    const hasKept = ({ states }: MemoryOwnership): boolean => {
      for (const { isKept } of states.values()) if (isKept) return true
      return false
    }
    return [...this.#shards].filter(([, ownership]) => hasKept(ownership)).map(([shard]) => shard)
  }

  /** Lists the keys in this host's memory, in the order of `compareKeys`. */
  async keys(after: string, limit: number): Promise<string[]> {
    const first = after === '' ? 0 : shardOf(after)
    let keys: string[] = []
    for (let shard = first; shard < shardCount && keys.length < limit; shard++) {
      const own = [...(this.#shards.get(shard)?.states.keys() ?? [])]
      keys = keys.concat(own.filter((key) => shard > first || key > after).sort())
    }
    return keys.slice(0, limit)
  }

  async end(): Promise<void> {
    this.#isEnded = true
    this.#discoveryDone.resolve()
    const { router, type, placement, addLoss } = this.#deps
    const hasQueue = this.#importer !== undefined || this.#isMovingToQueue || placement.store !== noQueueStoreId
    const hasSuccessor =
      hasQueue || placement.hasOtherHost(router.port.name) || this.#findUnresponsiveHost() !== undefined
    let unsent = 0
    for (const ownership of this.#shards.values()) {
      if (ownership.isEnded || hasSuccessor) unsent += ownership.states.size
      ownership.isEnded = true
    }
    this.#shards.clear()
    if (unsent === 0) return
    const cause = `${router.port.name} stopped before handing off ${unsent} states of ${type}`
    const alternative = hasQueue ? 'check the hosts with a queue' : 'use a queue'
    const remedy = `pass a higher grace or timeoutMS to stop(), or ${alternative}`
    if (hasSuccessor) addLoss({ code: 'ERR_TIMEOUT', cause, remedy })
    router.port.reporter.report({
      code: 'ERR_TIMEOUT',
      subject: type,
      cause,
      remedy,
      lossKind: 'states',
      count: unsent,
    })
  }

  /**
   * Handles {@link RequestKind.isFree}. Returns whether this host agrees that `requester` can take the shard without
   * waiting for any states from this host.
   */
  isFree(shard: number, requester: string, view: number): boolean {
    const { placement } = this.#deps
    // States that have moved into this peer's queue are out of reach for a requester that has none.
    if (this.#importer !== undefined && placement.store === noQueueStoreId) return false
    return !this.#shards.has(shard) && view === placement.serversHash && placement.getAssignedHost(shard) === requester
  }

  /**
   * Handles {@link RequestKind.transfer}: receives part of a shard's state, and returns whether it was accepted.
   * Repeating a completed transfer succeeds, because the sender retries if the response was lost.
   */
  receiveTransfer(shard: number, id: string, at: number, total: number, states: readonly TransferredState[]): boolean {
    let transfer = this.#incomingTransfers.get(shard)
    if (transfer?.id === id && transfer.states === undefined) return true
    const own = this.#shards.get(shard)
    if (!this.#isAssigned(shard) || own?.isEnded === true) return false
    if (at === 0) this.#incomingTransfers.set(shard, (transfer = { id, states: [] }))
    if (transfer?.id !== id || transfer.states?.length !== at) return false
    const all = transfer.states
    for (const state of states) all.push(state)
    if (all.length < total) return true
    transfer.states = undefined
    if (own === undefined) this.#createShard(shard, all)
    else for (const key of addMissingStates(own, all)) this.#deps.events.onStateMerged(shard, key)
    return true
  }

  /** Returns a host that was declared dead but may still be running, as in a partition. */
  #findUnresponsiveHost(): string | undefined {
    const { port, registry } = this.#deps.router
    const { hosts } = getServiceNames(this.#deps.type)
    return port.state.view.unresponsivePeers.find((peer) => registry.getPeerEndpoints(peer).has(hosts))
  }

  #isAssigned(shard: number): boolean {
    const { placement, router } = this.#deps
    return !this.#isEnded && this.#importer === undefined && placement.getAssignedHost(shard) === router.port.name
  }

  #createShard(shard: number, states: readonly TransferredState[]): void {
    this.#lastToken = Math.max(this.#lastToken + 1, Math.floor(this.#deps.clock.wall()))
    const ownership: MemoryOwnership = new MemoryOwnership(this.#lastToken, this.#usage, () =>
      this.#handOffShard(shard, ownership),
    )
    addMissingStates(ownership, states)
    this.#shards.set(shard, ownership)
    this.#deps.events.onShardAcquired(shard, ownership)
  }

  /**
   * Sends a shard's state to whichever host the shard is currently assigned to. If there is no host, the shard stays
   * here until there is one, or until this host stops and the state is lost.
   */
  async #handOffShard(shard: number, ownership: MemoryOwnership): Promise<void> {
    const { placement, router, clock } = this.#deps
    const { name } = router.port
    ownership.isEnded = true
    const states = [...ownership.states].map(([key, each]): TransferredState => [
      key,
      each.version,
      each.isKept,
      each.bytes,
    ])
    for (const startedAt = clock.now(); states.length > 0 && !this.#isEnded;) {
      const to = placement.getAssignedHost(shard)
      const isQueueInUse = placement.store !== noQueueStoreId
      if (this.#importer !== undefined && (to === name || !isQueueInUse)) {
        if (await this.#importer.import(shard, states)) break
      } else if (to === name) {
        ownership.clear()
        return this.#createShard(shard, states)
      } else if (to !== undefined) {
        if (await this.#transfer(to, shard, ownership.token, states)) break
      } else if (!this.#isMovingToQueue && !placement.has(name) && clock.now() - startedAt >= newHostTimeoutMs) {
        this.#reportDroppedStates(states.length)
        break
      }
      await sleep(clock, getRetryDelayMs(clock.now() - startedAt))
    }
    ownership.clear()
    this.#shards.delete(shard)
  }

  #reportDroppedStates(count: number): void {
    const { router, type, addLoss } = this.#deps
    const host = this.#findUnresponsiveHost()
    const why = host === undefined ? 'no other peer hosts that type' : `the host ${host} is not responding`
    const cause = `${router.port.name} is dropping its states of ${type}, because ${why}`
    const remedy = 'keep another host running and reachable, or use a queue'
    if (host !== undefined) addLoss({ code: 'ERR_PEER_LOST', cause, remedy })
    router.port.reporter.report({ code: 'ERR_NO_WORKER', subject: type, cause, remedy, lossKind: 'states', count })
  }

  #transfer(to: string, shard: number, token: number, states: readonly TransferredState[]): Promise<boolean> {
    const maxBytes = Math.min(maxPartBytes, this.#deps.maxPayloadBytes / 2)
    const sizes = states.map(([key, , , bytes]) => Buffer.byteLength(key) + bytes.length + 16)
    const parts: [at: number, end: number][] = []
    let largest = 0
    for (let at = 0, end = 1; at < states.length; at = end++) {
      let bytes = sizes[at]!
      for (; end < states.length && bytes + sizes[end]! <= maxBytes; end++) bytes += sizes[end]!
      parts.push([at, end])
      largest = Math.max(largest, bytes)
    }
    const limit = this.#sendLimitsByPeer.get(to) ?? new Semaphore({ maxWeight: maxSendingBytes })
    this.#sendLimitsByPeer.set(to, limit)
    const sent = limit.run(async () => {
      if (this.#isEnded || this.#deps.placement.getAssignedHost(shard) !== to) return false
      for (const [at, end] of parts) {
        if (!(await this.#request(to, [RequestKind.transfer, shard, token, at, states.length, states.slice(at, end)])))
          return false
      }
      return true
    }, largest)
    return sent.finally(() => {
      if (this.#sendLimitsByPeer.get(to)?.isIdle === true) this.#sendLimitsByPeer.delete(to)
    })
  }

  #request(target: string, request: EntityRequest): Promise<boolean> {
    return this.#deps.caller
      .request<boolean>(this.#service, request, { target, timeout: requestTimeoutMs })
      .catch(() => false)
  }
}

/**
 * Adds the transferred states for keys that have none, and returns those keys. If both hosts have state for a key, as
 * can happen after a network partition, the receiver's state wins.
 */
function addMissingStates(ownership: MemoryOwnership, states: readonly TransferredState[]): string[] {
  const missing = states.filter(([key]) => !ownership.states.has(key))
  for (const [key, version, isKept, bytes] of missing) {
    ownership.set(key, { version, isKept, bytes: new Uint8Array(bytes) })
  }
  return missing.map(([key]) => key)
}
