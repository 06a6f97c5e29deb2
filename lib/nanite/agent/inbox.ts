import { AsyncResource } from 'node:async_hooks'
import { outsideRequest } from '../../common/async/context.js'
import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout } from '../../common/time/clock.js'
import type { PeerPort } from '../../peer/port.js'
import { settledWithin, sleep } from '../../common/async/wait.js'
import { type HandlerContext, runHandler } from '../../work/server/handler.js'
import type { Call, Dispatcher, Withdraw } from '../../work/index.js'
import { EncodedValue } from '../../work/wire/payload.js'
import type { LocalService } from '../../work/server/incoming.js'
import { MessageRouter } from '../../work/wire/message-router.js'
import { LostPushError, type PeerErrorReporter } from '../errors.js'
import type { Deliverable } from '../types.js'
import {
  decodeRequest,
  pushFailures,
  pushServiceName,
  serviceName,
  type PushFailure,
  type WireRequest,
} from '../wire.js'

/** The maximum total size of queued pushes, the same as for a dispatcher's queued calls. */
const maxWaitingBytes = 256 << 20

/** The last reply to a push. */
export type PushOutcome = 'done' | PushFailure

/** A push from its acceptance to the end of its action. */
class AcceptedPush implements HandlerContext {
  readonly request: EncodedValue
  readonly call: Call
  readonly dueAt: number
  readonly controller = new AbortController()
  readonly outcome: Promise<PushOutcome>
  settle: (outcome: PushOutcome) => void = () => undefined
  isRunning = false
  isFinished = false
  nestedCalls: HandlerContext['nestedCalls']
  leaveQueue: () => void = () => undefined
  cancelTimer: () => void = () => undefined

  constructor(request: EncodedValue, call: Call, dueAt: number) {
    this.request = request
    this.call = call
    this.dueAt = dueAt
    this.outcome = new Promise((resolve) => (this.settle = resolve))
  }

  /** Undefined for an invalid request. */
  decode(): WireRequest | undefined {
    try {
      return decodeRequest(this.request.decode())
    } catch {
      return undefined
    }
  }

  abort(reason: TelepathineError): void {
    outsideRequest(() => this.controller.abort(reason))
    for (const nested of this.nestedCalls ?? []) nested.abort(reason)
  }
}

/** What a {@link PushInbox} needs from its agent. */
export interface PushInboxDeps {
  readonly port: PeerPort
  /** The dispatcher that already serves the agent's requests. */
  readonly work: Dispatcher
  readonly reporter: PeerErrorReporter
  /** Runs the action. Never rejects. */
  readonly run: (deliverable: Deliverable) => Promise<PushOutcome>
}

/**
 * The pushes that an agent has accepted. They take the same slots as requests, but do not end with their call. So a
 * push outlives its mapper, and a mapper that stays learns the outcome.
 */
export class PushInbox {
  readonly #deps: PushInboxDeps
  readonly #router: MessageRouter
  readonly #requestService: LocalService
  /** The accepted pushes. Bounded by the slots and their queue. */
  readonly #pushes = new Set<AcceptedPush>()
  readonly #withdraw: Withdraw
  readonly #unobserve: () => void
  #waitingBytes = 0
  #isDraining = false

  constructor(deps: PushInboxDeps) {
    const { port, work } = deps
    this.#deps = deps
    this.#router = port.getInstance(MessageRouter) as MessageRouter
    this.#requestService = this.#router.server.services.get(serviceName) as LocalService
    // This service needs no limit of its own, because pushes take the slots of the requests.
    this.#withdraw = work.serve(pushServiceName, (input, call) => this.#accept(input, call), { concurrency: 1_000_000 })
    const pushes = this.#router.server.services.get(pushServiceName) as LocalService
    pushes.isInternal = true
    this.#unobserve = port.observe({ started: () => (this.#isDraining = false), stopping: () => this.abandon() })
  }

  get isBusy(): boolean {
    return this.#pushes.size > 0
  }

  /** The peer is about to stop: returns the waiting pushes, while their mappers can still be reached. */
  returnWaiting(): Promise<void> | undefined {
    const waiting = [...this.#pushes].filter(({ isRunning }) => !isRunning)
    this.#isDraining = true
    for (const push of waiting) this.#finish(push, 'ERR_DRAINING')
    return waiting.length === 0 ? undefined : sleep(this.#deps.port.clock, 0)
  }

  /** The maximum number of requests and pushes that the agent can hold, running or queued. */
  get capacity(): number {
    const { concurrency, maxQueue } = this.#requestService.slots
    return concurrency + maxQueue
  }

  /** Refuses further pushes. After `graceMs`, aborts running pushes and returns waiting pushes to their mappers. */
  async stop(graceMs: number): Promise<void> {
    const withdrawn = this.#withdraw({ grace: Infinity })
    const outcomes = Array.from(this.#pushes, ({ outcome }) => outcome)
    if (graceMs > 0) await settledWithin(this.#deps.port.clock, graceMs, outcomes)
    this.abandon()
    this.#unobserve()
    await withdrawn
  }

  #accept(input: unknown, call: Call): PushOutcome | Promise<PushOutcome> {
    if (!(input instanceof Uint8Array)) return 'ERR_VALUE'
    if (this.#isDraining) return 'ERR_DRAINING'
    const { running, concurrency, waiting, maxQueue } = this.#requestService.slots
    if (running >= concurrency && (waiting >= maxQueue || this.#waitingBytes > maxWaitingBytes)) return 'ERR_BUSY'
    const { clock } = this.#deps.port
    const remainingMs = (call.deadline ?? Infinity) - clock.wall()
    const push = new AcceptedPush(new EncodedValue(input), call, clock.now() + remainingMs)
    this.#pushes.add(push)
    this.#waitingBytes += input.length
    call.emit('accepted').catch(() => undefined)
    push.cancelTimer = setLongTimeout(clock, remainingMs, () => this.#expire(push))
    // The action continues the trace of its own push, not of the one that frees the slot.
    const scope = new AsyncResource('telepathine:push')
    const start = (): void => void scope.runInAsyncScope(() => runHandler(push, () => this.#run(push)))
    push.leaveQueue = this.#router.server.runner.acquireJobSlot(this.#requestService, 'ordinary', start)
    return push.outcome
  }

  async #run(push: AcceptedPush): Promise<void> {
    const {
      call: { from, deadline },
      controller: { signal },
    } = push
    push.isRunning = true
    this.#waitingBytes -= push.request.bytes.length
    const request = push.decode()
    const running = request && this.#deps.run(Object.freeze({ ...request, from, deadline, signal }))
    const outcome = await (running ?? Promise.resolve('ERR_VALUE' as const))
    push.isFinished = true
    this.#finish(push, outcome)
    this.#router.server.runner.releaseJobSlot(this.#requestService)
  }

  #expire(push: AcceptedPush): void {
    if (push.isRunning) push.abort(new TelepathineError('ERR_TIMEOUT', "the push's deadline has passed"))
    else this.#finish(push, 'ERR_TIMEOUT')
  }

  /** Aborts the pushes that run, and returns those that wait. */
  abandon(): void {
    for (const push of this.#pushes) {
      this.#finish(push, push.isRunning ? 'ERR_PEER_LOST' : 'ERR_DRAINING')
      if (push.isRunning) push.abort(new TelepathineError('ERR_STOPPED', 'the agent was stopped'))
    }
  }

  #finish(push: AcceptedPush, outcome: PushOutcome): void {
    if (!this.#pushes.delete(push)) return
    push.cancelTimer()
    if (!push.isRunning) {
      push.leaveQueue()
      this.#waitingBytes -= push.request.bytes.length
    }
    push.settle(outcome)
    // A returned push is not reported here if its mapper still waits: the mapper resends or reports it.
    const isReturned = outcome === 'ERR_DRAINING' && !push.call.signal.aborted
    if (outcome !== 'done' && !isReturned) this.#reportLoss(push, outcome)
  }

  /** The agent reports a loss even if the mapper still listens, because the mapper may end before the reply arrives. */
  #reportLoss(push: AcceptedPush, code: PushFailure): void {
    const request = push.decode()
    if (request === undefined) return
    const { name } = this.#deps.port
    // The mapper may have sent a returned push to another agent.
    const maybeExecuted = code === 'ERR_PEER_LOST' || code === 'ERR_DRAINING' || code === 'ERR_NO_WORKER'
    const reason = `${name} ${pushFailures[code]}`
    this.#deps.reporter.report(new LostPushError(request, code, reason, { peer: name, maybeExecuted }))
  }
}
