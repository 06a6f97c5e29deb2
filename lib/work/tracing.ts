import { AsyncResource } from 'node:async_hooks'
import {
  channels,
  traces,
  type CallKind,
  type CallMessage,
  type ServeMessage,
  type TraceContext,
} from '../diagnostics.js'
import { TelepathineError } from '../common/errors.js'
import { isSystemName } from '../peer/names.js'
import { isTracingEnabled, startCallSpan, startHandlerSpan, type CallSpan } from '../opentelemetry.js'
import { CallFlag, maxTraceBytes } from './wire/call-message.js'
import { RejectionReason } from './wire/frame.js'

const { 'telepathine:call': calls, 'telepathine:serve': serveChannel } = traces
const { 'telepathine:call:attempt': attempts, 'telepathine:serve:refused': rejections } = channels

export function getCallKind(flags: number): CallKind {
  if ((flags & CallFlag.push) !== 0) return 'push'
  return (flags & CallFlag.stream) !== 0 ? 'stream' : 'request'
}

export function publishAttempt(self: string, service: string, worker: string, attempt: number): void {
  if (attempts.hasSubscribers) attempts.publish({ self, service, worker, attempt })
}

export function publishRejection(self: string, from: string, service: string, why: RejectionReason): void {
  if (!rejections.hasSubscribers) return
  const reason = Object.entries(RejectionReason).find(([, number]) => number === why)?.[0] ?? 'unknown'
  rejections.publish({ self, from, service, reason })
}

/** The abort reasons of calls that were canceled because their results were no longer needed. */
const abandonReasons = new WeakSet<Error>()
/** The maximum number of errors to examine in a chain of causes, because the chain can form a cycle. */
const maxCauses = 8

/**
 * Creates an abort reason for a call whose result is no longer needed. A tracing span isn't marked as failed if it ends
 * with this error, or with an error that has it as a cause.
 */
export function createAbandonReason(why: string): TelepathineError {
  const reason = new TelepathineError('ERR_ABORTED', why)
  abandonReasons.add(reason)
  return reason
}

function isAbandonReason(error: unknown): boolean {
  try {
    for (let depth = 0, each = error; depth < maxCauses && each instanceof Error; depth++, each = each.cause) {
      if (abandonReasons.has(each)) return true
    }
  } catch {
    // Reading a proxy or a getter can throw.
  }
  return false
}

function endSpan(span: CallSpan | undefined, error: unknown): void {
  if (span === undefined) return
  if (isAbandonReason(error)) span.endCancelled()
  else span.end(error)
}

/** The methods of {@link CallTrace} that the RPC client uses. */
export type RequestTrace = Pick<CallTrace, 'bytes' | 'run' | 'recordAttempt' | 'recordOutcome'>

/**
 * Whether tracing might be enabled for calls or handlers. Check this first to avoid building a trace name
 * unnecessarily.
 */
export function mayTrace(): boolean {
  return calls.hasSubscribers || serveChannel.hasSubscribers || isTracingEnabled()
}

/** Traces a call on the caller's side, as an OpenTelemetry span, on the diagnostics channel, or both. */
export class CallTrace {
  readonly #message: CallMessage
  readonly #span: CallSpan | undefined

  /** Starts tracing a call. Returns undefined if there is neither a tracer nor a subscriber. */
  static of(self: string, service: string, kind: CallKind): CallTrace | undefined {
    if ((!calls.hasSubscribers && !isTracingEnabled()) || isSystemName(service)) return undefined
    const message: CallMessage = {
      self,
      service,
      kind,
      trace: undefined,
      worker: undefined,
      attempts: 0,
    }
    const span = startCallSpan(message)
    return span === undefined && !calls.hasSubscribers ? undefined : new CallTrace(message, span)
  }

  private constructor(message: CallMessage, span: CallSpan | undefined) {
    this.#message = message
    this.#span = span
    message.trace = span?.context
  }

  /** The encoded trace context, which is sent with the call. */
  get bytes(): Buffer | undefined {
    const { trace } = this.#message
    return trace === undefined ? undefined : encodeTrace(trace)
  }

  /** Runs the code that makes the call. If it throws, the call is recorded as failed. */
  run<R>(action: () => R): R {
    try {
      return calls.start.runStores(this.#message, action)
    } catch (error) {
      this.recordOutcome({ error }, () => undefined)
      throw error
    } finally {
      calls.end.publish(this.#message)
    }
  }

  /**
   * Like {@link CallTrace.run}, but also records the promise's outcome as the call's outcome. For `enqueue`, the result
   * is the job's token.
   */
  async runAsync<R>(action: () => Promise<R>): Promise<R> {
    try {
      const result = await this.run(action)
      if (this.#message.kind === 'enqueue') this.#span?.setJobToken(String(result))
      this.recordOutcome({ result }, () => undefined)
      return result
    } catch (error) {
      this.recordOutcome({ error }, () => undefined)
      throw error
    }
  }

  /**
   * Returns a trace for a single request, for calls that take several requests. The returned trace propagates this
   * call's trace context, but leaves the call's span open when the request ends.
   */
  forRequest(): RequestTrace {
    return {
      bytes: this.bytes,
      run: (action) => action(),
      recordAttempt: (worker) => this.recordAttempt(worker),
      recordOutcome: (_, notify) => notify(),
    }
  }

  recordAttempt(worker: string): void {
    this.#message.worker = worker
    this.#message.attempts++
    this.#span?.recordAttempt(worker, this.#message.attempts)
  }

  /** Records the call's outcome. `notify` passes the outcome to the caller. */
  recordOutcome(outcome: Pick<CallMessage, 'result' | 'error'>, notify: () => void): void {
    endSpan(this.#span, outcome.error)
    publishOutcome(calls, Object.assign(this.#message, outcome), notify)
  }
}

/** Traces a handler on the worker's side. */
export class ServeTrace {
  readonly #message: ServeMessage
  readonly #span: CallSpan | undefined
  /**
   * The async context in which the handler started. A generator is resumed in this context, because diagnostics channel
   * subscribers may have bound `AsyncLocalStorage` stores to it.
   */
  #context: AsyncResource | undefined

  /**
   * Starts tracing a handler. Returns undefined if there is neither a tracer nor a subscriber.
   *
   * @param bytes the caller's encoded trace context
   */
  static of(
    self: string,
    service: string,
    from: string,
    kind: CallKind,
    attempt: number,
    bytes: Uint8Array | undefined,
  ): ServeTrace | undefined {
    if ((!serveChannel.hasSubscribers && !isTracingEnabled()) || isSystemName(service)) return undefined
    const trace = bytes === undefined ? undefined : decodeTrace(bytes)
    const message: ServeMessage = { self, service, from, kind, attempt, trace }
    const span = startHandlerSpan(message)
    return span === undefined && !serveChannel.hasSubscribers ? undefined : new ServeTrace(message, span)
  }

  private constructor(message: ServeMessage, span: CallSpan | undefined) {
    this.#message = message
    this.#span = span
  }

  /** Records the token of the job that the handler is running. */
  setJobToken(token: string): void {
    this.#span?.setJobToken(token)
  }

  /** Runs the handler. */
  run<R>(action: () => R): R {
    const span = this.#span
    if (!serveChannel.hasSubscribers && span !== undefined) return span.run(action)
    const keepContext = (): R => {
      this.#context = new AsyncResource('TelepathineServe')
      return action()
    }
    try {
      return serveChannel.start.runStores(this.#message, span === undefined ? keepContext : () => span.run(keepContext))
    } finally {
      serveChannel.end.publish(this.#message)
    }
  }

  /** Resumes a generator handler in the async context that it started in. */
  resume<R>(work: () => R): R {
    if (this.#context !== undefined) return this.#context.runInAsyncScope(work)
    return this.#span === undefined ? work() : this.#span.run(work)
  }

  /** Records that the handler has finished. `error` is undefined on success. */
  recordEnd(error: unknown): void {
    endSpan(this.#span, error)
    if (error !== undefined) this.#message.error = error
    publishOutcome(serveChannel, this.#message, () => undefined)
  }
}

function publishOutcome<M extends { error?: unknown }>(
  channel: { readonly [K in 'asyncStart' | 'asyncEnd' | 'error']: { publish(message: M): void } } & {
    readonly asyncStart: { runStores(message: M, run: () => void): void }
  },
  message: M,
  notify: () => void,
): void {
  if (message.error !== undefined) channel.error.publish(message)
  channel.asyncStart.runStores(message, notify)
  channel.asyncEnd.publish(message)
}

/**
 * A trace context is sent as the binary form of W3C Trace Context, version 00, with these field sizes in bytes:
 *
 * ```
 * trace id 16 | span id 8 | flags 1 | trace state, as a string
 * ```
 */
const traceFixedBytes = 25

/**
 * Maximum length of the `tracestate` value that is sent. W3C Trace Context requires support for at least this length. A
 * longer value is omitted.
 */
export const maxTraceStateBytes = maxTraceBytes - traceFixedBytes

const traceparentFormat = /^00-(?!0{32})([\da-f]{32})-(?!0{16})([\da-f]{16})-([\da-f]{2})$/
/** A trace state must contain only printable ASCII, as in HTTP headers. */
const tracestateFormat = /^[\x20-\x7e]*$/

/** Encodes a trace context. Returns undefined if its `traceparent` is invalid. */
export function encodeTrace({ traceparent, tracestate }: TraceContext): Buffer | undefined {
  const [, traceId, spanId, flags] = traceparentFormat.exec(traceparent) ?? []
  if (traceId === undefined || spanId === undefined || flags === undefined) return undefined
  const isSent = tracestate.length <= maxTraceStateBytes && tracestateFormat.test(tracestate)
  const state = isSent ? tracestate : ''
  const bytes = Buffer.allocUnsafe(traceFixedBytes + state.length)
  bytes.write(traceId + spanId + flags, 'hex')
  bytes.write(state, traceFixedBytes, 'latin1')
  return bytes
}

/** Decodes a trace context. Returns undefined if it is invalid. */
export function decodeTrace(bytes: Uint8Array): TraceContext | undefined {
  if (bytes.length < traceFixedBytes || bytes.length > maxTraceBytes) return undefined
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
  const traceId = buffer.toString('hex', 0, 16)
  const spanId = buffer.toString('hex', 16, 24)
  const traceparent = `00-${traceId}-${spanId}-${buffer.toString('hex', 24, 25)}`
  const tracestate = buffer.toString('latin1', traceFixedBytes)
  return traceparentFormat.test(traceparent) && tracestateFormat.test(tracestate)
    ? { traceparent, tracestate }
    : undefined
}
