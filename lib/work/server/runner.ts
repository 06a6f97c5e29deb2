import { outsideRequest } from '../../common/async/context.js'
import { createDebug } from '../../common/debug.js'
import { isThenable } from '../../common/arguments.js'
import type { BorrowedBytes } from '../../common/pure/borrowed.js'
import type { ErrorCode } from '../../common/errors.js'
import type { PeerPort } from '../../peer/port.js'
import { shortMessageOf } from '../../peer/health/problems.js'
import { ownBytes } from '../../common/codec/values.js'
import type { ActiveCalls, ServerCounts } from './active-calls.js'
import { callFormShift } from '../wire/call-message.js'
import { refusalCode } from '../errors.js'
import { MessageKind, pieceBytesMax, Refusal } from '../wire/frame.js'
import { emitAll, iteratorOf, refusalOf, runHandler } from './handler.js'
import { type IncomingCall, type LocalService, ServedCall } from './incoming.js'
import { decodePayload, encodePayload, Form, formOf } from '../wire/payload.js'
import type { Replies } from './replies.js'
import { JobTurn } from './service.js'
import type { OutcomeCounts } from '../stats.js'
import { callKind, ServeTrace } from '../tracing.js'
import { isInvalidInput } from './validation.js'

const log = createDebug('telepathine:work')

export interface RunnerParts {
  readonly port: PeerPort
  readonly maxPayloadBytes: number
  /** Whether callers receive the stacks of errors. */
  readonly stacks: boolean
  readonly counts: ServerCounts
  readonly replies: Replies
  readonly calls: ActiveCalls
}

/** Runs the handlers of admitted calls, sends their outcomes, and passes each free slot on. */
export class HandlerRunner {
  /** Undefined until metrics are collected. */
  outcomes: OutcomeCounts | undefined
  readonly #parts: RunnerParts
  readonly #startQueue: IncomingCall[] = []
  #isStarting = false

  constructor(parts: RunnerParts) {
    this.#parts = parts
  }

  /** Runs a call after those that started before it, so that synchronous handlers do not nest on the stack. */
  start(call: IncomingCall): void {
    this.#startQueue.push(call)
    if (this.#isStarting) return
    this.#isStarting = true
    for (let next = this.#startQueue.shift(); next !== undefined; next = this.#startQueue.shift())
      this.#runOutside(next)
    this.#isStarting = false
  }

  /** A durable job takes a slot of its service. Calls `begin` once one is free. Returns a function that gives up. */
  enterJob({ slots }: LocalService, isUrgent: boolean, begin: () => void): () => void {
    const turn = new JobTurn(() => {
      this.#parts.counts.inflight++
      this.#parts.counts.served++
      begin()
    })
    if (slots.enter(turn, isUrgent) === 'run') turn.begin()
    return () => void slots.leave(turn)
  }

  leaveJob(service: LocalService): void {
    this.#parts.counts.inflight--
    this.#startNext(service, undefined)
  }

  /** The socket, the batch or the call that frees a slot belongs to another request. */
  #runOutside(call: IncomingCall): void {
    outsideRequest(() => this.#run(call))
  }

  #run(call: IncomingCall): void {
    const { port, counts } = this.#parts
    const {
      service,
      session: { name: caller },
      flags,
    } = call
    call.state = 'running'
    counts.served++
    call.beganAt = port.clock.now()
    let input: unknown
    try {
      const bytes = call.input as Uint8Array
      call.inputBytes = bytes.length
      input = decodePayload(bytes, flags >>> callFormShift, 0, bytes.length)
    } catch {
      if (call.key !== undefined) service.idempotent.failed(call.key, call)
      return this.#refuse(call, Refusal.malformed)
    }
    call.input = undefined
    const trace = ServeTrace.of(port.name, service.name, caller, callKind(flags), call.attempt, call.traceBytes)
    call.trace = trace
    try {
      const returned = trace === undefined ? this.#handle(call, input) : trace.run(() => this.#handle(call, input))
      if (!isThenable(returned)) this.#returned(call, returned)
      else
        returned.then(
          (value) => this.#returned(call, value),
          (error) => this.#threw(call, error),
        )
    } catch (error) {
      this.#threw(call, error)
    }
  }

  #handle(call: IncomingCall, input: unknown): unknown {
    return runHandler(call, () => call.service.handler(input as never, new ServedCall(call)))
  }

  #returned(call: IncomingCall, value: unknown): void {
    const iterator = iteratorOf(value)
    if (iterator === undefined) return this.#succeeded(call, value)
    const emit = (): Promise<unknown> => runHandler(call, () => emitAll(call, iterator))
    const emitted = call.trace === undefined ? emit() : call.trace.resume(emit)
    emitted.then(
      (last) => this.#succeeded(call, last),
      (error) => this.#threw(call, error),
    )
  }

  #succeeded(call: IncomingCall, value: unknown): void {
    const { port, maxPayloadBytes } = this.#parts
    const result = value === undefined && !call.isStream ? call.lastChunk : value
    const form = formOf(result)
    let bytes: BorrowedBytes
    try {
      bytes = encodePayload(result, form, maxPayloadBytes)
    } catch (error) {
      return this.#threw(call, error)
    }
    // Subscribers of the trace are code of the user, which can use the encoder.
    if (call.trace !== undefined) bytes = ownBytes(bytes)
    this.#finished(call)
    const { key, service, isStream } = call
    if (key !== undefined && !isStream) {
      const kept = ownBytes(bytes)
      service.idempotent.succeeded(key, call, kept, form, port.clock.now())
      bytes = kept
    }
    this.#answer(call, MessageKind.result, bytes, form)
    this.#freeSlot(call)
  }

  #threw(call: IncomingCall, thrown: unknown): void {
    const { replies, stacks, maxPayloadBytes } = this.#parts
    if (call.isPush) log('%s, pushed by %s: %O', call.service.name, call.session.name, thrown)
    if (call.key !== undefined) call.service.idempotent.failed(call.key, call)
    const refusal = refusalOf(thrown)
    if (refusal !== undefined) return this.#refuse(call, refusal, thrown)
    if (call.isPush) this.#reportPush(call, thrown)
    this.#finished(call, isInvalidInput(thrown) ? 'ERR_VALUE' : 'ERR_HANDLER', thrown ?? 'nothing')
    const error = replies.encodeError(call, thrown, stacks, maxPayloadBytes)
    this.#answer(call, MessageKind.failure, error, Form.encoded)
    this.#freeSlot(call)
  }

  /** The caller of a push does not hear of an error. */
  #reportPush({ service, session }: IncomingCall, thrown: unknown): void {
    const name = JSON.stringify(service.name)
    const isInvalid = isInvalidInput(thrown)
    const mend = isInvalid ? 'correct the sender' : 'catch errors in the handler'
    this.#parts.port.problems.report({
      kind: 'push',
      subject: service.name,
      cause: isInvalid
        ? `${name} refused the input of a push from ${session.name}`
        : `the handler of ${name} threw for a push from ${session.name}`,
      detail: shortMessageOf(thrown),
      remedy: `a push is not repeated: ${mend}, or use request() or enqueue()`,
    })
  }

  /** The handler refused the call, or its input cannot be decoded. */
  #refuse(call: IncomingCall, why: Refusal, thrown?: unknown): void {
    const { replies, calls } = this.#parts
    this.#finished(call, refusalCode(why), thrown)
    for (const each of takeAwaited(call)) {
      replies.refuse(each.session, each.serial, why, call.service.name)
      calls.leave(each)
    }
    this.#freeSlot(call)
  }

  /** @param code undefined on success */
  #finished(call: IncomingCall, code?: ErrorCode, thrown?: unknown): void {
    const { port, counts } = this.#parts
    const { service } = call
    call.state = 'done'
    counts.inflight--
    call.tookMs = port.clock.now() - call.beganAt
    service.stats.finished(call.tookMs, code !== undefined)
    this.outcomes?.add(service.name, code, call.tookMs)
    call.trace?.ended(thrown)
  }

  /** Sends the outcome to all callers that wait for it. */
  #answer(call: IncomingCall, kind: MessageKind, bytes: BorrowedBytes, form: Form): void {
    const { replies, calls } = this.#parts
    if (call.followers === undefined && !call.isStream && bytes.length <= pieceBytesMax) {
      if (call.isOver || call.isPush) return
      replies.smallValue(call, kind, bytes, form)
      calls.leave(call)
      return
    }
    const own = ownBytes(bytes)
    for (const each of takeAwaited(call)) {
      each.whenFlushed(() => replies.value(each, kind, own, form, () => calls.leave(each)))
    }
  }

  #freeSlot(call: IncomingCall): void {
    this.#startNext(call.service, call.tookMs)
    this.#parts.calls.removeFinished(call)
  }

  #startNext({ slots }: LocalService, tookMs: number | undefined): void {
    const next = slots.release(tookMs)
    if (next instanceof JobTurn) {
      next.begin()
    } else if (next !== undefined) {
      this.#parts.counts.heldBytes -= next.input?.length ?? 0
      this.start(next)
    }
  }
}

/** A call and those that joined it, if their callers wait for the outcome. The joined calls are independent then. */
function takeAwaited(call: IncomingCall): IncomingCall[] {
  const all = call.followers === undefined ? [call] : [call, ...call.followers]
  call.followers = undefined
  return all.filter((each) => !each.isOver && !each.isPush)
}
