import { isIP } from 'node:net'
import { outsideRequest } from '../common/async/context.js'
import { messageOf, toError } from '../common/thrown.js'
import { createDebug } from '../common/debug.js'
import { describe, refuse } from '../common/arguments.js'
import { StallWatch } from '../common/time/stall-watch.js'
import { TelepathineError } from '../common/errors.js'
import { parseAddress } from '../net/address/address.js'
import { type PeerPort, portOf } from '../peer/port.js'
import type { Telepathine } from '../telepathine.js'
import { type Call, Dispatcher, type Missing } from '../work/index.js'
import { readEvent } from './event.js'
import { EventQueue } from './event-queue.js'
import { Peer, type PeerDeps } from './peer.js'
import type { Outcome } from './job.js'
import { JoinWait } from './join-wait.js'
import { snapshot } from './snapshot.js'
import type { UndeliveredError } from './types.js'
import { isUid } from './uid.js'
import { OwnStop } from '../peer/own-stop.js'
import { partsOf } from '../work/dispatcher.js'

const log = createDebug('telepathine:servent')

/** The service of every servent, and the key that holds its id. */
const service = 'servent'
const idKey = 'servent:id'
/** Effectively unlimited: only the limits on bytes apply. */
const concurrency = 65_536
/** How long an event waits for its sender to be discovered. It can arrive before the gossip about the sender. */
const discoveryMs = 5_000

/** Handles the events of a {@link ServentMesh}, and answers its calls. */
export interface MeshHandlers {
  readonly id: string
  readonly peerDeps: PeerDeps
  discovered(peer: Peer): void
  gone(peer: Peer): void
  /** A peer emitted an event. */
  event(peer: Peer, event: string, args: readonly unknown[]): void
  /** Runs a worker on this node, and resolves like {@link Worker.perform}. */
  perform(name: unknown, params: unknown): Promise<readonly unknown[]>
  /** Answers an invocation. */
  invoked(peer: Peer | undefined, request: readonly unknown[]): Promise<unknown>
  /** Events for a peer may be lost. */
  lost(peer: Peer, error: UndeliveredError): void
  /** Called when the underlying peer is stopping or has stopped. Resolves when the servent has closed. */
  stopped(): Promise<void> | undefined
}

/**
 * Connects a servent with the others, from `listen` to `close`.
 *
 * A servent is a peer of the cluster that serves calls under the name `servent` and publishes its id as a key. Others
 * discover it only when they know both, because the service may become known a moment after the key. Otherwise a job
 * that runs in a listener for `peer` would miss the new node.
 */
export class ServentMesh {
  readonly telepathine: Telepathine
  readonly joinWait: JoinWait
  readonly stalls: StallWatch
  readonly #port: PeerPort
  readonly #handlers: MeshHandlers
  readonly #work: Dispatcher
  /** The other servents, by peer name. */
  readonly #peers = new Map<string, Peer>()
  /** The outgoing events for each peer. The queue of a dropped peer stays until it is empty. */
  readonly #queues = new Map<Peer, EventQueue>()
  /** The ids of removed peers, by name. */
  readonly #removed = new Map<string, string>()
  /** Callbacks that wait for a peer to be discovered, by its name. Bounded by the concurrent calls. */
  readonly #awaited = new Map<string, Set<(peer: Peer) => void>>()
  readonly #off: (() => void)[] = []
  /** Workers and methods that run here. */
  #running = 0
  readonly #ownStop: OwnStop
  #isRetired = false
  #isStopped = false

  constructor(telepathine: Telepathine, handlers: MeshHandlers) {
    this.telepathine = telepathine
    this.#handlers = handlers
    this.#work = new Dispatcher(telepathine, { maxPending: 1_000_000 })
    this.#port = portOf(telepathine)
    partsOf(this.#work).lifecycle.detach()
    this.#off.push(
      this.#port.stops.add({
        needsCalls: () => this.#running > 0,
        isBusy: () => partsOf(this.#work).caller.limit.pending > 0,
        abort: () => this.#abort(),
        flush: (limitMs) => {
          const ms = this.#port.stops.isFinishing ? limitMs : undefined
          const pending = [...this.#queues.values()].flatMap((queue) => queue.flushed(ms) ?? [])
          return pending.length === 0 ? undefined : Promise.all(pending)
        },
        close: () => handlers.stopped(),
      }),
    )
    this.#ownStop = new OwnStop(this.#port, {
      hasWork: () => !this.#isStopped && partsOf(this.#work).lifecycle.hasWork,
      retire: () => (this.#isRetired = true),
      run: () => this.#stop(),
    })
    this.stalls = new StallWatch(this.#port.pulse)
    this.joinWait = new JoinWait(this.#port, () => this.#isDiscovering())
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
    this.#work.serve(service, (message, call) => this.#serve(message, call), { concurrency, queue: 0 })
    for (const seed of seeds) telepathine.addPeer(seed)
    await telepathine.start().ready()
    if (this.#isStopped) return
    this.#off.push(
      this.#port.observe({
        started: () => this.stalls.start(),
        stopping: () => this.stalls.stop(),
      }),
    )
    this.joinWait.begin([...seeds].filter((seed) => this.#isAwaited(seed)))
    this.#listen('peer:start', (name: string) => {
      this.joinWait.answered()
      this.#update(name)
    })
    this.#listen('peer:stop', (name: string) => this.#update(name))
    this.#listen('peer:forgotten', (name: string) => this.#removed.delete(name))
    this.#listen('delete', (name: string, key: string) => key === idKey && this.#update(name))
    this.#listen('stop', () => void this.#handlers.stopped())
    this.#off.push(telepathine.know(idKey, (name) => this.#update(name)))
    telepathine.set(idKey, this.#handlers.id)
    for (const name of telepathine.livePeers()) this.#update(name)
  }

  /** Adds an address to join through. Returns false for a known address and for our own. */
  join(address: string): boolean {
    if (address === this.telepathine.name) return false
    const isBack = this.#removed.delete(address)
    this.#update(address)
    const isNew = this.telepathine.addPeer(address)
    if (this.#port.isRunning && this.#isAwaited(address)) this.joinWait.begin([address])
    return isNew || isBack
  }

  /** Ignores a peer until it restarts or is joined again. */
  remove(peer: Peer): void {
    if (this.#peers.get(peer.name) !== peer) return
    this.#removed.set(peer.name, peer.id)
    this.#update(peer.name)
  }

  /**
   * Runs a worker at all nodes; see {@link Ask}.
   *
   * @param expected the peers when the job was run. Those that have gone since are missing.
   */
  async ask(
    name: string,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: Outcome) => void,
    expected = this.peers,
  ): Promise<readonly Missing[]> {
    const own = this.telepathine.name
    const serving = new Set(this.#work.workers(service).map(({ peer }) => peer))
    const gone = expected.filter((peer) => !serving.has(peer.name) || this.#peers.get(peer.name)?.id !== peer.id)
    const answers = this.#work.gather<readonly unknown[]>(service, ['work', name, params], {
      ttl: ttlMs,
      allowEmpty: true,
      select: (candidates) => candidates.filter(({ peer }) => peer === own || this.#peers.has(peer)),
    })
    for await (const outcome of answers) onOutcome(outcome)
    const { missing } = await answers.result()
    return [...missing, ...gone.map((peer) => ({ peer: peer.name, reason: 'ERR_PEER_LOST' }))]
  }

  /** Sends an event, encoded by {@link encodeEvent}. Returns false if the peer is gone or its queue is full. */
  emit(peer: Peer, event: Uint8Array): boolean {
    if (this.#peers.get(peer.name) !== peer) return false
    let queue = this.#queues.get(peer)
    if (queue === undefined) this.#queues.set(peer, (queue = this.#createQueue(peer)))
    return queue.add(event)
  }

  /** Invokes a method of a peer. */
  async invoke(peer: Peer, id: string, method: string, params: readonly unknown[]): Promise<unknown> {
    const recovery = this.stalls.recovery()
    const sent = recovery === undefined ? params : snapshot(params)
    if (recovery !== undefined) await recovery
    if (this.#peers.get(peer.name) !== peer) {
      throw new TelepathineError('ERR_PEER_LOST', `${peer.name} (${peer.id}) is gone`)
    }
    return this.#work.request(service, ['invoke', id, method, sent], { target: peer.name })
  }

  /** After a stall: resolves one turn after the recovery, when the jobs that waited for it have begun on this node. */
  recovered(): Promise<void> | undefined {
    return this.stalls.recovery()?.then(() => new Promise((resolve) => this.#port.clock.soon(resolve)))
  }

  /** Flushes pending events and disconnects from the other servents. The underlying peer keeps running. */
  stop(): Promise<void> {
    return this.#ownStop.stop(undefined, 0)
  }

  async #stop(): Promise<void> {
    this.#isStopped = true
    this.joinWait.stop()
    await Promise.all([...this.#queues.values()].map((queue) => queue.close()))
    for (const off of this.#off) off()
    this.stalls.stop()
    for (const peer of this.peers) this.#drop(peer)
    try {
      this.telepathine.delete(idKey)
    } catch (error) {
      log('%s', error)
    }
    await this.#work.stop({ grace: 0 })
  }

  /** Updates the entry of a peer from the cluster's state: discovers, replaces or drops it. */
  #update(name: string): void {
    const published = this.#isServing(name) ? this.telepathine.getRemote(name, idKey) : undefined
    if (isUid(published) && this.#removed.get(name) !== published) this.#removed.delete(name)
    const id = isUid(published) && !this.#removed.has(name) ? published : undefined
    const known = this.#peers.get(name)
    if (known?.id === id) return
    if (known !== undefined) this.#drop(known)
    if (id === undefined) return
    const peer = new Peer(id, name, parseAddress(name), this.#handlers.peerDeps)
    this.#peers.set(name, peer)
    log('%s discovered %s (%s)', this.telepathine.name, name, id)
    this.#handlers.discovered(peer)
    for (const resolve of this.#awaited.get(name) ?? []) resolve(peer)
  }

  /** Whether a peer is alive and its service is known. */
  #isServing(name: string): boolean {
    return this.#work.workers(service).some(({ peer }) => peer === name)
  }

  /** Whether a seed is neither this peer nor a live one. For a host name, only the port can be compared. */
  #isAwaited(seed: string): boolean {
    const { host, port } = parseAddress(seed)
    const isSame = (name: string): boolean => (isIP(host) === 0 ? parseAddress(name).port === port : name === seed)
    return this.#port.state.seeds().includes(seed) && !this.telepathine.livePeers().some(isSame)
  }

  /** Whether a live peer is a servent that is not discovered yet. */
  #isDiscovering(): boolean {
    return this.telepathine.livePeers().some((name) => {
      return !this.#peers.has(name) && !this.#removed.has(name) && isUid(this.telepathine.getRemote(name, idKey))
    })
  }

  #createQueue(peer: Peer): EventQueue {
    // A batch can still be in transit when its peer is wrongly declared dead. The key keeps the next queue's first
    // batch from overtaking it.
    const options = { target: peer.name, select: { key: 'events' }, timeout: 0, detached: true }
    return new EventQueue({
      name: peer.name,
      clock: this.#port.clock,
      stalls: this.stalls,
      // A push would be confirmed before the receiver knows the sender, so dropped events would go unreported.
      send: (batch) => this.#work.request(service, ['events', this.#handlers.id, batch], options),
      failed: (error, events) => {
        this.#port.reporter.report({
          code: 'ERR_PEER_LOST',
          subject: `servent ${peer.name}`,
          cause: `events for the servent at ${peer.name} may be lost`,
          detail: messageOf(error),
          remedy: 'the error event lists them',
          lost: 'messages',
          count: events.length,
          isHeard: true,
        })
        outsideRequest(() => this.#handlers.lost(peer, undeliveredError(error, peer.name, events)))
      },
    })
  }

  #drop(peer: Peer): void {
    this.#peers.delete(peer.name)
    const queue = this.#queues.get(peer)
    if (!this.#removed.has(peer.name)) queue?.peerGone()
    void queue?.close().then(() => this.#queues.delete(peer))
    log('%s lost %s (%s)', this.telepathine.name, peer.name, peer.id)
    this.#handlers.gone(peer)
  }

  /** Calls `use` with the peer that has this name and ID, either immediately or once it is discovered. */
  #withPeer(name: string, id: unknown, use: (peer: Peer) => void): void | Promise<void> {
    const known = this.#peers.get(name)
    if (known?.id === id && known !== undefined) return use(known)
    return new Promise((resolve, reject) => {
      const callbacks = this.#awaited.get(name) ?? new Set()
      this.#awaited.set(name, callbacks)
      const done = (): void => {
        cancel()
        callbacks.delete(found)
        if (callbacks.size === 0) this.#awaited.delete(name)
      }
      const found = (peer: Peer): void => {
        if (peer.id !== id) return
        done()
        resolve(use(peer))
      }
      callbacks.add(found)
      const cancel = this.#port.clock.after(discoveryMs, () => {
        done()
        reject(new TelepathineError('ERR_TIMEOUT', `${name} was not discovered with the id ${describe(id)}`))
      })
    })
  }

  #listen(event: string, handle: (...values: never[]) => void): void {
    const listener = handle as (...values: unknown[]) => void
    this.telepathine.on(event, listener)
    this.#off.push(() => this.telepathine.off(event, listener))
  }

  /** Events are confirmed synchronously, so that a listener can close the servent. */
  #serve(message: unknown, { from }: Call): unknown {
    const [kind, ...rest] = Array.isArray(message) ? (message as unknown[]) : []
    const isRemoved = kind === 'events' ? this.#removed.get(from) === rest[0] : this.#removed.has(from)
    if (isRemoved) throw new TelepathineError('ERR_DENIED', `${from} was removed`)
    if (kind !== 'events' && from !== this.#port.name && (this.#isRetired || this.#port.stops.isFinishing)) {
      throw new TelepathineError('ERR_DRAINING', `${this.#port.name} is stopping`)
    }
    switch (kind) {
      case 'work':
        return this.#run(this.#handlers.perform(rest[0], rest[1]))
      case 'invoke':
        return this.#run(this.#handlers.invoked(this.#peers.get(from), rest))
      case 'events':
        return this.#withPeer(from, rest[0], (peer) => this.#receiveEvents(peer, rest[1]))
      default:
        throw refuse('message', kind, 'work, invoke or events', 'ERR_VALUE')
    }
  }

  #run(work: Promise<unknown>): Promise<unknown> {
    this.#running++
    return work.catch(rethrow).finally(() => this.#running--)
  }

  #abort(): void {
    const { server } = partsOf(this.#work).router
    const served = server.services.get(service)
    if (served !== undefined && this.#running > 0) server.abort(served)
  }

  #receiveEvents(peer: Peer, batch: unknown): void {
    for (const bytes of Array.isArray(batch) ? (batch as unknown[]) : []) {
      const event = readEvent(bytes)
      if (event === undefined) log('%s sent an invalid event', peer.name)
      else this.#handlers.event(peer, ...event)
    }
  }
}

function undeliveredError(thrown: unknown, peer: string, events: readonly Uint8Array[]): UndeliveredError {
  const undelivered = events.flatMap((bytes) => {
    const [event, args = []] = readEvent(bytes) ?? []
    return event === undefined ? [] : [{ event, args }]
  })
  return Object.assign(toError(thrown) as Error & { code: string }, { peer, undelivered })
}

/**
 * Rethrows an exception from user code as a plain error, which the caller receives as the response. The dispatcher
 * would mistake a TelepathineError for one of its own rejections, and might retry the call.
 */
function rethrow(thrown: unknown): never {
  if (!(thrown instanceof TelepathineError)) throw thrown
  const { name, message, code } = thrown
  throw Object.assign(new Error(message, { cause: thrown }), { name, code })
}
