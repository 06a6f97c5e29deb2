import { EventEmitter } from 'node:events'
import { outsideRequest } from '../common/async/context.js'
import { toError } from '../common/thrown.js'
import { createDebug } from '../common/debug.js'
import { describeValue, invalidArgument, redactedError } from '../common/arguments.js'
import { checkOptionalFunction } from '../common/extra-arguments.js'
import { isOptionsObject, unlessListener } from '../common/options.js'
import { systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import { parseSeed } from '../host/seed-addresses.js'
import { formatAddress, isLoopback, parseAddress, parseHost, parsePort } from '../net/address/address.js'
import { checkOptions } from '../peer/option-checks.js'
import type { TelepathineOptions } from '../peer/options.js'
import { getPeerPort } from '../peer/port.js'
import { Telepathine } from '../index.js'
import type { Missing } from '../work/index.js'
import { warnUnhandledError } from '../common/warnings.js'
import { encodeEvent } from './event.js'
import { invoke, serveInvocation } from './invocation.js'
import type { NodeOutcome } from './job.js'
import { type MeshHandlers, ServentMesh } from './mesh.js'
import { checkInvocation, MethodRegistry, type MethodTable } from './methods.js'
import type { InvokeCallback, Method, Peer, PeerDeps, Reply } from './peer.js'
import { callSafely, emitSafely } from './safely.js'
import { localSnapshot, snapshot } from './snapshot.js'
import type { ServentAddress, ServentEvents, ServentOptions } from './types.js'
import { createUid } from './uid.js'
import { runLocally, Worker, type WorkerFunction } from './worker.js'

const log = createDebug('telepathine:servent')

/**
 * A node in a leaderless cluster, with the partition.io API. Connect it to any one node, and it connects to the rest
 * and can run jobs on all of them. It is built on a {@link Telepathine} peer.
 *
 * ```ts
 * const servent = new Servent()
 * const worker = servent.createWorker('random', (max: number, callback: WorkerCallback<number>) => {
 *   callback(null, Math.floor(Math.random() * max))
 * })
 * servent.listen(8888) // On other nodes: servent.listen(0).connect(8888)
 * worker.distribute((job) => job.on('data', console.log).run(1000))
 * ```
 *
 * Errors thrown by your code are emitted as `error` events and have no other effect.
 */
export class Servent extends EventEmitter {
  /** The servent's unique ID, made up of 24 uppercase hexadecimal digits. */
  readonly id: string = createUid()
  readonly #options: TelepathineOptions
  readonly #userPeer: Telepathine | undefined
  readonly #workers = new Map<string, Worker>()
  readonly #methods = new MethodRegistry<Method>()
  /** The seed addresses to join the cluster through. */
  readonly #seeds = new Set<string>()
  readonly #meshHandlers: MeshHandlers
  #mesh: ServentMesh | undefined
  #isListening = false
  /**
   * The pending startup. Set while the servent is binding its port, or is about to bind it because `connect` was
   * called.
   */
  #startPromise: Promise<void> | undefined
  #closePromise: Promise<void> = Promise.resolve()

  /**
   * Creates a servent. Call {@link Servent.listen} or {@link Servent.connect} to start it.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` or `ERR_ADDRESS` if an option is invalid, as with
   *   {@link Telepathine}.
   */
  constructor(options?: ServentOptions) {
    super()
    if (!isOptionsObject(options ?? {}) || options instanceof Telepathine)
      throw invalidArgument('options', options, 'an object (pass a port to listen(), and a peer as { peer })')
    const { peer, ...rest } = options ?? {}
    checkOptions(rest)
    if (peer !== undefined && peer !== null) {
      getPeerPort(peer)
      const others = Object.entries(rest).flatMap(([name, value]) =>
        value === undefined || value === null ? [] : name,
      )
      if (others.length > 0)
        throw redactedError('ERR_OPTION', `peer must be the only option, got ${others.join(', ')} as well`)
    }
    this.#options = rest
    this.#userPeer = peer ?? undefined
    this.#meshHandlers = this.#createMeshHandlers()
  }

  /** Whether the servent is listening on its port. */
  get listening(): boolean {
    return this.#isListening
  }

  /** The other live servents, keyed by ID. */
  get peers(): Readonly<Record<string, Peer>> {
    return Object.fromEntries((this.#mesh?.peers ?? []).map((peer) => [peer.id, peer]))
  }

  /**
   * Starts listening on a port for both TCP and UDP. Emits `listening` on success. On failure, it emits `error`, and
   * you can call `listen` again.
   *
   * @param port A number or numeric string. The default, 0, selects a free port.
   * @param host The address that other servents connect to. Default: the `address` option if set, or `127.0.0.1`, which
   *   isn't reachable from other machines.
   * @param callback Called once the servent is listening.
   * @throws A `TelepathineError` with code `ERR_BUSY` if the servent is already listening or binding, `ERR_PORT` or
   *   `ERR_ADDRESS`.
   */
  listen(port?: number | string, host?: string, callback?: () => unknown): this
  /**
   * Starts listening on a port for both TCP and UDP. Emits `listening` on success. On failure, it emits `error`, and
   * you can call `listen` again.
   *
   * @param port A number or numeric string. The default, 0, selects a free port.
   * @param callback Called once the servent is listening.
   * @throws A `TelepathineError` with code `ERR_BUSY` if the servent is already listening or binding, `ERR_PORT` or
   *   `ERR_ADDRESS`.
   */
  listen(port?: number | string, callback?: () => unknown): this
  listen(port: number | string = 0, host?: string | (() => unknown), callback?: () => unknown): this {
    if (typeof host === 'function') return this.listen(port, undefined, host)
    const onListening = checkOptionalFunction('callback', callback)
    if (this.#mesh !== undefined) throw new TelepathineError('ERR_BUSY', 'already listening; call close() first')
    const telepathine = this.#getOrCreateTelepathine(parsePort(port ?? 0), host ?? undefined)
    const mesh = new ServentMesh(telepathine, this.#meshHandlers)
    if (onListening !== undefined) this.once('listening', onListening)
    this.#mesh = mesh
    this.#startPromise = this.#start(mesh)
    return this
  }

  /**
   * Connects to another servent, and then directly to every servent that it knows. As long as this servent is
   * listening, it retries until the other responds. Unless you have already called `listen`, or call it synchronously
   * after this method, the servent listens on a free port.
   *
   * @param host The other servent's host. Default: `127.0.0.1`.
   * @throws A `TelepathineError` with code `ERR_ADDRESS`.
   */
  connect(port: number | string, host = '127.0.0.1'): this {
    this.addPeer(formatAddress(parseHost(host ?? '127.0.0.1'), port as number))
    return this
  }

  /**
   * Connects to the servent at an address such as `10.0.0.1:8888`. See {@link Servent.connect}.
   *
   * @returns `false` if this servent is already connected to that address, or if it is this servent's own address.
   * @throws A `TelepathineError` with code `ERR_ADDRESS`.
   */
  addPeer(address: string): boolean {
    const seed = parseSeed(address)
    const isNew = this.#mesh?.join(seed) ?? true
    this.#seeds.add(seed)
    if (this.#mesh === undefined) this.#startPromise ??= this.#listenSoon()
    if (!isNew) log('%s is already connected to %s', this.id, seed)
    return isNew
  }

  /**
   * Stops exchanging jobs, events and calls with a peer, in both directions, until it restarts or is connected again.
   *
   * @returns `false` if there is no peer with the given ID.
   */
  removePeer(id: string): boolean {
    if (typeof id !== 'string') throw invalidArgument('id', id, "a string, such as a peer's id property")
    const peer = this.#mesh?.peers.find((each) => each.id === id)
    if (peer === undefined) return false
    this.#mesh?.remove(peer)
    return true
  }

  /** Returns the address that the servent is listening on, or `null` if it isn't listening. */
  address(): ServentAddress | null {
    if (!this.#isListening || this.#mesh === undefined) return null
    const { host, port } = parseAddress(this.#mesh.telepathine.name)
    return { address: host, family: host.includes(':') ? 'IPv6' : 'IPv4', port }
  }

  /**
   * Leaves the cluster and releases all resources. It first waits up to 10 s for pending events to reach their peers,
   * and reports any that don't in an `error` event. Running jobs finish with the data received so far.
   *
   * Once closed, the servent emits `close`, calls `callback` and resolves the promise. You can then call `listen`
   * again.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` if `callback` isn't a function. The servent stays open.
   */
  close(callback?: () => unknown): Promise<void> {
    const onClosed = checkOptionalFunction('callback', unlessListener(callback))
    this.#startPromise = undefined
    if (this.#mesh !== undefined) this.#closePromise = this.#close(this.#mesh)
    if (onClosed !== undefined) void this.#closePromise.then(() => this.#callSafely(onClosed))
    return this.#closePromise
  }

  /** Alias for {@link Servent.close}. */
  destroy(callback?: () => unknown): Promise<void> {
    return this.close(callback)
  }

  /** Calls {@link Servent.close}, to support `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  /**
   * Sends an event to all peers, which receive it with `servent.on(event, (peer, ...args) => …)`. The arguments are
   * serialized immediately, so modifying them afterward has no effect.
   *
   * @returns The number of peers that the event was sent to.
   * @throws A `TelepathineError` in the same cases as {@link Peer.emit}.
   */
  broadcast(event: string, ...args: unknown[]): number {
    const bytes = encodeEvent(event, args)
    let count = 0
    for (const peer of this.#mesh?.peers ?? []) if (this.#mesh?.emit(peer, bytes) === true) count++
    return count
  }

  /**
   * Creates a worker that runs `work` on this node whenever any node runs a job with the given name. `work` receives
   * the job's parameters, followed by an error-first callback. If it doesn't declare the callback, it should return its
   * data or a promise instead. If you omit `work`, this node only distributes jobs to other nodes.
   *
   * @throws A `TelepathineError` with code `ERR_KEY` if the name is invalid, `ERR_OPTION` if the function is invalid,
   *   or `ERR_BUSY` if this node already has a worker with that name.
   */
  createWorker<A extends readonly unknown[] = [], T = unknown>(name: string, work: WorkerFunction<A, T>): Worker<A, T>
  /** Creates a worker whose function returns its data or a promise, instead of using a callback. */
  createWorker<A extends readonly unknown[], T>(name: string, work: (...params: A) => T | PromiseLike<T>): Worker<A, T>
  /** Creates a worker that distributes jobs to other nodes, but doesn't run them locally. */
  createWorker<A extends readonly unknown[] = unknown[], T = unknown>(name: string): Worker<A, T>
  createWorker<A extends readonly unknown[], T>(name: string, work?: WorkerFunction<A, T>): Worker<A, T> {
    const worker = new Worker<A, T>(name, work, {
      runOnAllNodes: (jobWorker, params, ttlMs, onOutcome) => this.#runJob(jobWorker, params, ttlMs, onOutcome),
      onError: (error) => this.#reportError(error),
    })
    if (work === undefined || work === null) return worker
    if (this.#workers.has(name)) {
      throw new TelepathineError(
        'ERR_BUSY',
        `name must be unique, got ${describeValue(name)}, which already has a worker`,
      )
    }
    this.#workers.set(name, worker as unknown as Worker)
    return worker
  }

  /**
   * Exposes a method or a table of methods to all peers. For example, `expose('os', { cpus() { … } })` exposes
   * `os.cpus`. A method responds by calling `this.set('key', value).send()` or `this.error(message, code)`. If it
   * throws, the error is sent to the caller.
   *
   * @throws A `TelepathineError` with code `ERR_KEY` or `ERR_OPTION`.
   */
  expose(name: string, what: Method | (MethodTable & ThisType<Reply>)): this {
    this.#methods.expose(name, what)
    return this
  }

  /** Invokes a method on all peers, and calls `callback` once per peer. Returns the number of peers. */
  broadcastInvoke(method: string, params?: readonly unknown[], callback?: InvokeCallback): number {
    checkInvocation(method, params, callback)
    const peers = this.#mesh?.peers ?? []
    for (const peer of peers) void peer.invoke(method, params, callback ?? (() => undefined))
    return peers.length
  }

  /** Adds a listener for one of the built-in {@link ServentEvents}. */
  override on<E extends keyof ServentEvents>(event: E, listener: (...values: ServentEvents[E]) => unknown): this
  /** Adds a listener for an event sent by other servents. */
  override on(event: string | symbol, listener: (peer: Peer, ...args: never[]) => unknown): this
  override on(event: string | symbol, listener: (...values: never[]) => unknown): this {
    return super.on(event, listener as (...values: unknown[]) => void)
  }

  /** Adds a one-time listener for one of the built-in {@link ServentEvents}. */
  override once<E extends keyof ServentEvents>(event: E, listener: (...values: ServentEvents[E]) => unknown): this
  /** Adds a one-time listener for an event sent by other servents. */
  override once(event: string | symbol, listener: (peer: Peer, ...args: never[]) => unknown): this
  override once(event: string | symbol, listener: (...values: never[]) => unknown): this {
    return super.once(event, listener as (...values: unknown[]) => void)
  }

  #getOrCreateTelepathine(port: number, host: string | undefined): Telepathine {
    const given = this.#userPeer
    if (given !== undefined) {
      const own = parseAddress(given.name, 0).host
      if (port !== 0 && port !== given.port)
        throw redactedError('ERR_PORT', `port must match the peer's port, ${given.port}, got ${port}`)
      if (host !== undefined && parseHost(host) !== own && !(host === 'localhost' && isLoopback(own)))
        throw invalidArgument('host', host, `omitted or the peer's address, ${own}`, 'ERR_ADDRESS')
      return given
    }
    const options = host === undefined ? this.#options : { ...this.#options, address: host }
    const telepathine = new Telepathine(port, [...this.#seeds], options)
    // Until the servent is listening, errors are reported through the rejection of `ready()` instead.
    telepathine.on('error', (error) => this.#isListening && this.#reportError(error))
    return telepathine
  }

  /** Listens on a free port, unless `listen` or `close` is called in the same tick. */
  #listenSoon(): Promise<void> {
    const due: Promise<void> = Promise.resolve().then(() => {
      if (this.#startPromise !== due) return
      this.#startPromise = undefined
      this.#callSafely(() => this.listen())
    })
    return due
  }

  async #start(mesh: ServentMesh): Promise<void> {
    try {
      await this.#closePromise
      await mesh.start(this.#seeds)
    } catch (error) {
      if (this.#mesh !== mesh) return
      this.#mesh = undefined
      this.#startPromise = undefined
      void mesh.stop()
      this.#reportError(error)
      return
    }
    if (this.#mesh !== mesh) return
    this.#isListening = true
    this.#startPromise = undefined
    this.#emit('listening')
  }

  async #close(mesh: ServentMesh): Promise<void> {
    this.#mesh = undefined
    this.#isListening = false
    // If jobs are waiting for this peer to recover from a stall, send them before stopping. Otherwise, no other node
    // would receive them.
    const stopped = mesh.waitForStallRecovery()?.then(() => mesh.stop()) ?? mesh.stop()
    await Promise.all([this.#closePromise, stopped])
    try {
      if (this.#userPeer === undefined) await mesh.telepathine.stop()
    } finally {
      this.#emit('close')
    }
  }

  /**
   * Whether jobs must wait for the servent to join the cluster. If the servent has no seeds of its own, as with a
   * user-supplied peer, jobs wait only until the first other servent is discovered.
   */
  get #isJoining(): boolean {
    const mesh = this.#mesh
    if (this.#startPromise !== undefined) return true
    return mesh?.joinGate.isActive === true && (this.#seeds.size > 0 || mesh.peers.length === 0)
  }

  /** Runs a worker on all nodes, first waiting for this node to join or to recover from a stall if necessary. */
  async #runJob(
    worker: Worker,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: NodeOutcome) => void,
  ): Promise<readonly Missing[]> {
    const mesh = this.#mesh
    if (this.#isJoining || mesh?.stalls.recovery() !== undefined) {
      return this.#runJobWhenReady(worker, params, ttlMs, onOutcome)
    }
    if (mesh === undefined) return runLocally(worker, params, ttlMs, onOutcome)
    const unresponsive = mesh.peers.length === 0 ? mesh.joinGate.unresponsiveSeeds : []
    return [...(await mesh.runOnAllNodes(worker.name, params, ttlMs, onOutcome)), ...unresponsive]
  }

  async #runJobWhenReady(
    worker: Worker,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: NodeOutcome) => void,
  ): Promise<readonly Missing[]> {
    // Copy the parameters twice. If the job ends up running only in this process, it uses `local`, in which class
    // instances keep their prototypes.
    const [sent, local] = [snapshot(params), params.map(localSnapshot)]
    const expected = this.#mesh?.peers ?? []
    const clock =
      this.#userPeer === undefined ? (this.#options.clock ?? systemClock) : getPeerPort(this.#userPeer).clock
    const startedAt = clock.now()
    while (this.#startPromise !== undefined) await this.#startPromise
    const mesh = this.#mesh
    await mesh?.stalls.recovery()
    // Wait at most half of the timeout, to leave time for the known nodes to respond.
    const unresponsive = mesh?.joinGate.isActive === true ? await mesh.joinGate.wait(ttlMs / 2) : []
    const remainingMs = Math.max(1, ttlMs - (clock.now() - startedAt))
    if (mesh?.isStopped === false) {
      return [...(await mesh.runOnAllNodes(worker.name, sent, remainingMs, onOutcome, expected)), ...unresponsive]
    }
    const unreached = new Set([...this.#seeds, ...expected.map(({ name }) => name)])
    const missing = await runLocally(worker, local, remainingMs, onOutcome)
    return [...missing, ...[...unreached].map((peer) => ({ peer, reason: 'ERR_STOPPED' }))]
  }

  #createMeshHandlers(): MeshHandlers {
    const peerDeps: PeerDeps = {
      emit: (peer, event, args) => this.#mesh?.emit(peer, encodeEvent(event, args)) ?? false,
      invoke: (peer, method, params, callback) => {
        const request = async (id: string): Promise<unknown> => {
          if (this.#mesh === undefined) throw new TelepathineError('ERR_STOPPED', 'this servent is not listening')
          return this.#mesh.invoke(peer, id, method, params)
        }
        return invoke(request, method, params, callback, (error) => this.#reportError(error))
      },
      remove: (peer) => this.#mesh?.remove(peer),
    }
    return {
      id: this.id,
      peerDeps,
      onPeerDiscovered: (peer) => void this.#emit('peer', peer),
      onPeerGone: (peer) => void emitSafely(peer, 'end', [], (error) => this.#reportError(error)),
      // Run user code outside the incoming call's async context, or that call's deadline would also cancel any calls
      // that the code makes.
      onEvent: (peer, event, args) => void outsideRequest(() => this.#emit(event, peer, ...args)),
      runWorker: async (name, params) => {
        // A job is sent to every node, and nodes that don't have the worker respond with an empty array. Sending it
        // only to the nodes known to have the worker would miss a worker that has just been created.
        const worker = this.#workers.get(name as string)
        if (worker === undefined || !Array.isArray(params)) return []
        return outsideRequest(() => worker.perform(params, snapshot))
      },
      onInvocation: (peer, request) => {
        const methods = peer === undefined ? [this.#methods] : [peer.methods, this.#methods]
        const broadcast = this.broadcastInvoke.bind(this)
        const onError = (error: unknown): void => this.#reportError(error)
        return outsideRequest(() => serveInvocation(request, { methods, peer, broadcast, onError }))
      },
      onEventsLost: (peer, error) => {
        if (!emitSafely(peer, 'error', [error], (thrown) => this.#reportError(thrown))) this.#reportError(error)
      },
      onStop: () => (this.#mesh === undefined ? undefined : this.close()),
    }
  }

  #emit(event: string, ...values: readonly unknown[]): boolean {
    return emitSafely(this, event, values, (error) => {
      if (event === 'error') warnUnhandledError(toError(error))
      else this.#reportError(error)
    })
  }

  #callSafely(run: () => unknown): void {
    callSafely(run, (error) => this.#reportError(error))
  }

  #reportError(thrown: unknown): void {
    const error = toError(thrown)
    log('%s: %O', this.id, error)
    if (!this.#emit('error', error)) warnUnhandledError(error)
  }
}
