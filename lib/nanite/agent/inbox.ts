import { AsyncResource } from 'node:async_hooks'
import { outsideRequest } from '../../common/async/context.js'
import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout } from '../../common/time/clock.js'
import { addLostPush } from '../../peer/shutdown/aborted.js'
import type { PeerPort } from '../../peer/port.js'
import { sleep } from '../../common/async/wait.js'
import { type HandlerContext, runHandler } from '../../work/server/handler.js'
import type { Call, Dispatcher } from '../../work/index.js'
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

/** The final reply to a push. */
export type PushOutcome = 'done' | PushFailure

/** Tracks a push from when it is accepted until its action finishes. */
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

  /** Decodes the request that this push carries. Returns undefined if it is invalid. */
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

/** The dependencies that an agent provides to its {@link PushInbox}. */
export interface PushInboxDeps {
  readonly port: PeerPort
  /** The dispatcher that already serves the agent's requests. */
  readonly work: Dispatcher
  readonly reporter: PeerErrorReporter
  /** Runs the action. Never rejects. */
  readonly run: (deliverable: Deliverable) => Promise<PushOutcome>
}

/**
 * Holds the pushes (fire-and-forget requests) that an agent has accepted. They share concurrency slots with requests,
 * but aren't cancelled when the call that delivered them ends. A push therefore still runs if its mapper exits, and a
 * mapper that stays connected is told the outcome.
 */
export class PushInbox {
  readonly #deps: PushInboxDeps
  readonly #router: MessageRouter
  readonly #requestService: LocalService
  /** The accepted pushes. Bounded by the number of slots plus the queue length. */
  readonly #pushes = new Set<AcceptedPush>()
  readonly #stopObservingPeer: () => void
  #waitingBytes = 0
  #isDraining = false

  constructor(deps: PushInboxDeps) {
    const { port, work } = deps
    this.#deps = deps
    this.#router = port.getInstance(MessageRouter) as MessageRouter
    this.#requestService = this.#router.server.services.get(serviceName) as LocalService
    // This service needs no concurrency limit of its own, because pushes use the request service's slots.
    work.serve(pushServiceName, (input, call) => this.#acceptPush(input, call), {
      concurrency: 1_000_000,
    })
    const pushes = this.#router.server.services.get(pushServiceName) as LocalService
    pushes.isInternal = true
    this.#stopObservingPeer = port.observe({
      started: () => (this.#isDraining = false),
      stopping: () => this.abandon(),
    })
  }

  get isBusy(): boolean {
    return this.#pushes.size > 0
  }

  /** Whether a plain `peer.stop()` must wait for the agent. Its requests are streams, but are expected to end. */
  get hasAcceptedWork(): boolean {
    const { stopCallers } = this.#deps.port.shutdown
    return (
      this.#requestService.calls.values().some((call) => this.#router.pause.isAwaited(call)) ||
      [...this.#pushes].some((push) => !stopCallers.has(push))
    )
  }

  /**
   * Rejects the pushes that haven't started, so that their mappers can resend them. Called just before the peer stops,
   * while the mappers are still reachable.
   */
  returnWaitingPushes(): Promise<void> | undefined {
    const waiting = [...this.#pushes].filter(({ isRunning }) => !isRunning)
    this.#isDraining = true
    for (const push of waiting) this.#finishPush(push, 'ERR_DRAINING')
    return waiting.length === 0 ? undefined : sleep(this.#deps.port.clock, 0)
  }

  /** The maximum number of requests and pushes that the agent can hold, running or queued. */
  get capacity(): number {
    const { concurrency, maxQueue } = this.#requestService.slots
    return concurrency + maxQueue
  }

  close(): void {
    this.#stopObservingPeer()
  }

  #acceptPush(input: unknown, call: Call): PushOutcome | Promise<PushOutcome> {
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
    push.cancelTimer = setLongTimeout(clock, remainingMs, () => this.#expirePush(push))
    // Run the action in this push's async context. It would otherwise inherit the context of the push that freed the
    // slot.
    const scope = new AsyncResource('telepathine:push')
    const start = (): void => void scope.runInAsyncScope(() => runHandler(push, () => this.#runPush(push)))
    push.leaveQueue = this.#router.server.runner.acquireJobSlot(this.#requestService, 'ordinary', start)
    return push.outcome
  }

  async #runPush(push: AcceptedPush): Promise<void> {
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
    this.#finishPush(push, outcome)
    this.#router.server.runner.releaseJobSlot(this.#requestService)
  }

  #expirePush(push: AcceptedPush): void {
    if (push.isRunning) push.abort(new TelepathineError('ERR_TIMEOUT', "the push's deadline has passed"))
    else this.#finishPush(push, 'ERR_TIMEOUT')
  }

  /** Aborts running pushes, and returns waiting ones to their mappers. */
  abandon(): void {
    for (const push of this.#pushes) {
      this.#finishPush(push, push.isRunning ? 'ERR_PEER_LOST' : 'ERR_DRAINING')
      if (push.isRunning) push.abort(new TelepathineError('ERR_STOPPED', 'the agent was stopped'))
    }
  }

  #finishPush(push: AcceptedPush, outcome: PushOutcome): void {
    if (!this.#pushes.delete(push)) return
    push.cancelTimer()
    if (!push.isRunning) {
      push.leaveQueue()
      this.#waitingBytes -= push.request.bytes.length
    }
    push.settle(outcome)
    // Don't report a push as lost if it was returned to a mapper that is still connected, because that mapper will
    // either resend or report the push.
    const isReturned = outcome === 'ERR_DRAINING' && !push.call.signal.aborted
    if (outcome !== 'done' && !isReturned) this.#reportLoss(push, outcome)
  }

  /**
   * Reports a lost push on this peer. This is done even if the push's mapper is still connected, because the mapper may
   * exit before it receives the reply.
   */
  #reportLoss(push: AcceptedPush, code: PushFailure): void {
    const request = push.decode()
    if (request === undefined) return
    const { name } = this.#deps.port
    // `agent.stop()` leaves the peer running, so it can rely on a connected mapper to report the push.
    const layer = push.call.signal.aborted ? this.#requestService.layer : undefined
    if (code === 'ERR_PEER_LOST' || code === 'ERR_DRAINING') addLostPush(this.#deps.port, request.type, push, layer)
    // A push that was returned to its mapper may also have run, because the mapper may have resent it to another agent.
    const maybeExecuted = code === 'ERR_PEER_LOST' || code === 'ERR_DRAINING' || code === 'ERR_NO_WORKER'
    const reason = `${name} ${pushFailures[code]}`
    this.#deps.reporter.report(new LostPushError(request, code, reason, { peer: name, maybeExecuted }))
  }
}
