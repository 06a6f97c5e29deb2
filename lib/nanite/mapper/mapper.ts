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

/** Callbacks for agents that appear or disappear. */
export interface MapperCallbacks {
  /** An agent is available. */
  register?: ((identity: string, mapper: Mapper) => unknown) | undefined
  /** An agent has stopped. */
  unregister?: ((identity: string, mapper: Mapper) => unknown) | undefined
  /** An agent is silent or has failed, and is not chosen any more. Return false to keep it in the list. */
  timeout?: ((identity: string, mapper: Mapper) => unknown) | undefined
}

/** Options of a {@link Mapper}. */
export interface MapperOptions {
  /** Seconds of silence after which an agent is considered gone; above 0, up to 86,400. Default 15. */
  agent_timeout?: number | undefined
  /** The same as `agent_timeout`. */
  agentTimeout?: number | undefined
  /** Whether requests without an agent wait for one, in the queue if there is one. Default false. */
  offline_failsafe?: boolean | undefined
  /** The same as `offline_failsafe`. */
  offlineFailsafe?: boolean | undefined
  /** Whether requests go through the queue; see {@link PushOptions.persistent}. Default false. */
  persistent?: boolean | undefined
  /** The queue from `openQueue` to store requests in. Not needed if a dispatcher of the peer has one. */
  queue?: Queue | undefined
  /** Longest interval between attempts to send waiting requests, in seconds; above 0, up to 86,400. Default 10. */
  offline_redelivery_frequency?: number | undefined
  /** The same as `offline_redelivery_frequency`. */
  offlineRedeliveryFrequency?: number | undefined
  /** The `timeout` of requests, not of pushes. Default 30,000, and no limit for persistent requests. */
  timeout?: number | undefined
  /** Called when agents come and go. */
  callbacks?: MapperCallbacks | undefined
}

/** Largest encoded request, as for the calls of a dispatcher. */
const requestBytesMax = 64 << 20

const mapperStopped: Failure = { code: 'ERR_STOPPED', message: 'the mapper was stopped' }

/**
 * Sends requests to agents. It knows the agents in reach, their routes and their load, and chooses among them. Any
 * number of mappers can exist, on the same peer or on others, without coordination.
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

  /** @throws TelepathineError `ERR_OPTION` for an invalid peer or option */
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

  /** The name of the mapper's peer. */
  get identity(): string {
    return this.#peer.name
  }

  /** Number of requests without an outcome, and of pushes that no agent or queue has accepted yet. */
  get pending(): number {
    return this.#pending.size
  }

  /** The agents in reach, or only those that serve a route, in no particular order. */
  agents(type?: string): Candidate[] {
    if (type !== undefined) return [...this.#registry.candidates(checkRoute(type))]
    return Array.from(this.#registry.agents.values()).filter(({ isAvailable }) => isAvailable)
  }

  /**
   * Sends a request to one or more agents. The payload is any value that peers can share, and is copied at once. A
   * selector or {@link RequestOptions} may follow it.
   *
   * @param type the route: `/foo/bar` is the action `bar` of the actor `Foo`, `/foo` its action `index`
   * @param callback called once with the results, asynchronously
   * @returns the token of the request, as in {@link Job.token} and {@link Deliverable.token}; `offline` if it waits for
   * an agent; false if no agent can serve it, in which case the callback is not called
   * @throws TelepathineError `ERR_KEY`, `ERR_OPTION`, `ERR_STOPPED`; `ERR_OVERLOAD` if too many requests wait
   */
  request<T = unknown>(type: string, callback?: Callback<T>): string | false
  /** As above. */
  request<T = unknown>(type: string, payload: unknown, callback?: Callback<T>): string | false
  /** As above. */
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
   * Sends a request to one or more agents without waiting for a result. It waits while the agents are full. It runs, or
   * the peer emits a {@link LostPushError} as its `error` event.
   *
   * @returns true, or the value that {@link Mapper.request} returns if no agent can serve it
   * @throws TelepathineError as {@link Mapper.request}; `ERR_VALUE` or `ERR_TOO_LARGE` for an invalid payload
   */
  push(type: string, payload: unknown = '', how?: How<PushOptions>): boolean | 'offline' {
    return this.#start(this.#order('push', type, payload, how))
  }

  /**
   * Stops the mapper. Waits for all pending requests and pushes for up to `grace` milliseconds. Without `grace`, it
   * waits up to 30 seconds for pushes on their way to an agent or the queue. The rest is reported with `ERR_STOPPED`.
   * The peer keeps running.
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

  /** The same as {@link Mapper.stop}, for `await using`. */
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
        const remedy = 'pass the option timeout, or timeout: 0 to wait without a limit'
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
    const waiting = `${size} requests or pushes wait for an agent`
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
