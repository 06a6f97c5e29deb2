import { partsOf } from '../../work/dispatcher.js'
import { afterLong, type Clock } from '../../common/time/clock.js'
import type { StallWatch } from '../../common/time/stall-watch.js'
import { outsideRequest } from '../../common/async/context.js'
import type { CallError, Dispatcher } from '../../work/index.js'
import type { AgentRegistry, KnownAgent } from './agent-registry.js'
import { Backlog } from './backlog.js'
import { ask, isNotStarted, pushAndFollow, pushOnly } from './calls.js'
import type { RequestSettings } from '../options.js'
import type { Failure, Order } from './order.js'
import type { AgentSelector } from './selectors.js'

/** The maximum number of busy agents to try for a request, unless the request waits for capacity. */
const busyMax = 3

/** The failure for an order that was waiting for capacity when its last agent disappeared. */
export const outOfReach: Failure = { code: 'ERR_NO_WORKER', message: 'the agent is unreachable' }

/** What a {@link Courier} needs from its mapper. */
export interface CourierDeps {
  readonly clock: Clock
  readonly stalls: StallWatch
  readonly registry: AgentRegistry
  readonly selector: AgentSelector
  /** Pushes have a dispatcher of their own, so that they do not count against the limit of pending requests. */
  readonly requests: Dispatcher
  readonly pushes: Dispatcher
  /** The order has failed at an agent. */
  failed(order: Order, agent: string, failure: Failure): void
  /** Called when the order's only agent hasn't started it and no other agent is reachable. */
  stranded(order: Order, agent: string, failure: Failure): void
  /** An agent returned a push that it had accepted. Returns a new order for it. */
  reopen(order: Order): Order
}

/** The state of an order's delivery to one agent. */
interface Delivery {
  order: Order
  /** The identity that the job lists as a target. */
  agent: string
  /** Whether the order has one agent, so that another can replace it. */
  readonly isSole: boolean
  /** Agents that refused the order or were lost. Full agents count only if the order does not wait for room. */
  readonly tried: Set<string>
  busyCount: number
  lastFailure?: Failure | undefined
  /** The delivery's lane in the backlog; empty if the order does not wait for room. */
  lane: string
  cancelTimer?: () => void
}

/** Sends orders directly to agents: selects them, waits for capacity, and fails over if an order wasn't started. */
export class Courier {
  readonly #deps: CourierDeps
  readonly #backlog: Backlog<Delivery>
  readonly #attempts = new Set<Promise<void>>()
  #isStopped = false

  constructor(deps: CourierDeps) {
    this.#deps = deps
    // A retry must not become part of the action whose push or request has caused it.
    this.#backlog = new Backlog(deps.clock, (delivery) => outsideRequest(() => this.#proceed(delivery)))
  }

  /** The agents that a request would go to now. */
  choose(type: string, settings: RequestSettings, isEligible?: (agent: KnownAgent) => boolean): readonly KnownAgent[] {
    const { selector, target, tags } = settings
    let among = this.#deps.registry.candidates(type)
    if (target !== undefined) among = among.filter(({ identity }) => identity === target)
    if (tags !== undefined) among = among.filter((agent) => hasTags(agent, tags))
    if (isEligible !== undefined) among = among.filter(isEligible)
    return target === undefined ? this.#deps.selector.choose(selector, type, among) : among
  }

  /** Sends an order to the chosen agents, now or when they have room. */
  deliver(order: Order, agents: readonly KnownAgent[]): void {
    order.job.addTargets(agents)
    const isSole = agents.length === 1
    for (const { identity: agent } of agents) {
      this.#place({ order, agent, isSole, tried: new Set(), busyCount: 0, lane: '' })
    }
  }

  /** An agent has appeared, or has new routes. */
  agentsChanged(): void {
    this.#backlog.retrySoon()
  }

  /** Gives up on the deliveries that are waiting for capacity, because no agent is reachable. */
  strandWaiting(failure: Failure): void {
    for (const delivery of this.#backlog.clear()) this.#giveUp(delivery, failure)
  }

  /** Fails all orders. Resolves when each is reported. */
  async stop(failure: Failure): Promise<void> {
    this.#isStopped = true
    for (const { order, agent, cancelTimer } of this.#backlog.clear()) {
      cancelTimer?.()
      this.#deps.failed(order, agent, failure)
    }
    // If the mapper owns the queue, an explicit grace of 0 would also abort jobs that other shutdowns are waiting for.
    const { pushes, requests } = this.#deps
    await Promise.all([pushes, requests].map((work) => partsOf(work).lifecycle.ownStop.stop(undefined, 0)))
    await Promise.all(this.#attempts)
  }

  #place(delivery: Delivery, state: 'new' | 'refused' = 'new'): void {
    const { order } = delivery
    const { clock } = this.#deps
    if (order.waitsForRoom) delivery.lane = laneOf(delivery)
    if (!this.#backlog.has(delivery.lane) && this.#proceed(delivery)) return
    this.#backlog.add(delivery, state === 'refused')
    delivery.cancelTimer = afterLong(clock, (order.dueAt ?? Infinity) - clock.now(), () => {
      if (!this.#backlog.delete(delivery)) return
      this.#deps.failed(order, delivery.agent, { code: 'ERR_TIMEOUT', message: 'no agent had capacity in time' })
    })
  }

  /** Sends a delivery, or ends it. Returns false if it must wait for room. Calls no callback in this turn. */
  #proceed(delivery: Delivery): boolean {
    let agent: KnownAgent | undefined
    let failure = delivery.lastFailure
    try {
      agent = this.#agentFor(delivery)
    } catch (cause) {
      failure = { code: 'ERR_HANDLER', message: 'the selector threw', cause }
    }
    if (agent !== undefined) {
      delivery.order.job.replaceTarget(delivery.agent, agent.identity)
      delivery.agent = agent.identity
      if (delivery.order.waitsForRoom && !this.#hasRoom(agent)) return false
    }
    delivery.cancelTimer?.()
    const attempt =
      agent === undefined
        ? Promise.resolve().then(() => this.#giveUp(delivery, failure ?? outOfReach))
        : this.#attempt(delivery, agent)
    this.#attempts.add(attempt)
    void attempt.then(() => this.#attempts.delete(attempt))
    return true
  }

  /** The chosen agent, or a replacement if it is gone or full; undefined if there is none. */
  #agentFor(delivery: Delivery): KnownAgent | undefined {
    const {
      order: {
        job: { type },
        settings,
        waitsForRoom,
      },
      tried,
      isSole,
    } = delivery
    const known = this.#deps.registry.agents.get(delivery.agent)
    const chosen = known?.isAvailable === true && !tried.has(known.identity) ? known : undefined
    if (!isSole) return chosen
    const agent = chosen ?? this.choose(type, settings, ({ identity }) => !tried.has(identity))[0]
    if (agent === undefined || !waitsForRoom || this.#hasRoom(agent) || !takesAnyAgent(delivery)) return agent
    return this.choose(type, settings, (other) => this.#hasRoom(other) && !tried.has(other.identity))[0] ?? agent
  }

  #hasRoom({ room, outstanding }: KnownAgent): boolean {
    return room.isFree(outstanding, this.#deps.clock.now())
  }

  /** Never rejects. */
  async #attempt(delivery: Delivery, agent: KnownAgent): Promise<void> {
    const { order } = delivery
    let isAccepted = false
    let error: CallError | undefined
    agent.outstanding++
    try {
      await this.#call(order, agent, () => {
        isAccepted = true
        agent.room.accepted(agent.outstanding)
        this.#backlog.retrySoon()
        order.job.addResult(agent.identity, undefined)
      })
    } catch (thrown) {
      error = thrown as CallError
    }
    agent.outstanding--
    this.#backlog.retrySoon()
    if (error === undefined) return isAccepted ? undefined : agent.room.accepted(agent.outstanding)
    // The agent runs an accepted push without its mapper, and reports it if it cannot.
    if (isAccepted && error.code === 'ERR_STOPPED') return
    if (isAccepted) {
      delivery.order = this.#deps.reopen(order)
      delivery.order.job.addTargets([agent])
    }
    this.#attemptFailed(delivery, agent, error)
  }

  async #call(order: Order, { identity, room }: KnownAgent, accepted: () => void): Promise<void> {
    const { clock, stalls, requests, pushes } = this.#deps
    const { request, job, settings } = order
    if (request instanceof Error) throw request
    const recovery = stalls.recovery()
    if (recovery !== undefined) await recovery
    const now = clock.now()
    order.dueAt ??= now + settings.defaultTimeoutMs
    room.sent(now)
    // A timeout of 0 would mean none.
    const to = { target: identity, timeout: Math.max(order.dueAt - now, 1) }
    if (!order.isPush) return ask({ work: requests, request, to }, job)
    return (room.capacity === undefined ? pushOnly : pushAndFollow)({ work: pushes, request, to }, accepted)
  }

  #attemptFailed(delivery: Delivery, agent: KnownAgent, error: CallError): void {
    const { order } = delivery
    if (error.code === 'ERR_HANDLER' && !order.isPush) return order.job.addError(agent.identity, error.cause as Error)
    const isBusy = error.code === 'ERR_BUSY'
    if (isBusy) agent.room.refused(agent.outstanding)
    const isGivenUp = isBusy && !order.waitsForRoom && ++delivery.busyCount >= busyMax
    if (this.#isStopped || isGivenUp || !isNotStarted(error)) return this.#deps.failed(order, agent.identity, error)
    if (!isBusy || !order.waitsForRoom) delivery.tried.add(agent.identity)
    delivery.lastFailure = isBusy && order.waitsForRoom ? undefined : error
    this.#place(delivery, 'refused')
  }

  #giveUp({ order, agent, isSole, cancelTimer }: Delivery, failure: Failure): void {
    cancelTimer?.()
    const isStranded = isSole && failure.code !== 'ERR_BUSY' && failure.code !== 'ERR_HANDLER'
    if (isStranded && !this.#isStopped) this.#deps.stranded(order, agent, failure)
    else this.#deps.failed(order, agent, failure)
  }
}

/** Whether another agent may replace a full one. A target, `all` and a selector function insist on their choice. */
function takesAnyAgent({
  isSole,
  order: {
    settings: { selector, target },
  },
}: Delivery): boolean {
  return isSole && target === undefined && typeof selector === 'string' && selector !== 'all'
}

/** Deliveries that wait for the same agents share a lane. */
function laneOf(delivery: Delivery): string {
  const { job, settings } = delivery.order
  return takesAnyAgent(delivery) ? JSON.stringify([job.type, settings.tags]) : `to ${delivery.agent}`
}

function hasTags({ tags }: KnownAgent, { any, all }: NonNullable<RequestSettings['tags']>): boolean {
  return (any.length === 0 || any.some((tag) => tags.includes(tag))) && all.every((tag) => tags.includes(tag))
}
