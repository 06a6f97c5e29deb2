import { AsyncLocalStorage } from 'node:async_hooks'
import { tracingChannel } from 'node:diagnostics_channel'
import { EventEmitter, once } from 'node:events'
import { context, createTraceState, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import {
  BasicTracerProvider,
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
} from '@opentelemetry/sdk-trace-base'
import t, { type Test } from 'tap'
import { subscribe, type CallMessage, type DiagnosticMessages, type ServeMessage } from '../../lib/diagnostics.js'
import { Telepathine, type TelepathineError } from '../../lib/index.js'
import { CallError, Dispatcher, openQueue } from '../../lib/work/index.js'
import { maxTraceBytes } from '../../lib/work/wire/call-message.js'
import { decodeTrace, encodeTrace, maxTraceStateBytes } from '../../lib/work/tracing.js'
import { Cluster, counter } from '../entities/fixtures/cluster.js'
import { Crew } from './fixtures/crew.js'
import { folder } from './fixtures/queued.js'

const traceparent = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01'

/**
 * Registers an OpenTelemetry provider for the duration of the test. Returns a function that gets the finished spans.
 */
function collected(t: Test): () => Promise<ReadableSpan[]> {
  const exporter = new InMemorySpanExporter()
  const provider = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] })
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
  trace.setGlobalTracerProvider(provider)
  t.teardown(async () => {
    trace.disable()
    context.disable()
    await provider.shutdown()
  })
  return async () => {
    await provider.forceFlush()
    return exporter.getFinishedSpans()
  }
}

/** Records the events on a tracing channel for the duration of the test. */
function heard<M>(t: Test, name: string): [event: string, message: M][] {
  const seen: [string, M][] = []
  const tell =
    (event: string) =>
    (message: unknown): void =>
      void seen.push([event, message as M])
  const listeners = {
    start: tell('start'),
    end: tell('end'),
    asyncStart: tell('asyncStart'),
    asyncEnd: tell('asyncEnd'),
    error: tell('error'),
  }
  tracingChannel(name).subscribe(listeners)
  t.teardown(() => tracingChannel(name).unsubscribe(listeners))
  return seen
}

function said<N extends keyof DiagnosticMessages>(t: Test, name: N): DiagnosticMessages[N][] {
  const seen: DiagnosticMessages[N][] = []
  t.teardown(subscribe(name, (message) => void seen.push(message)))
  return seen
}

t.test('the caller and the worker both publish tracing channel events for a call', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('double', async (n: number) => {
    if (n < 0) throw new RangeError('too small')
    await crew.sleep(1, 5)
    return n * 2
  })
  await crew.sim.run(100)
  const calls = heard<CallMessage>(t, 'telepathine:call')
  const servings = heard<ServeMessage>(t, 'telepathine:serve')
  t.equal(await crew.value(crew.work(0).request('double', 4)), 8)
  t.strictSame(
    calls.map(([event]) => event),
    ['start', 'end', 'asyncStart', 'asyncEnd'],
  )
  t.strictSame(
    servings.map(([event]) => event),
    ['start', 'end', 'asyncStart', 'asyncEnd'],
  )
  t.equal(new Set(calls.map(([, message]) => message)).size, 1)
  t.strictSame(calls[0]?.[1], {
    self: crew.name(0),
    service: 'double',
    kind: 'request',
    trace: undefined,
    worker: crew.name(1),
    attempts: 1,
    result: 8,
  })
  t.strictSame(servings[0]?.[1], {
    self: crew.name(1),
    service: 'double',
    from: crew.name(0),
    kind: 'request',
    attempt: 1,
    trace: undefined,
  })
  calls.length = servings.length = 0
  await crew.error(crew.work(0).request('double', -1))
  t.strictSame(
    calls.map(([event]) => event),
    ['start', 'end', 'error', 'asyncStart', 'asyncEnd'],
  )
  t.match(calls[0]?.[1].error, { code: 'ERR_HANDLER' })
  t.match(servings.find(([event]) => event === 'error')?.[1].error, { name: 'RangeError' })
})

t.test('a call that fails before it is sent publishes an error event', async (t) => {
  const crew = await Crew.of(2)
  const calls = heard<CallMessage>(t, 'telepathine:call')
  t.equal((await crew.error(crew.work(0).request('unserved'))).code, 'ERR_NO_WORKER')
  t.equal((await crew.error(crew.work(0).request('unserved', () => 1))).code, 'ERR_VALUE')
  const failures = calls.filter(([event]) => event === 'error').map(([, { error }]) => (error as TelepathineError).code)
  t.strictSame(failures, ['ERR_NO_WORKER', 'ERR_VALUE'])
  t.equal(calls.filter(([event]) => event === 'end').length, 2)
})

t.test('an AsyncLocalStorage bound to the start channel is available throughout a handler or generator', async (t) => {
  const crew = await Crew.of(2)
  const storage = new AsyncLocalStorage<string>()
  const { start } = tracingChannel<unknown, ServeMessage>('telepathine:serve')
  start.bindStore(storage, ({ service }) => `serving ${service}`)
  t.teardown(() => void start.unbindStore(storage))
  crew.work(1).serve('later', async () => {
    await crew.sleep(1, 5)
    return storage.getStore()
  })
  crew.work(1).serve(
    'several',
    async function* () {
      yield storage.getStore()
      await crew.sleep(1, 5)
      yield storage.getStore()
    },
    { concurrency: 1 },
  )
  await crew.sim.run(100)
  t.equal(await crew.value(crew.work(0).request('later')), 'serving later')
  const values = crew.work(0).stream('several')
  const all = async (): Promise<unknown[]> => {
    const found: unknown[] = []
    for await (const value of values) found.push(value)
    return found
  }
  t.strictSame(await crew.value(all()), ['serving several', 'serving several'])
  t.equal(storage.getStore(), undefined)
})

t.test('publishes call attempts and rejections on diagnostics channels', async (t) => {
  const crew = await Crew.of(3)
  for (const worker of [1, 2]) {
    crew.work(worker).serve('slow', () => crew.sleep(worker, 50), { concurrency: 1, queue: 0 })
  }
  await crew.sim.run(100)
  const attempts = said(t, 'telepathine:call:attempt')
  const refusals = said(t, 'telepathine:serve:refused')
  const calls = [1, 2, 3].map(() => crew.watch(crew.work(0).request('slow')))
  for (const call of calls) await crew.settles(call)
  t.equal(calls.filter(({ error }) => error?.code === 'ERR_BUSY').length, 1)
  t.ok(refusals.length >= 2)
  for (const refusal of refusals) t.match(refusal, { from: crew.name(0), service: 'slow', reason: 'busy' })
  t.equal(attempts.length, 2 + refusals.length)
  t.ok(attempts.some(({ attempt }) => attempt === 2))
})

t.test('a trace context set by a tracing channel subscriber is sent with the call if it is valid', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('echo', (value: unknown) => value)
  await crew.sim.run(100)
  const servings = heard<ServeMessage>(t, 'telepathine:serve')
  let given = { traceparent, tracestate: 'a=1' }
  const start = (message: unknown): void => void ((message as CallMessage).trace = given)
  tracingChannel('telepathine:call').start.subscribe(start)
  t.teardown(() => tracingChannel('telepathine:call').start.unsubscribe(start))
  const large = Buffer.alloc(100_000, 1)
  t.equal(await crew.value(crew.work(0).request('echo', 1, { key: 'k' })), 1)
  t.strictSame(await crew.value(crew.work(0).request('echo', large)), large)
  given = { traceparent: 'nonsense', tracestate: '' }
  t.equal(await crew.value(crew.work(0).request('echo', 2)), 2)
  const traces = servings.filter(([event]) => event === 'start').map(([, message]) => message.trace)
  t.strictSame(traces, [{ traceparent, tracestate: 'a=1' }, { traceparent, tracestate: 'a=1' }, undefined])
})

t.test("the span of a handler is a child of the caller's span", async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('inner', (n: number) => n + 1)
  crew.work(1).serve('outer', async (n: number) => {
    await crew.sleep(1, 5)
    trace.getActiveSpan()?.setAttribute('mine', 'outer')
    return crew.work(1).request('inner', n)
  })
  await crew.sim.run(100)
  const spans = collected(t)
  const outcome = trace.getTracer('test').startActiveSpan('root', (root) => {
    const call = crew.work(0).request<number>('outer', 1)
    root.end()
    return call
  })
  t.equal(await crew.value(outcome), 2)
  const all = await spans()
  const root = all.find(({ name }) => name === 'root')
  const find = (name: string, kind: SpanKind): ReadableSpan | undefined =>
    all.find((span) => span.name === name && span.kind === kind)
  const chain = [
    root,
    find('outer', SpanKind.CLIENT),
    find('outer', SpanKind.SERVER),
    find('inner', SpanKind.CLIENT),
    find('inner', SpanKind.SERVER),
  ]
  t.equal(all.length, chain.length)
  for (const [i, span] of chain.entries()) {
    t.ok(span, `span ${i}`)
    t.equal(span?.spanContext().traceId, root?.spanContext().traceId)
    t.equal(span?.parentSpanContext?.spanId, chain[i - 1]?.spanContext().spanId)
  }
  const [host, port] = crew.name(1).split(':')
  t.strictSame(chain[1]?.attributes, {
    'rpc.system.name': 'telepathine',
    'rpc.method': 'outer',
    'telepathine.call.kind': 'request',
    'server.address': host,
    'server.port': Number(port),
    'rpc.status_code': 'OK',
    'rpc.response.status_code': 'OK',
  })
  t.match(chain[2]?.attributes, { 'rpc.method': 'outer', 'client.address': crew.name(0).split(':')[0], mine: 'outer' })
  t.equal(chain[2]?.parentSpanContext?.isRemote, true)
})

t.test('creates spans for pushed calls, streams and failed calls, and propagates the trace state', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('log', () => 1)
  crew.work(1).serve('fail', () => {
    throw Object.assign(new TypeError('no such thing'), { code: 'E_MINE' })
  })
  crew.work(1).serve('count', function* (n: number) {
    trace.getActiveSpan()?.addEvent('counts')
    while (n > 0) yield n--
  })
  await crew.sim.run(100)
  const spans = collected(t)
  const remote = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 1, traceState: createTraceState('v=1') }
  await context.with(trace.setSpanContext(context.active(), remote), () => crew.value(crew.work(0).push('log')))
  await crew.sim.run(100)
  const [consumer, producer] = await spans()
  t.equal(producer?.kind, SpanKind.PRODUCER)
  t.equal(consumer?.kind, SpanKind.CONSUMER)
  t.equal(consumer?.spanContext().traceId, remote.traceId)
  t.equal(consumer?.spanContext().traceState?.get('v'), '1')

  const error = await crew.error(crew.work(0).request('fail'))
  t.ok(error instanceof CallError)
  const failed = (await spans()).filter(({ name }) => name === 'fail')
  t.strictSame(
    failed.map(({ kind, status }) => [kind, status.code]),
    [
      [SpanKind.SERVER, SpanStatusCode.ERROR],
      [SpanKind.CLIENT, SpanStatusCode.ERROR],
    ],
  )
  t.match(failed[0]?.attributes, { 'error.type': 'E_MINE' })
  t.match(failed[1]?.attributes, {
    'error.type': 'ERR_HANDLER',
    'rpc.status_code': 'ERR_HANDLER',
    'rpc.response.status_code': 'ERR_HANDLER',
  })
  t.match(failed[0]?.events, [{ name: 'exception', attributes: { 'exception.message': 'no such thing' } }])

  const counted = crew.work(0).stream('count', 2)
  t.strictSame(await crew.value(counted.next()), { done: false, value: 2 })
  await crew.value(counted.return())
  await crew.sim.run(100)
  const streams = (await spans()).filter(({ name }) => name === 'count')
  t.equal(streams.length, 2)
  t.ok(streams.some(({ kind, events }) => kind === SpanKind.SERVER && events.some(({ name }) => name === 'counts')))
})

t.test('closing a stream early marks no span as failed, unless the handler throws its own error', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('endless', async function* () {
    for (;;) yield await crew.sleep(1, 5).then(() => 1)
  })
  crew.work(1).serve('relay', () => crew.work(1).stream('endless'))
  crew.work(1).serve('waiting', async function* (_, { signal }) {
    yield 1
    await once(new EventEmitter(), 'never', { signal })
  })
  crew.work(1).serve('broken', async function* (_, { signal }) {
    yield 1
    await once(signal, 'abort')
    throw new RangeError('cannot clean up')
  })
  await crew.sim.run(100)
  const spans = collected(t)
  for (const name of ['endless', 'relay', 'waiting', 'broken']) {
    const values = crew.work(0).stream(name)
    await crew.value(values.next())
    await crew.value(values.return())
    await crew.sim.run(100)
  }
  const all = await spans()
  t.equal(all.length, 10)
  const failed = all.filter(({ status }) => status.code === SpanStatusCode.ERROR)
  t.strictSame(
    failed.map(({ name, kind }) => [name, kind]),
    [['broken', SpanKind.SERVER]],
  )
  for (const { attributes, events } of all.filter((span) => !failed.includes(span))) {
    t.has(attributes, { 'telepathine.call.cancelled': true, 'rpc.status_code': 'OK' })
    t.strictSame([attributes['error.type'], events], [undefined, []])
  }
})

t.test("a call's span is marked as failed if its signal aborts it, but not if gather() cancels it", async (t) => {
  const crew = await Crew.of(3)
  for (const worker of [1, 2]) crew.work(worker).serve('vote', () => crew.sleep(worker, worker * 100))
  await crew.sim.run(100)
  const spans = collected(t)
  await crew.value(crew.work(0).gather('vote', 1, { need: 1 }).result())
  const controller = new AbortController()
  const aborted = crew.error(crew.work(0).request('vote', 1, { signal: controller.signal }))
  controller.abort()
  await aborted
  const clients = (await spans()).filter(({ kind }) => kind === SpanKind.CLIENT)
  t.strictSame(
    clients.map(({ attributes }) => attributes['error.type']),
    [undefined, undefined, 'ERR_ABORTED'],
  )
})

t.test("records retries as events on the call's span", async (t) => {
  const crew = await Crew.of(3)
  for (const worker of [1, 2]) {
    crew.work(worker).serve('slow', () => crew.sleep(worker, 50), { concurrency: 1, queue: 0 })
  }
  await crew.sim.run(100)
  const spans = collected(t)
  const calls = [1, 2, 3].map(() => crew.watch(crew.work(0).request('slow')))
  for (const call of calls) await crew.settles(call)
  const clients = (await spans()).filter(({ kind }) => kind === SpanKind.CLIENT)
  t.equal(clients.length, 3)
  const retry = clients.flatMap(({ events }) => events).find(({ name }) => name === 'retry')?.attributes
  t.ok([crew.name(1), crew.name(2)].includes([retry?.['server.address'], retry?.['server.port']].join(':')))
  t.equal(clients.filter(({ attributes }) => attributes['error.type'] === 'ERR_BUSY').length, 1)
})

t.test("the parent of a handler's span is the caller's span, not the active span of the worker", async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('one', () => crew.sleep(1, 5), { concurrency: 1 })
  await crew.sim.run(100)
  const spans = collected(t)
  const calls = [1, 2, 3].map(() => crew.watch(crew.work(0).request('one')))
  for (const call of calls) await crew.settles(call)
  const all = await spans()
  const servers = all.filter(({ kind }) => kind === SpanKind.SERVER)
  t.equal(servers.length, 3)
  t.equal(new Set(servers.map((span) => span.spanContext().traceId)).size, 3, 'queued calls have traces of their own')
})

t.test('without OpenTelemetry, a call has no span and sends no trace context', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('plain', () => trace.getActiveSpan())
  await crew.sim.run(100)
  const servings = heard<ServeMessage>(t, 'telepathine:serve')
  t.equal(await crew.value(crew.work(0).request('plain')), undefined)
  t.equal(servings[0]?.[1].trace, undefined)
})

t.test('a job carries its trace context through the queue, and each attempt has a span', async (t) => {
  const queue = await openQueue(`file:${await folder(t)}`)
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await queue.close()
    await peer.stop()
  })
  work.serve(
    'invoice',
    (n: number, call) => {
      trace.getActiveSpan()?.addEvent('at it')
      if (call.attempt === 1) throw new RangeError('not yet')
      return n * 2
    },
    { durable: true },
  )
  const spans = collected(t)
  const calls = heard<CallMessage>(t, 'telepathine:call')
  const servings = heard<ServeMessage>(t, 'telepathine:serve')
  const token = await work.enqueue('invoice', 4, { attempts: 2, backoff: 1 })
  t.equal(await work.outcome(token), 8)
  t.match(calls[0]?.[1], { kind: 'enqueue', service: 'invoice', result: token })
  t.strictSame(
    servings.filter(([event]) => event === 'start').map(([, { attempt, kind }]) => [attempt, kind]),
    [
      [1, 'enqueue'],
      [2, 'enqueue'],
    ],
  )
  const [producer, ...consumers] = (await spans()).filter(({ name }) => name === 'invoice')
  t.equal(producer?.kind, SpanKind.PRODUCER)
  t.strictSame(
    consumers.map(({ kind, status }) => [kind, status.code]),
    [
      [SpanKind.CONSUMER, SpanStatusCode.ERROR],
      [SpanKind.CONSUMER, SpanStatusCode.UNSET],
    ],
  )
  const job = {
    'messaging.system.name': 'telepathine',
    'messaging.system': 'telepathine',
    'messaging.destination.name': 'invoice',
    'messaging.message.id': token,
    'messaging.client.id': peer.name,
    'rpc.method': 'invoice',
  }
  t.has(producer?.attributes, { ...job, 'messaging.operation.type': 'send', 'messaging.operation.name': 'enqueue' })
  for (const consumer of consumers) {
    t.has(consumer.attributes, { ...job, 'messaging.operation.type': 'process', 'messaging.operation.name': 'process' })
    t.strictSame(
      consumer.links.map((link) => link.context.spanId),
      [producer?.spanContext().spanId],
    )
    t.equal(consumer.parentSpanContext?.spanId, producer?.spanContext().spanId)
    t.ok(consumer.events.some(({ name }) => name === 'at it'))
  }
  t.notOk(
    (await spans()).some(({ name }) => name.startsWith('\0')),
    'internal calls have no spans',
  )
})

t.test('a trace context survives an encode and decode round trip', async (t) => {
  for (const tracestate of ['', 'congo=t61rcWkgMzE,rojo=00f067aa0ba902b7', `a=${'x'.repeat(maxTraceStateBytes - 2)}`]) {
    const bytes = encodeTrace({ traceparent, tracestate })
    t.equal(bytes?.length, 25 + tracestate.length)
    t.strictSame(decodeTrace(bytes ?? new Uint8Array(0)), { traceparent, tracestate })
  }
})

t.test('an invalid traceparent is not sent', async (t) => {
  for (const bad of [
    '',
    'nonsense',
    traceparent.toUpperCase(),
    `${traceparent}-00`,
    traceparent.replace('00-', 'ff-'),
    traceparent.replace(/0af[\da-f]+/, '0'.repeat(32)),
    traceparent.replace('b7ad6b7169203331', '0'.repeat(16)),
  ])
    t.equal(encodeTrace({ traceparent: bad, tracestate: '' }), undefined, bad)
})

t.test('an oversized or unprintable tracestate is omitted, but the traceparent is still sent', async (t) => {
  for (const tracestate of [`a=${'x'.repeat(maxTraceStateBytes)}`, 'a=ü', 'a=1\r\nx: y']) {
    const bytes = encodeTrace({ traceparent, tracestate }) ?? new Uint8Array(0)
    t.strictSame(decodeTrace(bytes), { traceparent, tracestate: '' })
  }
})

t.test('decoding a malformed trace context returns undefined', async (t) => {
  const whole = encodeTrace({ traceparent, tracestate: 'a=1' }) ?? Buffer.alloc(0)
  for (let length = 0; length < 25; length++) t.equal(decodeTrace(whole.subarray(0, length)), undefined)
  t.equal(decodeTrace(new Uint8Array(25)), undefined, 'ids must not be all zeros')
  t.equal(decodeTrace(Buffer.concat([whole, Buffer.alloc(maxTraceBytes)])), undefined, 'too long')
  t.equal(decodeTrace(Buffer.concat([whole, Buffer.from('\u0007')])), undefined, 'control characters')
})

t.test('entity calls have client and server spans, including nested and queued calls', async (t) => {
  const cluster = await Cluster.of(counter)
  const finished = collected(t)
  const entity = cluster.at(0).get('a')
  await cluster.until(Promise.allSettled([entity.add(50), entity.relay(['b']), entity.fail()]))
  const spans = await finished()
  const pathOf = ({ name, kind, parentSpanContext }: ReadableSpan): string => {
    const parent = spans.find((span) => span.spanContext().spanId === parentSpanContext?.spanId)
    return `${parent === undefined ? name : pathOf(parent)} ${SpanKind[kind]}`
  }
  t.strictSame(spans.map((span) => `${pathOf(span)}: ${String(span.attributes['rpc.status_code'])}`).toSorted(), [
    'counter.add CLIENT SERVER: OK',
    'counter.add CLIENT: OK',
    'counter.fail CLIENT SERVER: MINE',
    'counter.fail CLIENT: ERR_HANDLER',
    'counter.relay CLIENT SERVER CLIENT SERVER: OK',
    'counter.relay CLIENT SERVER CLIENT: OK',
    'counter.relay CLIENT SERVER: OK',
    'counter.relay CLIENT: OK',
  ])
})

t.test('if an entity method never returns, its client and server spans end with an error', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const finished = collected(t)
  await cluster.failure(cluster.at(0).get('a', { timeout: 500 }).hang())
  await cluster.sim.run(31_000)
  t.strictSame(
    (await finished()).map(({ status }) => status.code),
    [SpanStatusCode.ERROR, SpanStatusCode.ERROR],
  )
})
