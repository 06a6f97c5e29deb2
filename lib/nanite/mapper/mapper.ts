import { randomBytes } from 'node:crypto'
import { awaited } from '../../common/time/clock.js'
import { StallWatch } from '../../common/time/stall-watch.js'
import { type PeerPort, portOf } from '../../peer/port.js'
import { TelepathineError } from '../../common/errors.js'
import type { Random } from '../../common/pure/random.js'
import type { Telepathine } from '../../telepathine.js'
import { outsideRequest } from '../../common/async/context.js'
import { Dispatcher, type Queue } from '../../work/index.js'
import { EncodedValue } from '../../work/wire/payload.js'
import { AgentRegistry, type KnownAgent } from './agent-registry.js'
import { Courier, outOfReach } from './courier.js'
import { Job, type Callback } from './job.js'
import { ErrorEvents } from '../losses.js'
import { checkRoute } from '../names.js'
import { OfflineQueue } from './offline.js'
import {
  graceMsDefault,
  mapperSettings,
  requestArguments,
  requestSettings,
  stopSettings,
  type MapperSettings,
  type RequestSettings,
} from '../options.js'
import { lossOf, type Failure, type Order } from './order.js'
import { PendingOrders, type Goal } from './pending.js'
import { QueuedOrders } from './queued.js'
import { AgentSelector } from './selectors.js'
import type { Candidate, How, PushOptions, RequestOptions, StopOptions } from '../types.js'
import { encodeRequest } from '../wire.js'
import { OwnStop, repeatedGrace } from '../../peer/own-stop.js'
import { partsOf } from '../../work/dispatcher.js'
import { reportAborted } from '../../peer/health/aborted.js'

/** Callbacks that a {@link Mapper} invokes as agents come and go. */
export interface MapperCallbacks {
  /** Called when an agent becomes available. */
  register?: ((identity: string, mapper: Mapper) => unknown) | undefined
  /** Called when an agent stops. */
  unregister?: ((identity: string, mapper: Mapper) => unknown) | undefined
  /** Called when an agent fails or stops responding, and is no longer selected. Return `false` to keep it listed. */
  timeout?: ((identity: string, mapper: Mapper) => unknown) | undefined
}

/** Options for {@link Mapper}. */
export interface MapperOptions {
  /**
   * How long an agent can be unresponsive before it is considered gone, in seconds. Must be greater than 0 and at most
   * 86,400. Default: 15.
   */
  agent_timeout?: number | undefined
  /** Alias for {@link MapperOptions.agent_timeout}. */
  agentTimeout?: number | undefined
  /** Whether requests wait when no agent is available. They wait in the queue if there is one. Default: `false`. */
  offline_failsafe?: boolean | undefined
  /** Alias for {@link MapperOptions.offline_failsafe}. */
  offlineFailsafe?: boolean | undefined
  /** Whether to send requests through the queue. See {@link PushOptions.persistent}. Default: `false`. */
  persistent?: boolean | undefined
  /** The queue to store requests in, from `openQueue`. Not needed if one of the peer's dispatchers has a queue. */
  queue?: Queue | undefined
  /**
   * The maximum interval between delivery attempts for waiting requests, in seconds. Must be greater than 0 and at most
   * 86,400. Default: 10.
   */
  offline_redelivery_frequency?: number | undefined
  /** Alias for {@link MapperOptions.offline_redelivery_frequency}. */
  offlineRedeliveryFrequency?: number | undefined
  /**
   * The timeout for requests that don't set their own, in milliseconds. It doesn't apply to pushes. Default: 30,000, or
   * no limit for persistent requests.
   */
  timeout?: number | undefined
  /** Callbacks to invoke as agents come and go. */
  callbacks?: MapperCallbacks | undefined
}

/** Largest encoded request, as for the calls of a dispatcher. */
const requestBytesMax = 64 << 20

const mapperStopped: Failure = { code: 'ERR_STOPPED', message: 'the mapper was stopped' }

/**
 * Routes requests to agents. A mapper tracks the reachable agents, their routes and their load, and selects among them
 * for each request. You can run any number of mappers on any peers, because they don't need to coordinate.
 *
 * ```ts
 * const mapper = new Mapper(peer)
 * const token = mapper.request('/mock/list', 'a filter', (results) => console.log(results))
 * ```
 */
export class Mapper {
  readonly #peer: Telepathine
  readonly #port: PeerPort
  readonly #settings: MapperSettings
  readonly #registry: AgentRegistry
  readonly #random: Random
  readonly #reporter: ErrorEvents
  readonly #pending: PendingOrders
  readonly #stalls: StallWatch
  readonly #courier: Courier
  readonly #offline: OfflineQueue<Order>
  readonly #queued: QueuedOrders
  readonly #unobserve: () => void
  readonly #unregister: () => void
  readonly #ownStop: OwnStop
  #isOpen = false
  #isStopped = false
  /** What the stop waits for. */
  #goal: Goal = 'handed over'

  /**
   * Creates a mapper on `peer`.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` if the peer or an option is invalid.
   */
  constructor(peer: Telepathine, options: MapperOptions = {}) {
    this.#settings = mapperSettings(options)
    this.#port = portOf(peer)
    this.#peer = peer
    const { queue, redeliveryMs, agentTimeoutMs } = this.#settings
    const { clock, random } = this.#port
    const failed = (order: Order, agent: string, failure: Failure): void => this.#fail(order, agent, failure)
    const work = new Dispatcher(peer, queue === undefined ? {} : { queue })
    // Pushes need no limit here, because the capacity of the agents bounds them.
    const pushes = new Dispatcher(peer, { maxPending: 10_000_000 })
    for (const each of [work, pushes]) partsOf(each).lifecycle.detach()
    this.#random = random.fork('nanite')
    this.#reporter = new ErrorEvents(peer)
    this.#pending = new PendingOrders(clock)
    this.#queued = new QueuedOrders({ clock, work, pending: this.#pending, failed })
    this.#offline = new OfflineQueue(clock, redeliveryMs, (order) => outsideRequest(() => this.#redeliver(order)))
    this.#registry = new AgentRegistry(peer, this.#port, agentTimeoutMs, {
      registered: (agent) => this.#registered(agent),
      unregistered: ({ identity }) => this.#notify('unregister', identity),
      advertised: () => this.#agentsChanged(),
      timedOut: ({ identity }) => this.#notify('timeout', identity) !== false,
    })
    this.#stalls = new StallWatch(this.#port.pulse)
    this.#courier = new Courier({
      clock,
      stalls: this.#stalls,
      registry: this.#registry,
      selector: new AgentSelector(this.#random),
      requests: work,
      pushes,
      failed,
      stranded: (order, agent, failure) => this.#stranded(order, agent, failure),
      reopen: (order) => this.#reopen(order),
    })
    this.#unobserve = this.#port.observe({
      started: () => this.#stalls.start(),
      stopping: () => {
        this.#stalls.stop()
        queueMicrotask(() => this.#peerStopped())
      },
    })
    this.#unregister = this.#port.stops.add({
      // The callback of a pending request runs outside any handler, and may make further calls.
      needsCalls: () => this.#pending.size > 0,
      flush: () => (this.#pending.are('handed over') ? undefined : this.#pending.until('handed over', Infinity)),
      close: () => {
        this.#pending.endWaits()
        return this.stop({ grace: 0 })
      },
    })
    this.#ownStop = new OwnStop(this.#port, {
      hasWork: () => this.#pending.size > 0,
      run: () => this.#stop(),
      abort: () => {
        this.#pending.endWaits()
        for (const each of [work, pushes]) partsOf(each).lifecycle.endGraces()
      },
    })
    this.#registry.open()
    this.#isOpen = true
  }

  /** The mapper's identity, which is the name of its peer. */
  get identity(): string {
    return this.#peer.name
  }

  /** The number of unfinished requests, plus pushes that haven't yet been accepted by an agent or the queue. */
  get pending(): number {
    return this.#pending.size
  }

  /** Returns the reachable agents in no particular order. Pass a route as `type` to list only agents that serve it. */
  agents(type?: string): Candidate[] {
    if (type !== undefined) return [...this.#registry.candidates(checkRoute(type))]
    return Array.from(this.#registry.agents.values()).filter(({ isAvailable }) => isAvailable)
  }

  /**
   * Sends a request without a payload. Other overloads accept a payload, followed by a selector or
   * {@link RequestOptions}.
   *
   * @param type The route. `/foo/bar` calls the `Foo` actor's `bar` action, and `/foo` calls its `index` action.
   * @param callback Called once, asynchronously, with the results.
   * @returns The request's token (see {@link Job.token} and {@link Deliverable.token}), or `'offline'` if the request
   *   is waiting for an agent. If no agent can serve it, returns `false` and never calls the callback.
   * @throws A `TelepathineError` with code `ERR_OVERLOAD` if too many requests are waiting, `ERR_KEY`, `ERR_OPTION` or
   *   `ERR_STOPPED`.
   */
  request<T = unknown>(type: string, callback?: Callback<T>): string | false
  /**
   * Sends a request with a payload.
   *
   * @param type The route. `/foo/bar` calls the `Foo` actor's `bar` action, and `/foo` calls its `index` action.
   * @param payload Any value that can be sent between peers. It is copied immediately.
   * @param callback Called once, asynchronously, with the results.
   * @returns The request's token (see {@link Job.token} and {@link Deliverable.token}), or `'offline'` if the request
   *   is waiting for an agent. If no agent can serve it, returns `false` and never calls the callback.
   * @throws A `TelepathineError` with code `ERR_OVERLOAD` if too many requests are waiting, `ERR_KEY`, `ERR_OPTION` or
   *   `ERR_STOPPED`.
   */
  request<T = unknown>(type: string, payload: unknown, callback?: Callback<T>): string | false
  /**
   * Sends a request to one or more agents.
   *
   * @param type The route. `/foo/bar` calls the `Foo` actor's `bar` action, and `/foo` calls its `index` action.
   * @param payload Any value that can be sent between peers. It is copied immediately.
   * @param how A selector or {@link RequestOptions}.
   * @param callback Called once, asynchronously, with the results.
   * @returns The request's token (see {@link Job.token} and {@link Deliverable.token}), or `'offline'` if the request
   *   is waiting for an agent. If no agent can serve it, returns `false` and never calls the callback.
   * @throws A `TelepathineError` with code `ERR_OVERLOAD` if too many requests are waiting, `ERR_KEY`, `ERR_OPTION` or
   *   `ERR_STOPPED`.
   */
  request<T = unknown>(
    type: string,
    payload: unknown,
    how: How<RequestOptions> | undefined,
    callback?: Callback<T>,
  ): string | false
  request(type: string, ...given: readonly unknown[]): string | false {
    const { payload, how, callback } = requestArguments<Callback>(given)
    const order = this.#order('request', type, payload, how, callback)
    const started = this.#start(order)
    return started === true ? order.job.token : started
  }

  /**
   * Sends a fire-and-forget request to one or more agents. If they are at capacity, the push waits until they have
   * room. Either the push runs, or the peer emits an `error` event with a {@link LostPushError}.
   *
   * @returns `'offline'` if the push is waiting for an agent to become available, `false` if no agent can serve it, or
   *   `true` otherwise. `true` doesn't mean that an agent or the queue has received it yet.
   * @throws A `TelepathineError` with code `ERR_VALUE` or `ERR_TOO_LARGE` if the payload is invalid, or any error that
   *   {@link Mapper.request} throws.
   */
  push(type: string, payload: unknown = '', how?: How<PushOptions>): boolean | 'offline' {
    return this.#start(this.#order('push', type, payload, how))
  }

  /**
   * Stops the mapper, but leaves the peer running. Waits up to `grace` milliseconds for all pending requests and
   * pushes. If you omit `grace`, it waits up to 30 seconds, and only for pushes in transit to an agent or the queue.
   * Anything still pending is then reported with `ERR_STOPPED`.
   */
  stop(options?: StopOptions): Promise<void> {
    if (this.#ownStop.stopped !== undefined) return this.#ownStop.stop(repeatedGrace(options))
    const graceMs = stopSettings(options)
    if (graceMs !== undefined) this.#goal = 'complete'
    return this.#ownStop.stop(graceMs, graceMsDefault)
  }

  /** @internal Like `stop` without `grace`, within another time. */
  stopWithin(ms: number): Promise<void> {
    return this.#ownStop.stop(undefined, ms)
  }

  /** @internal Ends the grace of the present or a later stop. */
  endGrace(): void {
    this.#ownStop.abort()
  }

  /** Calls {@link Mapper.stop}, to support `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop()
  }

  async #stop(): Promise<void> {
    const [goal, { graceMs }] = [this.#goal, this.#ownStop]
    this.#isStopped = true
    if (graceMs > 0 && !this.#pending.are(goal)) await awaited(this.#port.clock, this.#pending.until(goal, graceMs))
    // A callback below may call `stop()` again, which must find this stop under way.
    await Promise.resolve()
    this.#unobserve()
    this.#unregister()
    this.#stalls.stop()
    this.#registry.close()
    this.#queued.stop()
    for (const order of this.#offline.stop()) this.#fail(order, '', mapperStopped)
    await this.#courier.stop(mapperStopped)
  }

  #order(kind: 'request' | 'push', type: string, payload: unknown, how?: How<RequestOptions>, done?: Callback): Order {
    const settings = requestSettings(how, kind, this.#settings)
    checkRoute(type)
    if (this.#isStopped) throw new TelepathineError('ERR_STOPPED', 'this mapper is stopped; create another')
    const token = this.#token()
    let request: Order['request']
    try {
      request = EncodedValue.of(encodeRequest({ type, payload, token }), requestBytesMax)
    } catch (error) {
      request = error instanceof TelepathineError ? error : new TelepathineError('ERR_VALUE', String(error))
    }
    const [isPush, hasCallback] = [kind === 'push', done !== undefined]
    const { timeoutMs = isPush ? Infinity : hasCallback ? settings.defaultTimeoutMs : undefined } = settings
    const dueAt = timeoutMs === undefined ? undefined : this.#port.clock.now() + timeoutMs
    const job = this.#job(type, token, settings, done)
    return { isPush, hasCallback, request, settings, job, dueAt, waitsForRoom: isPush }
  }

  #job(type: string, token: string, { handler }: RequestSettings, callback?: Callback): Job {
    const failed = (error: unknown): void => this.#reporter.report(error)
    const job: Job = new Job({ token, type, callback, handler, failed, completed: () => this.#pending.delete(job) })
    return job
  }

  #start(order: Order): true | false | 'offline' {
    const { job, settings, request } = order
    if (settings.persistent) this.#queued.check(settings)
    const agents = settings.persistent ? [] : this.#courier.choose(job.type, settings)
    if (agents.length === 0 && !settings.persistent && !settings.offlineFailsafe) return false
    if (order.isPush && request instanceof Error) throw request
    const isOffline = agents.length === 0 && !settings.persistent
    const isQueued = agents.length === 0 && this.#queued.canTake(settings)
    if (isOffline && !isQueued) this.#offline.checkRoom()
    if (order.isPush || isOffline) this.#pending.checkRoom()
    this.#pending.add(order)
    if (agents.length > 0) this.#courier.deliver(order, agents)
    else if (request instanceof Error) queueMicrotask(() => this.#fail(order, '', request as TelepathineError))
    else if (isQueued) void this.#queued.add(order)
    else this.#wait(order)
    return isOffline ? 'offline' : true
  }

  /** Makes an order wait for an agent until its deadline. */
  #wait(order: Order): void {
    const { job, settings, dueAt = Infinity } = order
    order.waitsForRoom = true
    this.#pending.setInTransit(job, false)
    this.#offline.add(order, dueAt - this.#port.clock.now(), () => {
      if (settings.timeoutMs === undefined && this.#settings.timeoutMs === undefined) {
        const remedy = 'pass the timeout option, or timeout: 0 to wait indefinitely'
        const cause = `no agent served ${job.type} within the default timeout`
        this.#port.reporter.report({ code: 'ERR_TIMEOUT', subject: 'offline timeout', cause, remedy })
      }
      this.#fail(order, settings.target ?? '', { code: 'ERR_TIMEOUT', message: 'no agent served the route in time' })
    })
  }

  /** Sends an order that waits for an agent. Returns false if there is still none. */
  #redeliver(order: Order): boolean {
    try {
      const agents = this.#courier.choose(order.job.type, order.settings)
      if (agents.length === 0) return false
      this.#pending.setInTransit(order.job, order.isPush)
      this.#courier.deliver(order, agents)
    } catch (cause) {
      queueMicrotask(() => this.#fail(order, '', { code: 'ERR_HANDLER', message: 'the selector threw', cause }))
    }
    return true
  }

  /** The agent of an order has not begun it, and no other is in reach. */
  #stranded(order: Order, agent: string, failure: Failure): void {
    const { job, settings, hasCallback, isPush } = order
    if (!settings.offlineFailsafe) {
      if (!isPush || failure !== outOfReach) return this.#fail(order, agent, failure)
      // One stall or restart of the agent must not cost the whole backlog.
      job.removeTarget(agent)
      const ms = Math.min(this.#settings.agentTimeoutMs, (order.dueAt ?? Infinity) - this.#port.clock.now())
      return this.#offline.add(order, ms, () => this.#fail(order, agent, failure))
    }
    job.removeTarget(agent)
    if (!hasCallback && !isPush && settings.timeoutMs === undefined) order.dueAt = undefined
    if (this.#port.isRunning && this.#queued.canTake(settings)) void this.#queued.add(order)
    else this.#wait(order)
  }

  /** A push is pending again, after an agent had accepted it. */
  #reopen(order: Order): Order {
    const reopened = { ...order, job: this.#job(order.job.type, order.job.token, order.settings) }
    this.#pending.add(reopened)
    return reopened
  }

  #fail(order: Order, agent: string, failure: Failure): void {
    if (!order.hasCallback) this.#reporter.report(lossOf(order, agent, failure))
    else if (failure.code === 'ERR_HANDLER') this.#reporter.report(failure.cause)
    if (order.hasCallback && failure.code === 'ERR_STOPPED') reportAborted(this.#port, 'calls', order.job.type, 1)
    order.job.addMissing(agent, failure.code)
  }

  /** Offline orders stay, as the peer may start again. The process may end instead, so their number is reported. */
  #peerStopped(): void {
    const message = `${this.identity} was stopped`
    this.#courier.strandWaiting({ code: 'ERR_STOPPED', message })
    this.#pending.endWaits()
    const { size } = this.#offline
    if (size === 0 || this.#isStopped) return
    const remedy = 'start the peer again to send them, or call mapper.stop() to have each one reported'
    const waiting = `${size} requests or pushes are waiting for an agent`
    this.#reporter.report(new TelepathineError('ERR_STOPPED', `${message} while ${waiting}; ${remedy}`))
  }

  #registered({ identity }: KnownAgent): void {
    // Agents found by the constructor are reported after it has returned.
    if (this.#isOpen) this.#notify('register', identity)
    else queueMicrotask(() => this.#notify('register', identity))
    this.#agentsChanged()
  }

  #agentsChanged(): void {
    this.#offline.retrySoon()
    this.#courier.agentsChanged()
  }

  #notify(what: 'register' | 'unregister' | 'timeout', identity: string): unknown {
    try {
      return outsideRequest(() => this.#settings.callbacks[what]?.(identity, this))
    } catch (error) {
      this.#reporter.report(error)
      return undefined
    }
  }

  /** Creates a token that cannot be guessed. In a simulation it comes from the seed, so that runs are reproducible. */
  #token(): string {
    if (this.#port.isReal) return randomBytes(16).toString('hex')
    return Array.from({ length: 4 }, () =>
      this.#random
        .below(2 ** 32)
        .toString(16)
        .padStart(8, '0'),
    ).join('')
  }
}
