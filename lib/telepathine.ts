import type { Socket } from 'node:net'
import type { event, eventNS, ListenerFn, OnOptions } from 'eventemitter2'
import { createDebug } from './common/debug.js'
import { Agenda } from './peer/agenda.js'
import { refuse } from './common/arguments.js'
import { applyChecksVariable } from './common/self-check.js'
import { channels } from './diagnostics.js'
import { Delivery } from './peer/events/delivery.js'
import { Departure } from './peer/departure.js'
import { Diagnosis } from './peer/diagnosis/diagnosis.js'
import { EarlyEvents } from './peer/events/early-events.js'
import { Emitter } from './peer/events/emitter.js'
import type { StopReason } from './gossip/effects.js'
import { TelepathineError } from './common/errors.js'
import { Gossip, type PeerView } from './gossip/gossip.js'
import { afterLong, awaited, delayMsMax, systemClock, type Clock } from './common/time/clock.js'
import { systemRandom } from './host/entropy.js'
import { Host } from './host/host.js'
import type { SeedFunction } from './host/seed-addresses.js'
import { storedKey } from './peer/names.js'
import { formatAddress, isLoopback, parseAddress } from './net/address/address.js'
import { SocketTransport } from './net/sockets.js'
import { Certificates, type CertificateOptions } from './net/auth/certificates.js'
import { Keyring } from './net/auth/keyring.js'
import { CertificateSignatures } from './net/auth/certificate-signatures.js'
import {
  checkCertificates,
  checkKeys,
  checkOptions,
  checkSayOptions,
  checkStopOptions,
  eventDurationMs,
  type HTTPSettings,
  type Settings,
  type TelepathineOptions,
} from './peer/options.js'
import { warnIfOpen } from './peer/health/open-cluster.js'
import { Counters } from './peer/health/counters.js'
import { serveHTTP, type HTTPService } from './peer/serving/http.js'
import { PeerPort } from './peer/port.js'
import { Problems } from './peer/health/problems.js'
import { ClusterState } from './peer/state.js'
import { hasStarted, Readiness, warnIfUnstarted } from './peer/readiness.js'
import { SeedRefusals } from './peer/health/seed-refusals.js'
import { kindOf, Rejections } from './peer/health/rejections.js'
import { stampBytes, Stamps } from './peer/stamps.js'
import { Stream, streamOptions, type StreamOptions } from './peer/events/stream.js'
import { coerceDuration, tolerateDuration, tolerateMoment } from './common/time/times.js'
import type { Heard, Known, PeerInfo, Rejection, SayOptions, StopOptions } from './peer/types.js'
import { UserServer } from './peer/serving/user-server.js'
import type { Counter } from './maps/counter.js'
import type { SharedMap, SharedMapOptions } from './maps/map.js'
import type { Presence } from './maps/presence.js'
import { Shared } from './maps/shared.js'
import { encodeValue } from './common/codec/values.js'

const log = createDebug('telepathine:peer')

applyChecksVariable()

/**
 * A peer of a cluster. It finds the others through its seeds, observes which of them are alive, shares keys with all,
 * and exchanges events.
 *
 * ```ts
 * const peer = new Telepathine(9000, ['10.0.0.1:9000'], { address: '10.0.0.2' }).start()
 * peer.know('price:*', (from, value, key) => console.log(from, key, value))
 * peer.set('price:tea', 3.2)
 * ```
 *
 * The peer is an EventEmitter2 with wildcards and the delimiter `:`; {@link TelepathineEvents} lists its events. In
 * handlers, `this` is the peer and `this.event` the event's name. If a handler throws or its promise rejects, the peer
 * emits `error`, or prints a warning if nothing listens to that. Its own `set` and `say` emit nothing on the peer.
 */
export class Telepathine extends Emitter {
  readonly #settings: Settings
  readonly #clock: Clock
  readonly #gossip: Gossip
  readonly #host: Host
  readonly #stamps: Stamps
  readonly #state: ClusterState
  readonly #delivery: Delivery
  readonly #layers: PeerPort
  readonly #shared: Shared
  readonly #streams = new Set<{ end(): void }>()
  readonly #agenda: Agenda
  readonly #rejections: Rejections
  readonly #refusals: SeedRefusals
  readonly #counters: Counters
  /** HTTP server of this incarnation, with the option `http`. */
  #http: HTTPService | undefined
  /** The user's server that shares the port, with the option `server`. */
  readonly #server: UserServer | undefined
  readonly #callbacks = new Set<(peer: Telepathine) => unknown>()
  readonly #earlyEvents: EarlyEvents
  #name: string
  #port: number
  #phase: 'idle' | 'starting' | 'running' | 'stopping' = 'idle'
  #starting = new AbortController()
  #begun: Promise<void> = Promise.resolve()
  #ended: Promise<void> = Promise.resolve()
  /** The latest stop of a running peer, or the one that follows a drain. */
  #departure: Departure | undefined
  /** Pending while `/readyz` answers 503 before a stop, and what ends that early. */
  #draining: Promise<void> | undefined
  #drained: (() => void) | undefined
  /** This peer has left the cluster and was not started again. */
  #left = false
  #ready = new Readiness<Telepathine>()
  #joined = new Readiness<Telepathine>()

  /**
   * @param port for both TCP and UDP, 0 to 65535; 0 takes any free port
   * @param seeds addresses of other peers: `host:port`, `:port` (this machine) or `[v6]:port`. The peer retries them
   * for as long as it runs, and ignores its own address. A host name stands for all of its addresses, and a
   * {@link SeedFunction} for those that it returns.
   * @throws TelepathineError `ERR_PORT`, `ERR_ADDRESS`, `ERR_OPTION`
   */
  constructor(port: number, seeds: readonly string[] | SeedFunction = [], options: TelepathineOptions = {}) {
    super()
    if (!Number.isInteger(port) || port < 0 || port > 65_535) {
      throw refuse('port', port, 'an integer from 0 to 65535', 'ERR_PORT')
    }
    if (!Array.isArray(seeds) && typeof seeds !== 'function') {
      throw refuse('seeds', seeds, 'an array of addresses, or a function that returns one', 'ERR_ADDRESS')
    }
    this.#settings = checkOptions(options)
    const { address, bind, addressMap, security, snapshot, gossip, random, transport, http, server } = this.#settings
    this.#port = port
    this.#name = formatAddress(address, port)
    this.#clock = this.#settings.clock ?? systemClock
    this.#server = server && UserServer.of(server)
    this.#stamps = new Stamps(() => this.#clock.wall())
    this.#agenda = new Agenda(this.#clock)
    this.#earlyEvents = new EarlyEvents(gossip.maxEventBytes)
    this.#rejections = new Rejections(
      () => this.#clock.now(),
      (rejection) => {
        log('%s rejected %d, among them from %s: %s', this.#name, rejection.count, rejection.address, rejection.reason)
        this.announceIn('peer', 'rejected', rejection)
      },
    )
    const randomSource = random ?? systemRandom()
    const signatures = security instanceof Certificates ? new CertificateSignatures(security) : undefined
    // not from `randomSource`: the seed changes no result, so repeatable runs do not need it
    const hashSeed = Math.floor(Math.random() * 2 ** 31)
    this.#gossip = new Gossip({ ...gossip, hashSeed }, randomSource, signatures)
    this.#refusals = new SeedRefusals({
      now: () => this.#clock.now(),
      seeds: () => this.#host.seeds(),
      isJoined: (seed) => this.#gossip.isJoined(seed),
      liveCount: () => this.#gossip.peers('live').length,
    })
    const machine = { gossip: this.#gossip, transport: transport ?? new SocketTransport(), clock: this.#clock }
    this.#counters = new Counters({ ...machine, rejections: this.#rejections })
    this.#host = new Host({
      ...machine,
      copiesFrames: transport !== undefined,
      owner: {
        notices: (batch) => (this.#layers.isRunning ? this.#layers : this.#delivery).notices(batch),
        frame: (bytes, from) => this.#layers.frame(bytes, from),
        linkUp: (peer) => {
          if (channel.linkUp.hasSubscribers) channel.linkUp.publish({ self: this.#name, peer })
          this.#layers.linkUp(peer)
        },
        linkDown: (peer, how) => {
          if (channel.linkDown.hasSubscribers) channel.linkDown.publish({ self: this.#name, peer, how })
          this.#layers.linkDown(peer, how)
        },
        drained: (peer) => this.#layers.drained(peer),
        rejected: (from, reason) => this.#rejected(from, reason),
        failed: (error) => this.report(error),
        ...(http && { http: (socket, head) => this.#accept(socket, head) }),
        server: this.#server,
      },
      address,
      bind,
      findsAddress: this.#settings.findsAddress,
      addressMap,
      security,
      snapshot,
    })
    this.#state = new ClusterState({
      gossip: this.#gossip,
      clock: this.#clock,
      metadata: options.metadata,
      seeds: () => this.#host.seeds(),
      refusals: this.#refusals,
      rejected: (from, reason) => this.#rejected(from, reason),
    })
    this.#delivery = new Delivery({
      announcer: this.announcer,
      gossip: this.#gossip,
      clock: this.#clock,
      state: this.#state,
      stamps: this.#stamps,
      isRunning: () => this.#running,
      deletionOf: (key) => this.#shared.deletionOf(key),
      wrote: () => this.#host.kick(),
      joined: () => this.#joined.resolve(this),
      rejected: (from, reason) => this.#rejected(from, reason),
      failed: (error) => this.report(error),
    })
    this.#layers = new PeerPort({
      peer: this,
      gossip: this.#gossip,
      clock: this.#clock,
      random: randomSource,
      isReal: this.#settings.clock === undefined,
      state: this.#state,
      counters: this.#counters,
      problems: new Problems(this.#clock, () => this.#name, this.#settings.logger),
      user: this.#delivery,
      changed: () => this.#host.kick(),
      send: (to, parts) => this.#host.send(to, parts),
      backlog: (to) => this.#host.backlog(to),
      isConnected: (to) => this.#host.isConnected(to),
      rejected: (from, reason) => this.#rejected(from, reason),
    })
    this.#shared = new Shared({
      gossip: this.#gossip,
      clock: this.#clock,
      random: randomSource,
      stamps: this.#stamps,
      state: this.#state,
      name: () => this.#name,
      maxValueBytes: this.#settings.maxValueBytes,
      wrote: () => this.#host.kick(),
      deleted: (key) => this.#delivery.beliefs.deleted(key),
      checkName: (name, what) => this.#checkName(name, what),
      failed: (error) => this.report(error),
      call: (run, name, values) => this.call(run, name, values),
      stream: (given, subscribe) => this.#stream(given, subscribe),
    })
    this.#layers.observe(this.#layers.own(Shared, () => this.#shared))
    // in virtual time it runs only for a logger or HTTP, so that other runs keep their course
    if (this.#layers.isReal || http || this.#settings.logger) {
      this.#layers.observe(
        this.#layers.own(
          Diagnosis,
          () =>
            new Diagnosis({
              ...machine,
              problems: this.#layers.problems,
              seeds: () => this.#host.seeds(),
              advertise: (name, value) => this.#layers.advertise(name, value),
            }),
        ),
      )
    }
    this.#host.seed(seeds)
    if (this.#settings.emitValueOnHeartBeat) {
      let count = 0
      this.every(gossip.heartbeatIntervalMs, () => {
        count++
        for (const peer of this.livePeers()) this.#delivery.set(peer, '__heartbeat__', count, undefined)
      })
    }
  }

  /** Name of this peer: `127.0.0.1:9000`, `[::1]:9000`. With port 0 or `auto` it is final once it has started. */
  get name(): string {
    return this.#name
  }

  /** The same as {@link Telepathine.name}. */
  get peer_name(): string {
    return this.#name
  }

  /** Host under which other peers reach this one. */
  get address(): string {
    return this.#settings.findsAddress ? parseAddress(this.#name).host : this.#settings.address
  }

  /** Port for TCP and UDP; 0 until the system has assigned one. */
  get port(): number {
    return this.#port
  }

  /** Name of the cluster. Peers of clusters with different names never mix. */
  get cluster(): string {
    return this.#settings.gossip.cluster
  }

  /** How many messages and connections were refused. `peer:rejected` reports a sample of them. */
  get rejections(): number {
    return this.#rejections.total
  }

  /**
   * Binds the port and joins the cluster. Then it calls `callback`, emits `start`, and resolves
   * {@link Telepathine.ready}. If binding fails, it emits `error` and rejects `ready()`; handling one of them is
   * enough. `start` may be called again then. On a starting or running peer it has no effect.
   */
  start(callback?: (this: this, peer: this) => unknown): this {
    if (callback !== undefined) this.#callbacks.add(handler(callback) as (peer: Telepathine) => unknown)
    this.#departure?.endWait()
    if (this.#phase === 'running') {
      queueMicrotask(() => this.#greet())
    } else if (this.#phase !== 'starting') {
      hasStarted(this)
      this.#phase = 'starting'
      this.#left = false
      this.#ready = this.#ready.renewed()
      this.#joined = this.#joined.renewed()
      this.#starting = new AbortController()
      this.#begun = this.#begin(this.#starting.signal)
    }
    return this
  }

  /**
   * Resolves once the port is bound. Rejects with the system's error (`EADDRINUSE` …), or with `ERR_STOPPED` if the
   * peer was stopped. Waits for `start()`; a process that ends before that prints a warning.
   */
  ready(): Promise<this> {
    if (this.#phase === 'idle' && !this.#left) warnIfUnstarted(this, () => this.#phase === 'idle')
    return this.#ready.promise as Promise<this>
  }

  /**
   * Resolves once this peer holds what its cluster held when it came: all peers, with their keys. Handlers of `know`
   * have been called for them. Resolves at once without seeds, and alone if no seed answers within 5 seconds. If a
   * transfer stalls for 5 seconds, it resolves with what has arrived; {@link Telepathine.isComplete} is false then.
   *
   * Waits for `start()`, and rejects like {@link Telepathine.ready}.
   */
  joined(): Promise<this> {
    return this.#joined.promise as Promise<this>
  }

  /**
   * Whether this peer holds what its cluster held when it came, or is alone. False while it joins, and after
   * {@link Telepathine.joined} has given up with a part, until the rest has arrived.
   */
  get isComplete(): boolean {
    return this.#running && this.#gossip.isComplete
  }

  /**
   * Leaves the cluster, waits until the live peers have confirmed all own writes, and closes everything: sockets,
   * timers, streams. Emits `stop` and resolves when done. Other peers see `peer:stop` right after the last write.
   *
   * Unconfirmed messages of Socket.IO servers, servents and mappers go out first, within the same time limit. The peer
   * runs until then.
   *
   * Own keys stay readable, and no other peer is known. `set`, `delete` and `say` throw `ERR_STOPPED` until the next
   * `start`. Handlers, own keys, seeds and repeated timers are kept for that.
   *
   * @throws TelepathineError `ERR_OPTION`. With the option `timeoutMS`, `ERR_TIMEOUT` (by rejection) if some peers have
   * not confirmed the last writes by then. The peer has stopped all the same.
   */
  stop(options?: StopOptions): Promise<void> {
    const { drainMS, timeoutMS, isTimeoutGiven } = checkStopOptions(options)
    const waiting = this.#departure?.waiting
    if (this.#running && (this.#draining ?? waiting) === undefined) this.#departure = new Departure(timeoutMS)
    const departure = this.#phase === 'running' || this.#phase === 'stopping' ? this.#departure : undefined
    if (isTimeoutGiven) departure?.limit(timeoutMS)
    const stopped = waiting ?? (drainMS > 0 && this.#running ? this.#drain(drainMS) : this.#stopAfterLayers())
    return isTimeoutGiven && departure !== undefined ? stopped.then(() => departure.check()) : stopped
  }

  #stopAfterLayers(): Promise<void> {
    this.#drained?.()
    const pending = this.#running ? this.#layers.beforeStop() : []
    if (pending.length > 0) this.#http?.drain()
    return this.#departure?.waitFor(pending, this.#clock, () => this.#stop()) ?? this.#stop()
  }

  #stop(): Promise<void> {
    if (this.#phase === 'stopping') return this.#ended
    for (const stream of this.#streams) stream.end()
    if (this.#phase === 'running') this.#layers.stopping()
    const stopped = new TelepathineError('ERR_STOPPED', `${this.#name} was stopped`)
    if (this.#phase === 'starting') {
      this.#phase = 'stopping'
      this.#left = this.#departure !== undefined
      this.#starting.abort(stopped)
      this.#ended = this.#begun.then(() => this.#close())
    } else if (this.#phase === 'running') {
      this.#phase = 'stopping'
      this.#left = true
      this.#agenda.stop()
      this.#ended = this.#end()
    }
    this.#ready = this.#ready.renewed()
    this.#ready.reject(stopped, true)
    this.#joined = this.#joined.renewed()
    this.#joined.reject(stopped, true)
    return this.#ended
  }

  /** The same as {@link Telepathine.stop}, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop()
  }

  /**
   * Sets a key of this peer; all other peers receive it. Functions, symbols and circular values are refused.
   *
   * @param expiresAt unix time in milliseconds at which the key expires everywhere; default never. A number that
   * looks like a duration or like seconds has passed, so the key expires at once, with a process warning.
   * @returns false if too much waits to be sent: the key is set, but wait for `drain` before you continue
   * @throws TelepathineError `ERR_KEY`, `ERR_VALUE` (also for an invalid `expiresAt`), `ERR_TOO_LARGE`, `ERR_OVERLOAD`
   * at the hard limit, `ERR_STOPPED`. Nothing has changed then.
   */
  set(key: string, value: unknown, expiresAt?: number): boolean {
    this.#checkName(key, 'key')
    const ttlMs = this.#timeLeft(expiresAt)
    const bytes = encodeValue(value, this.#settings.maxValueBytes, stampBytes)
    const known = Math.max(this.#delivery.beliefs.knownStamp(key), this.#shared.deletionOf(key))
    this.#stamps.write(bytes, known)
    const room = this.#gossip.set(storedKey(key), bytes, ttlMs, this.#clock.now())
    this.#counters.own.set++
    if (!room) this.#delivery.backpressure('held')
    this.#host.kick()
    this.#layers.wrote('set', key, value, expiresAt)
    return room
  }

  /**
   * Deletes a key of this peer everywhere. Returns whether it existed. If this peer believes the key, all others that
   * believe it delete it too.
   * @throws TelepathineError `ERR_KEY`, `ERR_STOPPED`
   */
  delete(key: string): boolean {
    this.#checkName(key, 'key')
    const believed = this.#delivery.beliefs.knownStamp(key)
    const existed = this.#gossip.delete(storedKey(key), this.#clock.now())
    if (existed && believed > 0) this.#shared.rememberDeletion(key, believed)
    if (existed) this.#counters.own.delete++
    this.#host.kick()
    if (existed) this.#layers.wrote('delete', key)
    return existed
  }

  /** The value of a key of this peer, or undefined. */
  get<T = unknown>(key: string): T | undefined {
    return this.#state.read(this.#gossip.name, key) as T | undefined
  }

  /** The keys of this peer. */
  keys(): string[] {
    return this.#state.keys(this.#gossip.name)
  }

  /** The value of another peer's key, from the local copy; undefined for an unknown peer or key. */
  getRemote<T = unknown>(peer: string, key: string): T | undefined {
    return this.#state.read(this.#idOf(peer), key) as T | undefined
  }

  /** The keys of another peer, from the local copy; none for an unknown peer. */
  getRemoteKeys(peer: string): string[] {
    return this.#state.keys(this.#idOf(peer))
  }

  /** All `[key, value]` of a peer, from the local copy; by default of this peer. */
  *entries(peer: string = this.#name): IterableIterator<[key: string, value: unknown]> {
    for (const key of this.getRemoteKeys(peer)) {
      const bytes = this.#gossip.get(this.#idOf(peer), storedKey(key), this.#clock.now())?.value
      if (bytes) yield [key, this.#state.read(this.#idOf(peer), key)]
    }
  }

  /** Names of all other known peers, live and dead. */
  allPeers(): string[] {
    return this.#gossip.peers('all')
  }

  /** Names of the other live peers. */
  livePeers(): string[] {
    return this.#gossip.peers('live')
  }

  /** Names of the other peers that failed or left and are not forgotten yet. */
  deadPeers(): string[] {
    return this.#gossip.peers('dead')
  }

  /**
   * Adds a seed. Returns false for this peer's own address and for a known peer.
   * @throws TelepathineError `ERR_ADDRESS`
   */
  addPeer(address: string): boolean {
    const isNew = this.#host.join(address, this.#name)
    if (this.#running && !this.#gossip.hasJoined) this.#joined = this.#joined.renewed()
    return isNew
  }

  /** Starts an exchange with another peer now instead of at the next interval. */
  gossipNow(): void {
    this.#gossip.exchange(this.#clock.now())
    this.#host.kick()
  }

  /**
   * Sends an event. Every other peer hears it once, in the order of the calls, and so do peers that join within
   * `durationMS`, unless `newcomers` is false.
   *
   * @param options `{ durationMS, buffer, newcomers }`, or the duration in milliseconds
   * @param buffer beside a duration: whether the event waits for the next exchange, which costs next to nothing
   * @returns as {@link Telepathine.set}
   * @throws TelepathineError as {@link Telepathine.set}; `ERR_OPTION` for an invalid option
   */
  say(event: string, data?: unknown, options: number | SayOptions = eventDurationMs, buffer = false): boolean {
    this.#checkName(event, 'event')
    if (typeof options === 'object' && options !== null) {
      const checked = checkSayOptions(options)
      return this.#say(event, data, checked.durationMS, checked.buffer, checked.newcomers)
    }
    return this.#say(event, data, tolerateDuration('durationMS', coerceDuration('durationMS', options)), buffer, true)
  }

  #say(event: string, data: unknown, durationMS: number, buffer: boolean, newcomers: boolean): boolean {
    const bytes = encodeValue(data, this.#settings.maxValueBytes)
    const now = this.#clock.now()
    if (!this.#gossip.isMember) {
      this.#earlyEvents.add({ name: event, expiresAt: now + durationMS, forNewcomers: newcomers }, bytes)
    }
    const room = this.#gossip.say(event, bytes, durationMS, buffer, now, newcomers)
    this.#counters.own.say++
    if (!room) this.#delivery.backpressure('held')
    this.#host.kick()
    this.#layers.wrote('say', event, data)
    return room
  }

  /**
   * Calls a handler with `(data, fromPeer)` for each event of that name from another peer. In the name, the segment `*`
   * matches any one segment and `**` any number. `this.event` is the event's name.
   *
   * @returns a function that removes the handler
   */
  hear<T = unknown>(event: string, heard: HearHandler<T>): () => void {
    return this.#delivery.hears.add(pattern(event), handler(heard))
  }

  /** As {@link Telepathine.hear}, for the first matching event only. */
  hearOnce<T = unknown>(event: string, heard: HearHandler<T>): () => void {
    handler(heard)
    const off = this.hear<T>(event, function (data, fromPeer) {
      off()
      return heard.call(this, data, fromPeer)
    })
    return off
  }

  /**
   * Calls a handler with `(peer, value, key, expiresAt)` when another peer sets a key. Wildcards work as in
   * {@link Telepathine.hear}.
   *
   * @returns a function that removes the handler
   */
  know<T = unknown>(key: string, known: KnowHandler<T>): () => void {
    return this.#delivery.knows.add(pattern(key), handler(known))
  }

  /**
   * Adopts the values that other peers set, and those known already, as own values. Of several writers the last one
   * wins on every peer, by a hybrid logical clock. The handler is called with `(peer, value, key, expiresAt)` when an
   * adopted value differs from the own one.
   *
   * @param key may contain wildcards, as in {@link Telepathine.hear}
   * @returns a function that ends it; the value stays
   */
  believe<T = unknown>(key: string, believed?: KnowHandler<T>): () => void {
    return this.#delivery.beliefs.add(pattern(key), believed === undefined ? () => undefined : handler(believed))
  }

  /**
   * A map that all peers share: each can change it, and of several writes to a key the last one wins everywhere. Every
   * call with the same name returns the same object.
   *
   * ```ts
   * const settings = peer.map('settings')
   * settings.on('change', (key, value, by) => console.log(key, value, by))
   * settings.set('mode', 'night')
   * ```
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  map<V = unknown>(name: string, options: SharedMapOptions = {}): SharedMap<V> {
    return this.#shared.map(name, options) as SharedMap<V>
  }

  /**
   * Who is where, for example users and their connections. An entry lasts until it is ended or its peer is gone.
   *
   * ```ts
   * const online = peer.presence('users')
   * const gone = online.track('anna', { tab: 3 })
   * online.list() // anna: on this peer, in tab 3
   * gone()
   * ```
   *
   * @throws TelepathineError `ERR_KEY`
   */
  presence<M = unknown>(name: string): Presence<M> {
    return this.#shared.presence(name) as unknown as Presence<M>
  }

  /**
   * A counter that all peers share. It keeps what was added by peers that are gone.
   *
   * @throws TelepathineError `ERR_KEY`
   */
  counter(name: string): Counter {
    return this.#shared.counter(name)
  }

  /** Calls `run` once, `ms` after the start, or from now if the peer runs. `this` is the peer. A stop cancels it. */
  after(ms: number, run: (this: this) => unknown): this {
    return this.#schedule(ms, run, false)
  }

  /** Calls `run` every `ms` while the peer runs. `this` is the peer. */
  every(ms: number, run: (this: this) => unknown): this {
    return this.#schedule(ms, run, true)
  }

  /**
   * Changes by other peers as an async iterator, from now on. It ends without an error when `signal` aborts or the peer
   * stops. For a slow reader it drops the oldest changes and counts them in {@link Stream.missed}.
   *
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`
   */
  watch(key: string, options: StreamOptions = {}): Stream<Known> {
    return this.#stream(streamOptions.watch.read(options), (push) =>
      this.know(key, (peer, value, name, expiresAt) => push({ peer, key: name, value, expiresAt })),
    )
  }

  /** Events of other peers as an async iterator; as {@link Telepathine.watch}. */
  listen(event: string, options: StreamOptions = {}): Stream<Heard> {
    return this.#stream(streamOptions.listen.read(options), (push) =>
      this.hear(event, function (data, from) {
        push({ event: this.event, data, from })
      }),
    )
  }

  /** Adds a listener, with the wildcards of EventEmitter2: `*` for one segment, `**` for any number. */
  override on<E extends keyof TelepathineEvents>(
    name: E,
    listener: (this: this, ...values: TelepathineEvents[E]) => unknown,
    options?: boolean | OnOptions,
  ): this
  /** As above, for names with keys and events, for patterns, and for events of your own. */
  override on(name: event | eventNS, listener: ListenerFn, options?: boolean | OnOptions): this
  override on(name: event | eventNS, listener: ListenerFn, options?: boolean | OnOptions): this {
    return super.on(name, listener, options) as this
  }

  /** Adds a listener for the next time only. */
  override once<E extends keyof TelepathineEvents>(
    name: E,
    listener: (this: this, ...values: TelepathineEvents[E]) => unknown,
    options?: true | OnOptions,
  ): this
  /** As above, for names with keys and events, for patterns, and for events of your own. */
  override once(name: event | eventNS, listener: ListenerFn, options?: true | OnOptions): this
  override once(name: event | eventNS, listener: ListenerFn, options?: true | OnOptions): this {
    return super.once(name, listener, options) as this
  }

  /**
   * Replaces the keys of a running peer with the option `network`, or the certificates of one with `tls`. Connections
   * that used a removed key or authority are closed in good order and opened again. Nothing is lost.
   *
   * To change a cluster's key, go from `old` to `[old, new]` on all peers, then to `[new, old]` on all, then to `new`.
   * @throws TelepathineError `ERR_OPTION`, also without those options. Nothing has changed then.
   */
  rekey(secret: string | readonly string[] | CertificateOptions): void {
    const { security } = this.#settings
    if (security === undefined) {
      throw new TelepathineError('ERR_OPTION', `${this.#name} has neither network nor tls: give one when it is made`)
    }
    if (security instanceof Keyring) security.replace(checkKeys(secret))
    else checkCertificates(secret, (checked) => security.replace(checked))
    this.#host.renew()
  }

  /** Reports the peer as not ready, and stops it after `ms` or at the next `stop()`. */
  #drain(ms: number): Promise<void> {
    this.#http?.drain()
    this.#draining ??= awaited(
      this.#clock,
      new Promise<void>((resolve) => {
        const cancel = afterLong(this.#clock, ms, resolve)
        this.#drained = () => {
          cancel()
          resolve()
        }
      }),
    ).then(() => {
      const stopped = this.stop()
      this.#draining = this.#drained = undefined
      return stopped
    })
    return this.#draining
  }

  get #running(): boolean {
    return this.#phase === 'running'
  }

  /** Never rejects: errors go to `error` and `ready()`. */
  async #begin(signal: AbortSignal): Promise<void> {
    try {
      await this.#ended
      this.#refusals.start()
      if (this.#settings.http) await this.#openHTTP(this.#settings.http)
      this.#server?.take(this.#settings.http?.path, this.#http)
      this.#name = await this.#host.start(this.#port, signal).catch((error: unknown) => {
        throw this.#server?.failed(error) ?? error
      })
      const now = this.#clock.now()
      for (const { name, data, expiresAt, forNewcomers } of this.#earlyEvents.take(now)) {
        this.#gossip.say(name, data, expiresAt - now, false, now, forNewcomers)
      }
      this.#host.kick()
      this.#port = parseAddress(this.#name).port
      if (signal.aborted) return
      warnIfOpen(this.#settings)
      this.#phase = 'running'
      this.#agenda.start()
      this.#layers.started()
      this.#greet()
      // a callback may have stopped the peer
      if (!this.#running) return
      this.announce('start', this)
      this.#ready.resolve(this)
      log('%s runs', this.#name)
    } catch (error) {
      if (signal.aborted) return
      await this.#closeHTTP()
      this.#phase = 'idle'
      log('%s cannot start: %s', this.#name, error)
      const ready = this.#ready
      this.#joined.reject(error, true)
      ready.reject(error, this.announce('error', error))
    }
  }

  async #openHTTP(settings: HTTPSettings): Promise<void> {
    // Visitors of a server come from everywhere, and through a proxy they look local.
    const isLocal = this.#server === undefined && isLoopback(this.#settings.bind)
    this.#http = await serveHTTP(this.#layers, { ...settings, isLocal })
  }

  #accept(socket: Socket, head: Uint8Array): void {
    if (this.#http) this.#http.accept(socket, head)
    else socket.destroy()
  }

  async #closeHTTP(): Promise<void> {
    await this.#http?.close()
    this.#http = undefined
  }

  #greet(): void {
    const callbacks = [...this.#callbacks]
    this.#callbacks.clear()
    for (const callback of callbacks) this.call(callback, 'start', [this])
  }

  async #end(): Promise<void> {
    await this.#close()
    log('%s has stopped', this.#name)
    this.announce('stop', this)
  }

  async #close(): Promise<void> {
    // HTTP answers with a refusal until the port is closed
    await this.#http?.close()
    const departure = this.#departure
    const unconfirmed = await this.#host.stop(departure?.timeoutMs ?? 0)
    departure?.ended(this.#name, unconfirmed)
    this.#http = undefined
    if (this.#phase === 'stopping') this.#phase = 'idle'
  }

  #rejected(address: string, reason: string): void {
    const diagnosis = this.#layers.owned(Diagnosis)
    if (diagnosis?.explains(reason) === true) return
    diagnosis?.rejected(address, reason)
    if (channel.rejected.hasSubscribers) {
      channel.rejected.publish({ self: this.#name, address, reason, kind: kindOf(reason) })
    }
    this.#refusals.add(address, reason)
    this.#rejections.add(address, reason)
  }

  /**
   * All that the protocol knows of a peer, this one included. For the simulator.
   *
   * @internal
   */
  protected viewOf(peer: string): PeerView | undefined {
    return this.#gossip.peer(this.#idOf(peer))
  }

  /** Own keys can be read under the peer's name before that is final. */
  #idOf(peer: string): string {
    return peer === this.#name ? this.#gossip.name : peer
  }

  #timeLeft(expiresAt: number | undefined): number | undefined {
    if (expiresAt === undefined || expiresAt === Infinity) return undefined
    const wall = this.#clock.wall()
    return tolerateMoment('expiresAt', expiresAt, wall, 'ERR_VALUE') - wall
  }

  #checkName(name: unknown, what: string): void {
    if (this.#left || this.#phase === 'stopping') {
      throw new TelepathineError('ERR_STOPPED', `${this.#name} is stopped; start() it again first`)
    }
    if (typeof name === 'string' && name.length > 0) return
    throw refuse(what, name, 'a string that is not empty', 'ERR_KEY')
  }

  #schedule(given: number, run: (this: this) => unknown, repeats: boolean): this {
    const ms = coerceDuration(repeats ? 'ms of every()' : 'ms of after()', given)
    if (typeof ms !== 'number' || !(ms >= 0 && ms <= delayMsMax)) {
      throw refuse('ms', given, `milliseconds from 0 to ${delayMsMax}`)
    }
    handler(run)
    this.#agenda.add(ms, () => this.call(run, '', []), repeats)
    return this
  }

  #stream<T>(options: StreamOptions, subscribe: (push: (item: T) => void) => () => void): Stream<T> {
    const stream = new Stream<T>(options, subscribe, (ended) => this.#streams.delete(ended))
    if (!stream.hasEnded) this.#streams.add(stream)
    return stream
  }
}

/** Handles an event of another peer. `this.event` is its name. */
export type HearHandler<T = unknown> = (this: Telepathine, data: T, fromPeer: string) => unknown

/** Handles a key that another peer set. `this.event` is the key. `expiresAt` is unix time in milliseconds. */
export type KnowHandler<T = unknown> = (
  this: Telepathine,
  peer: string,
  value: T,
  key: string,
  expiresAt: number | undefined,
) => unknown

/**
 * The events of a {@link Telepathine} and their arguments, in this order. Each key and event of other peers also has a
 * name of its own: `set:<key>` with `(peer, value, expiresAt)`, and `say:<event>` with `(data, fromPeer)`. Wildcards
 * are those of EventEmitter2.
 */
export interface TelepathineEvents {
  /** This peer is bound and running. */
  start: [peer: Telepathine]
  /** This peer has closed everything. */
  stop: [peer: Telepathine]
  /** Another peer set a key. */
  set: [peer: string, key: string, value: unknown, expiresAt: number | undefined]
  /** Another peer deleted a key. Also for each key of a peer that restarts or is forgotten. */
  delete: [peer: string, key: string]
  /** A key expired. `peer` is its owner, which can be this peer. */
  'key:expired': [peer: string, key: string, value: unknown, expiresAt: number]
  /** A peer was discovered, or returned with a new incarnation. */
  'peer:new': [peer: PeerInfo]
  /** A peer is alive. */
  'peer:start': [name: string]
  /** A peer left or failed. */
  'peer:stop': [name: string, reason: StopReason]
  /** A peer was dead for `forgetAfterMS`, and its data were removed. */
  'peer:forgotten': [name: string]
  /**
   * A message or connection was refused: wrong cluster or key, malformed, or over a limit. Reported once in 10 s for
   * each host and reason, and at most 16 times in all; {@link Telepathine.rejections} counts everything.
   */
  'peer:rejected': [rejection: Rejection]
  /** Events of a peer were lost to a limit before they arrived. */
  'events:missed': [peer: string, count: number]
  /** Most of the backlog has been sent: `set` and `say` return true again. */
  drain: []
  /** Binding failed, a handler threw, or a socket, the snapshot file or the seed function failed. */
  error: [error: Error]
}

/** Channels for observers; see `diagnostics.ts`. */
const channel = {
  rejected: channels['telepathine:rejected'],
  linkUp: channels['telepathine:link:up'],
  linkDown: channels['telepathine:link:down'],
}

function pattern(name: unknown): string {
  if (typeof name === 'string' && name.length > 0) return name
  throw refuse('name', name, 'a string that is not empty', 'ERR_KEY')
}

function handler<F>(value: F): F {
  if (typeof value === 'function') return value
  throw refuse('handler', value, 'a function')
}
