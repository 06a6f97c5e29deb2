import { EventEmitter } from 'node:events'
import { outsideRequest } from '../common/async/context.js'
import { toError } from '../common/thrown.js'
import { createDebug } from '../common/debug.js'
import { describe } from '../common/arguments.js'
import { systemClock } from '../common/time/clock.js'
import { TelepathineError } from '../common/errors.js'
import { parseSeed } from '../host/seed-addresses.js'
import { parseAddress, parsePort } from '../net/address/address.js'
import { checkOptions } from '../peer/option-checks.js'
import type { TelepathineOptions } from '../peer/options.js'
import { portOf } from '../peer/port.js'
import { Telepathine } from '../index.js'
import type { Missing } from '../work/index.js'
import { warnUnheard } from '../common/warnings.js'
import { encodeEvent } from './event.js'
import { invoke, serveInvocation } from './invoking.js'
import type { Outcome } from './job.js'
import { type MeshHandlers, ServentMesh } from './mesh.js'
import { Methods, type MethodTable } from './methods.js'
import type { InvokeCallback, Method, Peer, PeerParts, Reply } from './peer.js'
import { attempt, emitSafely } from './safely.js'
import { localSnapshot, snapshot } from './snapshot.js'
import type { ServentAddress, ServentEvents, ServentOptions } from './types.js'
import { uid } from './uid.js'
import { askLocally, Worker, type WorkerFunction } from './worker.js'
import { givenOptions } from '../common/options.js'

const log = createDebug('telepathine:servent')

/**
 * A node of a distributed system without a master, with the interface of partition.io. It connects to any other node,
 * and thereby to all, and runs jobs at every one of them. Underneath is a {@link Telepathine}.
 *
 * ```ts
 * const servent = new Servent()
 * const worker = servent.createWorker('random', (max: number, callback: WorkerCallback<number>) => {
 *   callback(null, Math.floor(Math.random() * max))
 * })
 * servent.listen(8888) // elsewhere: .listen(0).connect(8888)
 * worker.distribute((job) => job.on('data', console.log).run(1000))
 * ```
 *
 * Exceptions in user code are emitted as `error`, and affect nothing else.
 */
export class Servent extends EventEmitter {
  /** Unique: 24 hexadecimal digits in upper case. */
  readonly id: string = uid()
  readonly #options: TelepathineOptions
  readonly #givenPeer: Telepathine | undefined
  readonly #workers = new Map<string, Worker>()
  readonly #methods = new Methods<Method>()
  /** Addresses to join through. */
  readonly #seeds = new Set<string>()
  readonly #meshHandlers: MeshHandlers
  #mesh: ServentMesh | undefined
  #isListening = false
  /** Pending while the servent binds, or is about to after `connect`. */
  #starting: Promise<void> | undefined
  #closing: Promise<void> = Promise.resolve()

  /** @throws TelepathineError `ERR_OPTION`, `ERR_ADDRESS` for the same options as {@link Telepathine} */
  constructor({ peer, ...rest }: ServentOptions = {}) {
    super()
    const options = givenOptions(rest)
    if (peer !== undefined && Object.keys(options).length > 0) {
      const others = Object.keys(options).join(', ')
      throw new TelepathineError('ERR_OPTION', `peer must be the only option, got ${others} as well`)
    }
    checkOptions(rest)
    this.#options = options
    this.#givenPeer = peer
    this.#meshHandlers = this.#createMeshHandlers()
  }

  /** Whether the port is bound. */
  get listening(): boolean {
    return this.#isListening
  }

  /** The other servents that are alive, by id. */
  get peers(): Readonly<Record<string, Peer>> {
    return Object.fromEntries((this.#mesh?.peers ?? []).map((peer) => [peer.id, peer]))
  }

  /**
   * Binds a port for both TCP and UDP; 0, the default, chooses a free one. Then emits `listening`, or `error` if that
   * fails. After an error `listen` may be called again.
   *
   * @param port a number or a string of digits
   * @param host the address that others dial. Default: the option `address`, otherwise `127.0.0.1`, which cannot be
   * reached from the network
   * @param callback called when the servent listens
   * @throws TelepathineError `ERR_BUSY` if it listens or binds already; `ERR_PORT`, `ERR_ADDRESS`
   */
  listen(port?: number | string, host?: string, callback?: () => unknown): this
  /** As above. */
  listen(port?: number | string, callback?: () => unknown): this
  listen(port: number | string = 0, host?: string | (() => unknown), callback?: () => unknown): this {
    if (typeof host === 'function') return this.listen(port, undefined, host)
    if (this.#mesh !== undefined) throw new TelepathineError('ERR_BUSY', 'already listening; call close() first')
    const given = this.#givenPeer
    if (given !== undefined && ![0, given.port].includes(parsePort(port))) {
      throw new TelepathineError('ERR_PORT', `port must be that of the peer, ${given.port}, got ${port}`)
    }
    const mesh = new ServentMesh(given ?? this.#createTelepathine(port, host), this.#meshHandlers)
    if (callback !== undefined) this.once('listening', callback)
    this.#mesh = mesh
    this.#starting = this.#start(mesh)
    return this
  }

  /**
   * Connects to another servent, and directly to all others that it knows. Retries until it answers, while this servent
   * listens. If `listen` is not called in the same turn of the event loop, a free port is bound.
   *
   * @param host default: `127.0.0.1`
   * @throws TelepathineError `ERR_ADDRESS`
   */
  connect(port: number | string, host = '127.0.0.1'): this {
    this.addPeer(host.includes(':') ? `[${host.replace(/^\[|\]$/g, '')}]:${port}` : `${host}:${port}`)
    return this
  }

  /**
   * Connects to an address such as `10.0.0.1:8888`; see {@link Servent.connect}. Returns false if it is connected
   * already, or the address is its own.
   *
   * @throws TelepathineError `ERR_ADDRESS`
   */
  addPeer(address: string): boolean {
    const seed = parseSeed(address)
    this.#seeds.add(seed)
    if (this.#mesh === undefined) {
      this.#starting ??= this.#listenSoon()
      return true
    }
    const isNew = this.#mesh.join(seed)
    if (!isNew) log('%s is connected to %s already', this.id, seed)
    return isNew
  }

  /**
   * Ignores a peer: no jobs, events or calls in either direction, until it restarts or is connected again. Returns
   * false if no peer has this id.
   */
  removePeer(id: string): boolean {
    const peer = this.#mesh?.peers.find((each) => each.id === id)
    if (peer === undefined) return false
    this.#mesh?.remove(peer)
    return true
  }

  /** The address on which it listens; null if it does not. */
  address(): ServentAddress | null {
    if (!this.#isListening || this.#mesh === undefined) return null
    const { host, port } = parseAddress(this.#mesh.telepathine.name)
    return { address: host, family: host.includes(':') ? 'IPv6' : 'IPv4', port }
  }

  /**
   * Waits up to 10 s until the peers have the events emitted so far, and reports the rest as `error`. Then it leaves
   * the others and closes everything. Running jobs end with the data received so far. Emits `close`, calls `callback`,
   * and resolves. `listen` may be called again afterwards.
   */
  close(callback?: () => unknown): Promise<void> {
    this.#starting = undefined
    if (this.#mesh !== undefined) this.#closing = this.#close(this.#mesh)
    if (callback !== undefined) void this.#closing.then(() => this.#attempt(callback))
    return this.#closing
  }

  /** The same as {@link Servent.close}. */
  destroy(): Promise<void> {
    return this.close()
  }

  /** The same as {@link Servent.close}, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  /**
   * Emits an event on all peers: `servent.on(event, (peer, ...args) => …)`. Returns their number. Arguments are encoded
   * at once, so later changes to them have no effect.
   *
   * @throws TelepathineError as {@link Peer.emit}
   */
  broadcast(event: string, ...args: unknown[]): number {
    const bytes = encodeEvent(event, args)
    let count = 0
    for (const peer of this.#mesh?.peers ?? []) if (this.#mesh?.emit(peer, bytes) === true) count++
    return count
  }

  /**
   * Creates a worker. Its function runs here whenever any node runs a job of this name; it receives the job's
   * parameters and a callback for the outcome. A function that declares no callback returns its data instead, or a
   * promise. Without a function, this node distributes jobs to the others only.
   *
   * @throws TelepathineError `ERR_KEY` for an invalid name, `ERR_OPTION` for an invalid function, `ERR_BUSY` if this
   * node has a worker of this name already
   */
  createWorker<A extends readonly unknown[] = [], T = unknown>(name: string, work: WorkerFunction<A, T>): Worker<A, T>
  /** Creates a worker whose function returns its data, or a promise of them. */
  createWorker<A extends readonly unknown[], T>(name: string, work: (...params: A) => T | PromiseLike<T>): Worker<A, T>
  /** Creates a worker that only distributes jobs. */
  createWorker<A extends readonly unknown[] = unknown[], T = unknown>(name: string): Worker<A, T>
  createWorker<A extends readonly unknown[], T>(name: string, work?: WorkerFunction<A, T>): Worker<A, T> {
    const worker = new Worker<A, T>(name, work, {
      ask: (asked, params, ttlMs, onOutcome) => this.#ask(asked, params, ttlMs, onOutcome),
      failed: (error) => this.#report(error),
    })
    if (work === undefined) return worker
    if (this.#workers.has(name)) {
      throw new TelepathineError('ERR_BUSY', `name must be new, got ${describe(name)}, which has a worker already`)
    }
    this.#workers.set(name, worker as unknown as Worker)
    return worker
  }

  /**
   * Exposes a method, or a table of methods, to all peers: `expose('os', { cpus() { … } })` creates `os.cpus`. A method
   * answers through its `this`: `this.set('key', value).send()` or `this.error(message, code)`. An exception is sent as
   * an error.
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  expose(name: string, what: Method | (MethodTable & ThisType<Reply>)): this {
    this.#methods.expose(name, what)
    return this
  }

  /** Invokes a method of all peers. Returns their number; `callback` is called once for each. */
  broadcastInvoke(method: string, params: readonly unknown[] = [], callback: InvokeCallback = () => undefined): number {
    const peers = this.#mesh?.peers ?? []
    for (const peer of peers) void peer.invoke(method, params, callback)
    return peers.length
  }

  /** Adds a listener. */
  override on<E extends keyof ServentEvents>(event: E, listener: (...values: ServentEvents[E]) => unknown): this
  /** Adds a listener for an event from other servents. */
  override on(event: string | symbol, listener: (peer: Peer, ...args: never[]) => unknown): this
  override on(event: string | symbol, listener: (...values: never[]) => unknown): this {
    return super.on(event, listener as (...values: unknown[]) => void)
  }

  /** Adds a listener that is called once. */
  override once<E extends keyof ServentEvents>(event: E, listener: (...values: ServentEvents[E]) => unknown): this
  /** Adds a listener that is called once, for an event from other servents. */
  override once(event: string | symbol, listener: (peer: Peer, ...args: never[]) => unknown): this
  override once(event: string | symbol, listener: (...values: never[]) => unknown): this {
    return super.once(event, listener as (...values: unknown[]) => void)
  }

  #createTelepathine(port: number | string, host: string | undefined): Telepathine {
    const options = host === undefined ? this.#options : { ...this.#options, address: host }
    const telepathine = new Telepathine(port, [...this.#seeds], options)
    // Errors before that reject ready().
    telepathine.on('error', (error) => this.#isListening && this.#report(error))
    return telepathine
  }

  /** Binds a free port, unless `listen` or `close` is called in this turn. */
  #listenSoon(): Promise<void> {
    const due: Promise<void> = Promise.resolve().then(() => {
      if (this.#starting !== due) return
      this.#starting = undefined
      this.#attempt(() => this.listen())
    })
    return due
  }

  async #start(mesh: ServentMesh): Promise<void> {
    try {
      await this.#closing
      await mesh.start(this.#seeds)
    } catch (error) {
      if (this.#mesh !== mesh) return
      this.#mesh = undefined
      this.#starting = undefined
      void mesh.stop()
      this.#report(error)
      return
    }
    if (this.#mesh !== mesh) return
    this.#isListening = true
    this.#starting = undefined
    this.#emit('listening')
  }

  async #close(mesh: ServentMesh): Promise<void> {
    this.#mesh = undefined
    this.#isListening = false
    // Jobs that wait for the recovery from a stall go out first, or no other node would receive them.
    const stopped = mesh.recovered()?.then(() => mesh.stop()) ?? mesh.stop()
    await Promise.all([this.#closing, stopped])
    if (this.#givenPeer === undefined) await mesh.telepathine.stop()
    this.#emit('close')
  }

  /** Whether jobs wait. The join of a given peer holds them back only until the first servent is discovered. */
  get #isJoining(): boolean {
    const mesh = this.#mesh
    if (this.#starting !== undefined) return true
    return mesh?.joinWait.isActive === true && (this.#seeds.size > 0 || mesh.peers.length === 0)
  }

  /** Runs a worker at all nodes, after this one has joined them or recovered from a stall. */
  async #ask(
    worker: Worker,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: Outcome) => void,
  ): Promise<readonly Missing[]> {
    const mesh = this.#mesh
    if (this.#isJoining || mesh?.stalls.recovery() !== undefined) {
      return this.#askLater(worker, params, ttlMs, onOutcome)
    }
    if (mesh === undefined) return askLocally(worker, params, ttlMs, onOutcome)
    const unanswered = mesh.peers.length === 0 ? mesh.joinWait.unanswered : []
    return [...(await mesh.ask(worker.name, params, ttlMs, onOutcome)), ...unanswered]
  }

  async #askLater(
    worker: Worker,
    params: readonly unknown[],
    ttlMs: number,
    onOutcome: (outcome: Outcome) => void,
  ): Promise<readonly Missing[]> {
    // The job may yet run in this process alone, where instances keep their classes.
    const [sent, local] = [snapshot(params), params.map(localSnapshot)]
    const expected = this.#mesh?.peers ?? []
    const clock = this.#givenPeer === undefined ? (this.#options.clock ?? systemClock) : portOf(this.#givenPeer).clock
    const sinceMs = clock.now()
    while (this.#starting !== undefined) await this.#starting
    const mesh = this.#mesh
    await mesh?.stalls.recovery()
    // Half of the time is left for the nodes that are known.
    const unanswered = mesh?.joinWait.isActive === true ? await mesh.joinWait.wait(ttlMs / 2) : []
    const leftMs = Math.max(1, ttlMs - (clock.now() - sinceMs))
    if (mesh?.isStopped === false) {
      return [...(await mesh.ask(worker.name, sent, leftMs, onOutcome, expected)), ...unanswered]
    }
    const unasked = new Set([...this.#seeds, ...expected.map(({ name }) => name)])
    const missing = await askLocally(worker, local, leftMs, onOutcome)
    return [...missing, ...[...unasked].map((peer) => ({ peer, reason: 'ERR_STOPPED' }))]
  }

  #createMeshHandlers(): MeshHandlers {
    const peerParts: PeerParts = {
      emit: (peer, event, args) => this.#mesh?.emit(peer, encodeEvent(event, args)) ?? false,
      invoke: (peer, method, params, callback) => {
        const request = async (id: string): Promise<unknown> => {
          if (this.#mesh === undefined) throw new TelepathineError('ERR_STOPPED', 'this servent does not listen')
          return this.#mesh.invoke(peer, id, method, params)
        }
        return invoke(request, method, params, callback, (error) => this.#report(error))
      },
      remove: (peer) => this.#mesh?.remove(peer),
    }
    return {
      id: this.id,
      peerParts,
      discovered: (peer) => void this.#emit('peer', peer),
      gone: (peer) => void emitSafely(peer, 'end', [], (error) => this.#report(error)),
      // User code runs outside the call, whose deadline would also end everything that the code starts.
      event: (peer, event, args) => void outsideRequest(() => this.#emit(event, peer, ...args)),
      perform: async (name, params) => {
        // A node without the worker answers as well. If only workers were asked, a job would miss a worker that was
        // created a moment ago, and is not known here yet.
        const worker = this.#workers.get(name as string)
        if (worker === undefined || !Array.isArray(params)) return []
        return outsideRequest(() => worker.perform(params, snapshot))
      },
      invoked: (peer, request) => {
        const methods = peer === undefined ? [this.#methods] : [peer.methods, this.#methods]
        const broadcast = this.broadcastInvoke.bind(this)
        const failed = (error: unknown): void => this.#report(error)
        return outsideRequest(() => serveInvocation(request, { methods, peer, broadcast, failed }))
      },
      lost: (peer, error) => {
        if (!emitSafely(peer, 'error', [error], (thrown) => this.#report(thrown))) this.#report(error)
      },
      stopped: () => (this.#mesh === undefined ? undefined : this.close()),
    }
  }

  #emit(event: string, ...values: readonly unknown[]): boolean {
    return emitSafely(this, event, values, (error) => {
      if (event === 'error') warnUnheard(toError(error))
      else this.#report(error)
    })
  }

  #attempt(run: () => unknown): void {
    attempt(run, (error) => this.#report(error))
  }

  #report(thrown: unknown): void {
    const error = toError(thrown)
    log('%s: %O', this.id, error)
    if (!this.#emit('error', error)) warnUnheard(error)
  }
}
