import { isIP } from 'node:net'
import { outsideRequest } from '../common/async/context.js'
import { errorMessage, toError } from '../common/thrown.js'
import { createDebug } from '../common/debug.js'
import { describeValue, invalidArgument } from '../common/arguments.js'
import { StallDetector } from '../common/time/stall-detector.js'
import { TelepathineError } from '../common/errors.js'
import { parseAddress } from '../net/address/address.js'
import { type PeerPort, getPeerPort } from '../peer/port.js'
import { pollWhile } from '../peer/shutdown/routine.js'
import type { Telepathine } from '../telepathine.js'
import { type Call, Dispatcher, type Missing } from '../work/index.js'
import { decodeEvent } from './event.js'
import { EventQueue } from './event-queue.js'
import { Peer, type PeerDeps } from './peer.js'
import type { NodeOutcome } from './job.js'
import { JoinGate } from './join-gate.js'
import { snapshot } from './snapshot.js'
import type { UndeliveredError } from './types.js'
import { isUid } from './uid.js'
import { getDispatcherInternals } from '../work/dispatcher.js'

const log = createDebug('telepathine:servent')

/** Every servent serves a service named `serviceName`, and publishes its ID in the per-peer key `idKey`. */
const serviceName = 'servent'
const idKey = 'servent:id'
/** The concurrency limit for the servent's service. It is effectively unlimited, so that only the byte limits apply. */
const concurrency = 65_536
/** How long an event waits for its sender to be discovered, since it can arrive before any gossip about the sender. */
const discoveryTimeoutMs = 5_000

/** Handles the events and incoming calls of a {@link ServentMesh}. */
export interface MeshHandlers {
  readonly id: string
  readonly peerDeps: PeerDeps
  onPeerDiscovered(peer: Peer): void
  onPeerGone(peer: Peer): void
  /** Called when a peer has emitted an event. */
  onEvent(peer: Peer, onEvent: string, args: readonly unknown[]): void
  /** Runs a worker's function on this node, and resolves to the result of {@link Worker.perform}. */
  runWorker(name: unknown, params: unknown): Promise<readonly unknown[]>
  /** Handles a method invocation, and resolves to the response. */
  onInvocation(peer: Peer | undefined, request: readonly unknown[]): Promise<unknown>
  /** Called when events sent to a peer might have been lost. */
  onEventsLost(peer: Peer, error: UndeliveredError): void
  /** Called when the underlying peer is stopping or has stopped. Resolves when the servent has closed. */
  onStop(): Promise<void> | undefined
}

/**
 * Connects a servent to the other servents, from `listen` until `close`.
 *
 * A servent is a cluster peer that offers the `servent` service and publishes its ID as a key. Other servents consider
 * it discovered only once they have seen both the service and the key. The service can become known slightly later, so
 * if they relied on the key alone, a job started from a `peer` listener would miss the new node.
 */
export class ServentMesh {
  readonly telepathine: Telepathine
  readonly joinGate: JoinGate
  readonly stalls: StallDetector
  readonly #port: PeerPort
  readonly #handlers: MeshHandlers
  readonly #dispatcher: Dispatcher
  /** The other servents, keyed by peer name. */
  readonly #peers = new Map<string, Peer>()
  /** The outgoing event queue for each peer. A dropped peer's queue is kept until it is empty. */
  readonly #eventQueues = new Map<Peer, EventQueue>()
  /** The servent IDs of peers that the user has removed with `removePeer()`, keyed by peer name. */
  readonly #removedPeerIds = new Map<string, string>()
  /**
   * Callbacks that are waiting for a peer to be discovered, keyed by its name. Bounded by the number of concurrent
   * calls.
   */
  readonly #discoveryWaiters = new Map<string, Set<(peer: Peer) => void>>()
  readonly #cleanups: (() => void)[] = []
  /** The number of workers and methods that are running on this node. */
  #runningCallCount = 0
  #stopped: Promise<void> | undefined
  #isStopped = false

  constructor(telepathine: Telepathine, handlers: MeshHandlers) {
    this.telepathine = telepathine
    this.#handlers = handlers
    this.#dispatcher = new Dispatcher(telepathine, { maxPending: 1_000_000 })
    this.#port = getPeerPort(telepathine)
    getDispatcherInternals(this.#dispatcher).lifecycle.detach()
    this.#cleanups.push(
      this.#port.shutdown.add({
        hasWorkOutsideHandlers: () => this.#runningCallCount > 0,
        isBusy: () => getDispatcherInternals(this.#dispatcher).caller.limit.pending > 0,
        abortWork: () => this.#abortRunningCalls(),
        flush: (limitMs) => {
          const ms = this.#port.shutdown.isStoppingLayers ? limitMs : undefined
          const pending = [...this.#eventQueues.values()].flatMap((queue) => queue.flushed(ms) ?? [])
          return pending.length === 0 ? undefined : Promise.all(pending)
        },
        close: () => handlers.onStop(),
      }),
    )
    this.stalls = new StallDetector(this.#port.coalescer)
    this.joinGate = new JoinGate(this.#port, () => this.#isDiscovering())
  }

  /** The other servents. */
  get peers(): readonly Peer[] {
    return [...this.#peers.values()]
  }

  get isStopped(): boolean {
    return this.#isStopped
  }

  /** Starts the peer and discovers the others, including those reached through `seeds`. Rejects if it can't bind. */
  async start(seeds: ReadonlySet<string>): Promise<void> {
    const { telepathine } = this
    if (this.#isStopped) return
    this.#dispatcher.serve(serviceName, (message, call) => this.#handleCall(message, call), { concurrency, queue: 0 })
    for (const seed of seeds) telepathine.addPeer(seed)
    await telepathine.start().ready()
    if (this.#isStopped) return
    this.#cleanups.push(
      this.#port.observe({
        started: () => this.stalls.start(),
        stopping: () => this.stalls.stop(),
      }),
    )
    this.joinGate.start([...seeds].filter((seed) => this.#isPendingSeed(seed)))
    this.#listen('peer:start', (name: string) => {
      this.joinGate.markSeedsResponded()
      this.#refreshPeer(name)
    })
    this.#listen('peer:stop', (name: string) => this.#refreshPeer(name))
    this.#listen('peer:forgotten', (name: string) => this.#removedPeerIds.delete(name))
    this.#listen('delete', (name: string, key: string) => key === idKey && this.#refreshPeer(name))
    this.#listen('stop', () => void this.#handlers.onStop())
    this.#cleanups.push(telepathine.know(idKey, (name) => this.#refreshPeer(name)))
    telepathine.set(idKey, this.#handlers.id)
    for (const name of telepathine.livePeers()) this.#refreshPeer(name)
  }

  /** Adds a seed address. Returns false if the address is already known, or is this servent's own. */
  join(address: string): boolean {
    if (address === this.telepathine.name) return false
    const isBack = this.#removedPeerIds.delete(address)
    this.#refreshPeer(address)
    const isNew = this.telepathine.addPeer(address)
    if (this.#port.isRunning && this.#isPendingSeed(address)) this.joinGate.start([address])
    return isNew || isBack
  }

  /**
   * Ignores a peer until it publishes a different servent ID, is forgotten, or has its address passed to `join` again.
   */
  remove(peer: Peer): void {
    if (this.#peers.get(peer.name) !== peer) return
    this.#removedPeerIds.set(peer.name, peer.id)
    this.#refreshPeer(peer.name)
  }

  /**
   * Runs a worker on all nodes. See {@link RunOnAllNodes}.
   *
   * @param expected the peers that were known when the job was started. Any that have since left are reported as
   *   missing.
   */
  async runOnAllNodes(
    name: string,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: NodeOutcome) => void,
    expected = this.peers,
  ): Promise<readonly Missing[]> {
    const own = this.telepathine.name
    const serving = new Set(this.#dispatcher.workers(serviceName).map(({ peer }) => peer))
    const gone = expected.filter((peer) => !serving.has(peer.name) || this.#peers.get(peer.name)?.id !== peer.id)
    const responses = this.#dispatcher.gather<readonly unknown[]>(serviceName, ['work', name, params], {
      ttl: ttlMs,
      allowEmpty: true,
      select: (candidates) => candidates.filter(({ peer }) => peer === own || this.#peers.has(peer)),
    })
    for await (const outcome of responses) onOutcome(outcome)
    const { missing } = await responses.result()
    return [...missing, ...gone.map((peer) => ({ peer: peer.name, reason: 'ERR_PEER_LOST' }))]
  }

  /** Sends an event, encoded by {@link encodeEvent}. Returns false if the peer is gone or its queue is full. */
  emit(peer: Peer, event: Uint8Array): boolean {
    if (this.#peers.get(peer.name) !== peer) return false
    let queue = this.#eventQueues.get(peer)
    if (queue === undefined) this.#eventQueues.set(peer, (queue = this.#createQueue(peer)))
    return queue.add(event)
  }

  /** Invokes a method on a peer. */
  async invoke(peer: Peer, id: string, method: string, params: readonly unknown[]): Promise<unknown> {
    const recovery = this.stalls.recovery()
    const sent = recovery === undefined ? params : snapshot(params)
    if (recovery !== undefined) await recovery
    if (this.#peers.get(peer.name) !== peer) {
      throw new TelepathineError('ERR_PEER_LOST', `${peer.name} (${peer.id}) is gone`)
    }
    return this.#dispatcher.request(serviceName, ['invoke', id, method, sent], { target: peer.name })
  }

  /**
   * Waits until this peer has recovered from a stall, and then for one more event loop iteration, so that the jobs
   * delayed by the stall have been sent. Returns undefined if this peer isn't recovering from a stall.
   */
  waitForStallRecovery(): Promise<void> | undefined {
    return this.stalls.recovery()?.then(() => new Promise((resolve) => this.#port.clock.soon(resolve)))
  }

  /** Flushes pending events and disconnects from the other servents. The underlying peer keeps running. */
  stop(): Promise<void> {
    return (this.#stopped ??= this.#stop())
  }

  async #stop(): Promise<void> {
    const { clock, shutdown } = this.#port
    const { limit } = getDispatcherInternals(this.#dispatcher).caller
    const isAwaited = (): boolean => shutdown.isInGracePeriod && this.#runningCallCount + limit.pending > 0
    if (isAwaited()) await pollWhile(clock, isAwaited)
    this.#isStopped = true
    this.joinGate.stop()
    await Promise.all([...this.#eventQueues.values()].map((queue) => queue.close()))
    for (const off of this.#cleanups) off()
    this.stalls.stop()
    for (const peer of this.peers) this.#dropPeer(peer)
    try {
      this.telepathine.delete(idKey)
    } catch (error) {
      log('%s', error)
    }
    await this.#dispatcher.stop({ grace: 0 })
  }

  /** Adds, replaces or drops the entry for a peer, based on the cluster's current state. */
  #refreshPeer(name: string): void {
    const published = this.#isServing(name) ? this.telepathine.getRemote(name, idKey) : undefined
    if (isUid(published) && this.#removedPeerIds.get(name) !== published) this.#removedPeerIds.delete(name)
    const id = isUid(published) && !this.#removedPeerIds.has(name) ? published : undefined
    const known = this.#peers.get(name)
    if (known?.id === id) return
    if (known !== undefined) this.#dropPeer(known)
    if (id === undefined) return
    const peer = new Peer(id, name, parseAddress(name), this.#handlers.peerDeps)
    this.#peers.set(name, peer)
    log('%s discovered %s (%s)', this.telepathine.name, name, id)
    this.#handlers.onPeerDiscovered(peer)
    for (const resolve of this.#discoveryWaiters.get(name) ?? []) resolve(peer)
  }

  /** Whether a peer is alive and its service is known. */
  #isServing(name: string): boolean {
    return this.#dispatcher.workers(serviceName).some(({ peer }) => peer === name)
  }

  /**
   * Whether a seed hasn't been reached yet, meaning that its address matches neither this peer nor a live one. If the
   * seed is a hostname, only the port can be compared.
   */
  #isPendingSeed(seed: string): boolean {
    const { host, port } = parseAddress(seed)
    const isSame = (name: string): boolean => (isIP(host) === 0 ? parseAddress(name).port === port : name === seed)
    return this.#port.state.seeds().includes(seed) && !this.telepathine.livePeers().some(isSame)
  }

  /** Whether any live peer is a servent that hasn't been discovered yet. */
  #isDiscovering(): boolean {
    return this.telepathine.livePeers().some((name) => {
      return !this.#peers.has(name) && !this.#removedPeerIds.has(name) && isUid(this.telepathine.getRemote(name, idKey))
    })
  }

  #createQueue(peer: Peer): EventQueue {
    // If a peer is wrongly declared dead and then rediscovered, a batch from its old queue can still be in flight. The
    // routing key prevents the new queue's first batch from overtaking it.
    const options = { target: peer.name, select: { key: 'events' }, timeout: 0, detached: true }
    return new EventQueue({
      name: peer.name,
      clock: this.#port.clock,
      stalls: this.stalls,
      // Use `request` rather than `push`. A push would be acknowledged before the receiver has discovered the sender.
      // If the receiver then dropped the events, the loss would go unreported.
      send: (batch) => this.#dispatcher.request(serviceName, ['events', this.#handlers.id, batch], options),
      onEventsLost: (error, events) => {
        this.#port.reporter.report({
          code: 'ERR_PEER_LOST',
          subject: `servent ${peer.name}`,
          cause: `events for the servent at ${peer.name} may be lost`,
          detail: errorMessage(error),
          remedy: 'the error event lists them',
          lossKind: 'messages',
          count: events.length,
          isHandled: true,
        })
        outsideRequest(() => this.#handlers.onEventsLost(peer, undeliveredError(error, peer.name, events)))
      },
    })
  }

  #dropPeer(peer: Peer): void {
    this.#peers.delete(peer.name)
    const queue = this.#eventQueues.get(peer)
    if (!this.#removedPeerIds.has(peer.name)) queue?.markPeerGone()
    void queue?.close().then(() => this.#eventQueues.delete(peer))
    log('%s lost %s (%s)', this.telepathine.name, peer.name, peer.id)
    this.#handlers.onPeerGone(peer)
  }

  /** Calls `use` with the peer that has this name and ID, either immediately or once it is discovered. */
  #whenPeerDiscovered(name: string, id: unknown, use: (peer: Peer) => void): void | Promise<void> {
    const known = this.#peers.get(name)
    if (known?.id === id && known !== undefined) return use(known)
    return new Promise((resolve, reject) => {
      const callbacks = this.#discoveryWaiters.get(name) ?? new Set()
      this.#discoveryWaiters.set(name, callbacks)
      const done = (): void => {
        cancel()
        callbacks.delete(found)
        if (callbacks.size === 0) this.#discoveryWaiters.delete(name)
      }
      const found = (peer: Peer): void => {
        if (peer.id !== id) return
        done()
        resolve(use(peer))
      }
      callbacks.add(found)
      const cancel = this.#port.clock.after(discoveryTimeoutMs, () => {
        done()
        reject(new TelepathineError('ERR_TIMEOUT', `${name} was not discovered with the id ${describeValue(id)}`))
      })
    })
  }

  #listen(event: string, handle: (...values: never[]) => void): void {
    const listener = handle as (...values: unknown[]) => void
    this.telepathine.on(event, listener)
    this.#cleanups.push(() => this.telepathine.off(event, listener))
  }

  /** Handles an incoming call. Events are acknowledged synchronously, so that a listener can close the servent. */
  #handleCall(message: unknown, { from }: Call): unknown {
    const [kind, ...rest] = Array.isArray(message) ? (message as unknown[]) : []
    const isRemoved = kind === 'events' ? this.#removedPeerIds.get(from) === rest[0] : this.#removedPeerIds.has(from)
    if (isRemoved) throw new TelepathineError('ERR_DENIED', `${from} was removed`)
    if (kind !== 'events' && from !== this.#port.name && this.#port.shutdown.isStopping) {
      throw new TelepathineError('ERR_DRAINING', `${this.#port.name} is stopping`)
    }
    switch (kind) {
      case 'work':
        return this.#trackRunningCall(this.#handlers.runWorker(rest[0], rest[1]))
      case 'invoke':
        return this.#trackRunningCall(this.#handlers.onInvocation(this.#peers.get(from), rest))
      case 'events':
        return this.#whenPeerDiscovered(from, rest[0], (peer) => this.#receiveEvents(peer, rest[1]))
      default:
        throw invalidArgument('message', kind, 'work, invoke or events', 'ERR_VALUE')
    }
  }

  #trackRunningCall(work: Promise<unknown>): Promise<unknown> {
    this.#runningCallCount++
    return work.catch(rethrowAsPlainError).finally(() => this.#runningCallCount--)
  }

  #abortRunningCalls(): void {
    const { server } = getDispatcherInternals(this.#dispatcher).router
    const served = server.services.get(serviceName)
    if (served !== undefined && this.#runningCallCount > 0) server.abort(served)
  }

  #receiveEvents(peer: Peer, batch: unknown): void {
    for (const bytes of Array.isArray(batch) ? (batch as unknown[]) : []) {
      const event = decodeEvent(bytes)
      if (event === undefined) log('%s sent an invalid event', peer.name)
      else this.#handlers.onEvent(peer, ...event)
    }
  }
}

function undeliveredError(thrown: unknown, peer: string, events: readonly Uint8Array[]): UndeliveredError {
  const undelivered = events.flatMap((bytes) => {
    const [event, args = []] = decodeEvent(bytes) ?? []
    return event === undefined ? [] : [{ event, args }]
  })
  return Object.assign(toError(thrown) as Error & { code: string }, { peer, undelivered })
}

/**
 * Rethrows an exception from user code as a plain error, which the caller receives as the response. The dispatcher
 * would mistake a TelepathineError for one of its own rejections, and might retry the call.
 */
function rethrowAsPlainError(thrown: unknown): never {
  if (!(thrown instanceof TelepathineError)) throw thrown
  const { name, message, code } = thrown
  throw Object.assign(new Error(message, { cause: thrown }), { name, code })
}
