import { createRequire } from 'node:module'
import type * as OpenTelemetry from '@opentelemetry/api'
import type { CallMessage, ServeMessage, TraceContext } from './diagnostics.js'
import { parseAddress } from './net/address/address.js'

type Api = typeof OpenTelemetry

/** The span of a call or of its handler, until it ends. */
export interface CallSpan {
  /** Context of the span, for the worker. */
  readonly context: TraceContext
  /** Runs a function within the span; spans that begin there are its children. */
  run<R>(work: () => R): R
  /** The call goes to a worker. */
  recordAttempt(worker: string, attempt: number): void
  /** The call is a job with this token. */
  setJobToken(token: string): void
  /** The call ended: with an error, or undefined. */
  end(error: unknown): void
  /** The call ended because its caller needs no more results. That is no error. */
  endCancelled(): void
}

/** Key under which all copies of `@opentelemetry/api` 1.x find what the application has registered. */
const globalApiKey = Symbol.for('opentelemetry.js.api.1')

/** The API once it was looked up; `null` if it cannot be loaded from here. */
let cachedApi: Api | null | undefined

/** Whether the application uses OpenTelemetry. */
export function isTraced(): boolean {
  return globalApiKey in globalThis
}

/** Begins the span of a call; undefined without OpenTelemetry. */
export function startCallSpan(message: CallMessage): CallSpan | undefined {
  const api = getActiveApi()
  if (api === undefined) return undefined
  const { PRODUCER, CLIENT } = api.SpanKind
  const kind = expectsResult(message) ? CLIENT : PRODUCER
  const span = tracer(api).startSpan(message.service, { kind, attributes: spanAttributes(message, 'send') })
  return new OpenTelemetryCallSpan(api, span, api.context.active())
}

/** Begins the span of a handler, a child of the caller's span; undefined without OpenTelemetry. */
export function startHandlerSpan(message: ServeMessage): CallSpan | undefined {
  const api = getActiveApi()
  if (api === undefined) return undefined
  const { CONSUMER, SERVER } = api.SpanKind
  const kind = expectsResult(message) ? SERVER : CONSUMER
  const remote = remoteContext(api, message.trace)
  // never the active context: that belongs to another call
  const parent = remote === undefined ? api.ROOT_CONTEXT : api.trace.setSpanContext(api.ROOT_CONTEXT, remote)
  const links = message.kind === 'enqueue' && remote !== undefined ? [{ context: remote }] : []
  const attributes = spanAttributes(message, 'process')
  const span = tracer(api).startSpan(message.service, { kind, attributes, links }, parent)
  if (span.isRecording()) span.setAttributes(addressAttributes('client', message.from))
  return new OpenTelemetryCallSpan(api, span, parent)
}

/**
 * The API, if the application has registered something with it. It is not loaded before that, because even its no-op
 * tracer would cost every call. All copies of it share what was registered.
 */
function getActiveApi(): Api | undefined {
  return isTraced() ? loadApi() : undefined
}

/** Loads the API once; undefined if it cannot be loaded from here. That registers nothing. */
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

function tracer(api: Api): OpenTelemetry.Tracer {
  return api.trace.getTracer('telepathine')
}

/** Attributes by OpenTelemetry's conventions for remote procedure calls, and for a job also those for messaging. */
function spanAttributes(message: CallMessage | ServeMessage, operation: 'send' | 'process'): OpenTelemetry.Attributes {
  const { self, service, kind } = message
  const attributes = { 'rpc.system.name': 'telepathine', 'rpc.method': service, 'telepathine.call.kind': kind }
  if (kind !== 'enqueue') return attributes
  return {
    ...attributes,
    'messaging.system.name': 'telepathine',
    // the former name, for backends that know only that
    'messaging.system': 'telepathine',
    'messaging.operation.type': operation,
    'messaging.operation.name': operation === 'send' ? 'enqueue' : 'process',
    'messaging.destination.name': service,
    'messaging.client.id': self,
  }
}

/** Releases have used the second name, which the conventions have replaced. */
function statusAttributes(code: string): OpenTelemetry.Attributes {
  return { 'rpc.status_code': code, 'rpc.response.status_code': code }
}

function addressAttributes(role: 'client' | 'server', peer: string): OpenTelemetry.Attributes {
  const { host, port } = parseAddress(peer)
  return { [`${role}.address`]: host, [`${role}.port`]: port }
}

/** Sets attributes only on recorded spans; with sampling, most are not. */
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

function remoteContext(api: Api, trace: TraceContext | undefined): OpenTelemetry.SpanContext | undefined {
  if (trace === undefined) return undefined
  const [, traceId = '', spanId = '', flags = '00'] = trace.traceparent.split('-')
  const traceState = trace.tracestate === '' ? {} : { traceState: api.createTraceState(trace.tracestate) }
  return { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true, ...traceState }
}
