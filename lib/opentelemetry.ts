import { createRequire } from 'node:module'
import type * as OpenTelemetry from '@opentelemetry/api'
import type { CallMessage, ServeMessage, TraceContext } from './diagnostics.js'
import { parseAddress } from './net/address/address.js'

type Api = typeof OpenTelemetry

/** The tracing span of an in-flight call or handler. */
export interface CallSpan {
  /** The trace context to propagate to the worker. */
  readonly context: TraceContext
  /** Runs a function with this span active, so that any spans it starts become children. */
  run<R>(work: () => R): R
  /** Records that the call is being sent to a worker. */
  recordAttempt(worker: string, attempt: number): void
  /** Records the token of the job that the call enqueues or runs. */
  setJobToken(token: string): void
  /** Ends the span. `error` is undefined if the call succeeded. */
  end(error: unknown): void
  /** Ends the span without an error, because the caller doesn't need any more results. */
  endCancelled(): void
}

/** The global key under which all copies of `@opentelemetry/api` 1.x share the application's registrations. */
const globalApiKey = Symbol.for('opentelemetry.js.api.1')

/** The loaded API. It is undefined before the first attempt to load it, and `null` if that failed. */
let cachedApi: Api | null | undefined

/** Whether the application uses OpenTelemetry. */
export function isTracingEnabled(): boolean {
  return globalApiKey in globalThis
}

/** Starts the span for an outgoing call. Returns undefined if OpenTelemetry isn't in use. */
export function startCallSpan(message: CallMessage): CallSpan | undefined {
  const api = getActiveApi()
  if (api === undefined) return undefined
  const { PRODUCER, CLIENT } = api.SpanKind
  const kind = expectsResult(message) ? CLIENT : PRODUCER
  const span = getTracer(api).startSpan(message.service, { kind, attributes: spanAttributes(message, 'send') })
  return new OpenTelemetryCallSpan(api, span, api.context.active())
}

/** Starts the span for a handler, as a child of the caller's span. Returns undefined if OpenTelemetry isn't in use. */
export function startHandlerSpan(message: ServeMessage): CallSpan | undefined {
  const api = getActiveApi()
  if (api === undefined) return undefined
  const { CONSUMER, SERVER } = api.SpanKind
  const kind = expectsResult(message) ? SERVER : CONSUMER
  const remote = parseRemoteContext(api, message.trace)
  // Start from the root context rather than the active one, which belongs to another call.
  const parent = remote === undefined ? api.ROOT_CONTEXT : api.trace.setSpanContext(api.ROOT_CONTEXT, remote)
  const links = message.kind === 'enqueue' && remote !== undefined ? [{ context: remote }] : []
  const attributes = spanAttributes(message, 'process')
  const span = getTracer(api).startSpan(message.service, { kind, attributes, links }, parent)
  if (span.isRecording()) span.setAttributes(addressAttributes('client', message.from))
  return new OpenTelemetryCallSpan(api, span, parent)
}

/**
 * Returns the API if the application has registered something with it. It isn't loaded before then, because even its
 * no-op tracer would add overhead to every call. All copies of the API share the registrations.
 */
function getActiveApi(): Api | undefined {
  return isTracingEnabled() ? loadApi() : undefined
}

/** Loads and caches the API without registering anything. Returns undefined if it can't be loaded from this package. */
export function loadApi(): Api | undefined {
  if (cachedApi === undefined) {
    try {
      cachedApi = createRequire(import.meta.url)('@opentelemetry/api') as Api
    } catch {
      cachedApi = null
    }
  }
  return cachedApi ?? undefined
}

/** Whether the caller waits for a result. */
function expectsResult({ kind }: CallMessage | ServeMessage): boolean {
  return kind === 'request' || kind === 'stream'
}

function getTracer(api: Api): OpenTelemetry.Tracer {
  return api.trace.getTracer('telepathine')
}

/**
 * Returns span attributes that follow OpenTelemetry's RPC conventions and, for a job, its messaging conventions too.
 */
function spanAttributes(message: CallMessage | ServeMessage, operation: 'send' | 'process'): OpenTelemetry.Attributes {
  const { self, service, kind } = message
  const attributes = { 'rpc.system.name': 'telepathine', 'rpc.method': service, 'telepathine.call.kind': kind }
  if (kind !== 'enqueue') return attributes
  return {
    ...attributes,
    'messaging.system.name': 'telepathine',
    // The previous attribute name, for backends that don't support the new one.
    'messaging.system': 'telepathine',
    'messaging.operation.type': operation,
    'messaging.operation.name': operation === 'send' ? 'enqueue' : 'process',
    'messaging.destination.name': service,
    'messaging.client.id': self,
  }
}

/**
 * Returns the status code under two attribute names. OpenTelemetry's conventions have replaced
 * `rpc.response.status_code`, but backends and dashboards may still query it.
 */
function statusAttributes(code: string): OpenTelemetry.Attributes {
  return { 'rpc.status_code': code, 'rpc.response.status_code': code }
}

function addressAttributes(role: 'client' | 'server', peer: string): OpenTelemetry.Attributes {
  const { host, port } = parseAddress(peer)
  return { [`${role}.address`]: host, [`${role}.port`]: port }
}

/**
 * Wraps an OpenTelemetry span. Attributes are set only if the span is recording, which most aren't when sampling is
 * enabled.
 */
class OpenTelemetryCallSpan implements CallSpan {
  readonly #api: Api
  readonly #span: OpenTelemetry.Span
  readonly #spanContext: OpenTelemetry.Context
  readonly #isRecording: boolean

  constructor(api: Api, span: OpenTelemetry.Span, parent: OpenTelemetry.Context) {
    this.#api = api
    this.#span = span
    this.#spanContext = api.trace.setSpan(parent, span)
    this.#isRecording = span.isRecording()
  }

  get context(): TraceContext {
    const { traceId, spanId, traceFlags, traceState } = this.#span.spanContext()
    const flags = traceFlags.toString(16).padStart(2, '0')
    return { traceparent: `00-${traceId}-${spanId}-${flags}`, tracestate: traceState?.serialize() ?? '' }
  }

  run<R>(work: () => R): R {
    return this.#api.context.with(this.#spanContext, work)
  }

  recordAttempt(worker: string, attempt: number): void {
    if (!this.#isRecording) return
    const address = addressAttributes('server', worker)
    this.#span.setAttributes(address)
    if (attempt > 1) this.#span.addEvent('retry', { 'telepathine.call.attempt': attempt, ...address })
  }

  setJobToken(token: string): void {
    if (this.#isRecording) this.#span.setAttribute('messaging.message.id', token)
  }

  endCancelled(): void {
    if (this.#isRecording) this.#span.setAttribute('telepathine.call.cancelled', true)
    this.end(undefined)
  }

  end(error: unknown): void {
    if (this.#isRecording) this.#recordOutcome(error)
    this.#span.end()
  }

  #recordOutcome(error: unknown): void {
    if (error === undefined) return void this.#span.setAttributes(statusAttributes('OK'))
    const { code, name, message } = errorDetails(error)
    this.#span.recordException(error instanceof Error ? error : message)
    this.#span.setStatus({ code: this.#api.SpanStatusCode.ERROR, message })
    this.#span.setAttribute('error.type', code ?? name)
    if (code !== undefined) this.#span.setAttributes(statusAttributes(code))
  }
}

function errorDetails(error: unknown): { code: string | undefined; name: string; message: string } {
  if (!(error instanceof Error)) return { code: undefined, name: '_OTHER', message: 'a value that is not an Error' }
  const { code } = error as { code?: unknown }
  return { code: typeof code === 'string' ? code : undefined, name: error.name, message: error.message }
}

function parseRemoteContext(api: Api, trace: TraceContext | undefined): OpenTelemetry.SpanContext | undefined {
  if (trace === undefined) return undefined
  const [, traceId = '', spanId = '', flags = '00'] = trace.traceparent.split('-')
  const traceState = trace.tracestate === '' ? {} : { traceState: api.createTraceState(trace.tracestate) }
  return { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true, ...traceState }
}
