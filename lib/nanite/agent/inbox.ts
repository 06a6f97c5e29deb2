import { AsyncResource } from 'node:async_hooks'
import { outsideRequest } from '../../common/async/context.js'
import { TelepathineError } from '../../common/errors.js'
import { afterLong } from '../../common/time/clock.js'
import type { PeerPort } from '../../peer/port.js'
import { settledWithin, sleep } from '../../common/async/wait.js'
import { type HandlerContext, runHandler } from '../../work/server/handler.js'
import type { Call, Dispatcher, Withdraw } from '../../work/index.js'
import { EncodedValue } from '../../work/wire/payload.js'
import type { LocalService } from '../../work/server/incoming.js'
import { MessageRouter } from '../../work/wire/message-router.js'
import { LostPushError, type ErrorEvents } from '../losses.js'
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
const waitingBytesMax = 256 << 20

/** The last reply to a push. */
export type PushOutcome = 'done' | PushFailure

/** A push from its acceptance to the end of its action. */
class AcceptedPush implements HandlerContext {
  readonly request: EncodedValue
  readonly call: Call
  readonly dueAt: number
  readonly controller = new AbortController()
  readonly outcome: Promise<PushOutcome>
  answer: (outcome: PushOutcome) => void = () => undefined
  isRunning = false
  isFinished = false
  nestedCalls: HandlerContext['nestedCalls']
  leaveQueue: () => void = () => undefined
  cancelTimer: () => void = () => undefined

  constructor(request: EncodedValue, call: Call, dueAt: number) {
    this.request = request
    this.call = call
    this.dueAt = dueAt
    this.outcome = new Promise((resolve) => (this.answer = resolve))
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
export interface InboxDeps {
  readonly port: PeerPort
  /** The dispatcher that already serves the agent's requests. */
  readonly work: Dispatcher
  readonly reporter: ErrorEvents
  /** Runs the action. Never rejects. */
  readonly run: (deliverable: Deliverable) => Promise<PushOutcome>
}

/**
 * The pushes that an agent has accepted. They take the same slots as requests, but do not end with their call. So a
 * push outlives its mapper, and a mapper that stays learns the outcome.
 */
export class PushInbox {
  readonly #deps: InboxDeps
  readonly #router: MessageRouter
  readonly #requests: LocalService
  /** The accepted pushes. Bounded by the slots and their queue. */
  readonly #pushes = new Set<AcceptedPush>()
  readonly #withdraw: Withdraw
  readonly #unobserve: () => void
  #waitingBytes = 0
  #isLeaving = false

  constructor(deps: InboxDeps) {
    const { port, work } = deps
    this.#deps = deps
    this.#router = port.owned(MessageRouter) as MessageRouter
    this.#requests = this.#router.server.services.get(serviceName) as LocalService
    // This service needs no limit of its own, because pushes take the slots of the requests.
    this.#withdraw = work.serve(pushServiceName, (input, call) => this.#accept(input, call), { concurrency: 1_000_000 })
    const pushes = this.#router.server.services.get(pushServiceName) as LocalService
    pushes.isOfLayer = true
    this.#unobserve = port.observe({ started: () => (this.#isLeaving = false), stopping: () => this.abandon() })
  }

  get isBusy(): boolean {
    return this.#pushes.size > 0
  }

  /** The peer is about to stop: returns the waiting pushes, while their mappers can still be reached. */
  returnWaiting(): Promise<void> | undefined {
    const waiting = [...this.#pushes].filter(({ isRunning }) => !isRunning)
    this.#isLeaving = true
    for (const push of waiting) this.#end(push, 'ERR_DRAINING')
    return waiting.length === 0 ? undefined : sleep(this.#deps.port.clock, 0)
  }

  /** The maximum number of requests and pushes that the agent can hold, running or queued. */
  get capacity(): number {
    const { concurrency, queueMax } = this.#requests.slots
    return concurrency + queueMax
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
    if (this.#isLeaving) return 'ERR_DRAINING'
    const { running, concurrency, waiting, queueMax } = this.#requests.slots
    if (running >= concurrency && (waiting >= queueMax || this.#waitingBytes > waitingBytesMax)) return 'ERR_BUSY'
    const { clock } = this.#deps.port
    const leftMs = (call.deadline ?? Infinity) - clock.wall()
    const push = new AcceptedPush(new EncodedValue(input), call, clock.now() + leftMs)
    this.#pushes.add(push)
    this.#waitingBytes += input.length
    call.emit('accepted').catch(() => undefined)
    push.cancelTimer = afterLong(clock, leftMs, () => this.#expire(push))
    // The action continues the trace of its own push, not of the one that frees the slot.
    const scope = new AsyncResource('telepathine:push')
    const begin = (): void => void scope.runInAsyncScope(() => runHandler(push, () => this.#run(push)))
    push.leaveQueue = this.#router.server.runner.enterJob(this.#requests, 'ordinary', begin)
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
    this.#end(push, outcome)
    this.#router.server.runner.leaveJob(this.#requests)
  }

  #expire(push: AcceptedPush): void {
    if (push.isRunning) push.abort(new TelepathineError('ERR_TIMEOUT', "the push's deadline has passed"))
    else this.#end(push, 'ERR_TIMEOUT')
  }

  /** Aborts the pushes that run, and returns those that wait. */
  abandon(): void {
    for (const push of this.#pushes) {
      this.#end(push, push.isRunning ? 'ERR_PEER_LOST' : 'ERR_DRAINING')
      if (push.isRunning) push.abort(new TelepathineError('ERR_STOPPED', 'the agent was stopped'))
    }
  }

  #end(push: AcceptedPush, outcome: PushOutcome): void {
    if (!this.#pushes.delete(push)) return
    push.cancelTimer()
    if (!push.isRunning) {
      push.leaveQueue()
      this.#waitingBytes -= push.request.bytes.length
    }
    push.answer(outcome)
    // A returned push is not reported here if its mapper still waits: the mapper resends or reports it.
    const isReturned = outcome === 'ERR_DRAINING' && !push.call.signal.aborted
    if (outcome !== 'done' && !isReturned) this.#report(push, outcome)
  }

  /** The agent reports a loss even if the mapper still listens, because the mapper may end before the reply arrives. */
  #report(push: AcceptedPush, code: PushFailure): void {
    const request = push.decode()
    if (request === undefined) return
    const { name } = this.#deps.port
    // The mapper may have sent a returned push to another agent.
    const maybeExecuted = code === 'ERR_PEER_LOST' || code === 'ERR_DRAINING' || code === 'ERR_NO_WORKER'
    const why = `${name} ${pushFailures[code]}`
    this.#deps.reporter.report(new LostPushError(request, code, why, { peer: name, maybeExecuted }))
  }
}
