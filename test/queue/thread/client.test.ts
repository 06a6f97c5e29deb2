import { EventEmitter, once } from 'node:events'
import type { Worker } from 'node:worker_threads'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { ThreadClient } from '../../../lib/queue/thread/client.js'
import type { ThreadReport, ThreadRequest } from '../../../lib/queue/thread/messages.js'

const methods = 'join consume isCurrent finish requeue bury outcome watch revive depths close values.get'.split(' ')

/** A fake worker thread whose requests the test inspects and responds to. */
class FakeThread extends EventEmitter {
  readonly requests: ThreadRequest[] = []
  /** Whether the thread keeps the process alive. */
  isReferenced = false

  /**
   * Creates an engine and its first fake thread. The returned `next` function waits for the engine to start a
   * replacement thread.
   */
  static async replaced(t: Test): Promise<{ engine: Engine; first: FakeThread; next: () => Promise<FakeThread> }> {
    // Keep the process alive, as a peer would, because nothing else does while a thread is being replaced.
    const peer = setInterval(() => undefined, 1_000)
    t.teardown(() => clearInterval(peer))
    const starts = new EventEmitter()
    const first = new FakeThread()
    const threads = [first]
    const { engine } = new ThreadClient(() => {
      const thread = threads.shift() ?? new FakeThread()
      starts.emit('start', thread)
      return thread as unknown as Worker
    })
    first.report({ kind: 'open', maxPriority: 0, methods })
    return { engine, first, next: async () => ((await once(starts, 'start')) as [FakeThread])[0] }
  }

  static engine(): { thread: FakeThread; engine: Engine } {
    const thread = new FakeThread()
    const { engine } = new ThreadClient(() => thread as unknown as Worker)
    thread.report({ kind: 'open', maxPriority: 0, methods })
    return { thread, engine }
  }

  postMessage(requests: readonly ThreadRequest[]): void {
    this.requests.push(...requests)
    this.emit('requests')
  }

  ref(): void {
    this.isReferenced = true
  }

  unref(): void {
    this.isReferenced = false
  }

  async terminate(): Promise<void> {
    this.emit('exit', 1)
  }

  report(...reports: readonly ThreadReport[]): void {
    this.emit('message', reports)
  }

  /** Returns the requests since the last call, waiting for the next batch if there are none. */
  async take(): Promise<ThreadRequest[]> {
    // Requests are sent at the end of the event loop iteration.
    await new Promise((resolve) => setImmediate(resolve))
    if (this.requests.length === 0) await once(this, 'requests')
    return this.requests.splice(0)
  }

  /** Returns the next request. Throws unless it is the only one and calls `method`. */
  async one(method: string): Promise<ThreadRequest> {
    const [request, ...others] = await this.take()
    if (request?.method !== method || others.length > 0) throw new Error(`expected ${method}, got ${request?.method}`)
    return request
  }

  done({ serial }: ThreadRequest, result?: unknown): void {
    this.report({ kind: 'done', serial, result })
  }

  failed({ serial }: ThreadRequest, code: string): void {
    this.report({ kind: 'failed', serial, error: { code, message: 'the engine failed' } })
  }
}

const delivery = (id: number): Delivery => ({
  id,
  token: 'x',
  service: 's',
  bytes: new Uint8Array(1),
  attempt: 1,
  isPossibleRedelivery: false,
})

t.test('requeues a job that arrives after its consumer has stopped, without using an attempt', async (t) => {
  const { thread, engine } = FakeThread.engine()
  const received: number[] = []
  const consuming = engine.consume('s', 5, ({ id }) => received.push(id))
  const request = await thread.one('consume')
  thread.done(request)
  const consumer = await consuming
  thread.report({ kind: 'deliver', consumer: request.serial, delivery: delivery(1) })
  const stopping = consumer.stop()
  thread.report({ kind: 'deliver', consumer: request.serial, delivery: delivery(2) })
  thread.done(await thread.one('stopConsuming'))
  await stopping
  t.strictSame(received, [1, 2], 'jobs are received until it has stopped')
  thread.report({ kind: 'deliver', consumer: request.serial, delivery: delivery(3) })
  t.strictSame((await thread.one('requeue')).args, [3, 0, 'uncounted'])
  t.strictSame(received, [1, 2])
})

t.test('requeues a job that arrives for a consumer that failed to start', async (t) => {
  const { thread, engine } = FakeThread.engine()
  const consuming = engine.consume('s', 5, () => t.fail('there is no consumer'))
  const request = await thread.one('consume')
  thread.failed(request, 'ERR_QUEUE')
  await t.rejects(consuming, { code: 'ERR_QUEUE', message: 'the engine failed' })
  thread.report({ kind: 'deliver', consumer: request.serial, delivery: delivery(1) })
  // If the requeue also fails, the server redelivers the job.
  thread.failed(await thread.one('requeue'), 'ERR_QUEUE')
})

t.test('watch() stops reporting outcomes once it is stopped, or if it fails to start', async (t) => {
  const { thread, engine } = FakeThread.engine()
  const seen: (Uint8Array | undefined)[] = []
  const watching = engine.watch('x', (outcome) => seen.push(outcome))
  const watch = await thread.one('watch')
  const report = (outcome?: Uint8Array): void => thread.report({ kind: 'outcome', watch: watch.serial, outcome })
  report(Uint8Array.of(1))
  thread.done(watch)
  const end = await watching
  report()
  end()
  report(Uint8Array.of(2))
  t.strictSame(seen, [Uint8Array.of(1), undefined])
  t.strictSame((await thread.one('stopWatching')).args, [watch.serial])
  const refused = engine.watch('y', () => t.fail('there is no watch'))
  const request = await thread.one('watch')
  thread.failed(request, 'ERR_QUEUE')
  await t.rejects(refused, { code: 'ERR_QUEUE' })
  thread.report({ kind: 'outcome', watch: request.serial, outcome: undefined })
})

t.test('the thread keeps the process alive only while requests are pending', async (t) => {
  const { thread, engine } = FakeThread.engine()
  t.equal(thread.isReferenced, false)
  const [first, second] = [engine.outcome('a'), engine.revive('b')]
  t.equal(thread.isReferenced, true)
  const [one, two] = (await thread.take()) as [ThreadRequest, ThreadRequest]
  thread.done(two, true)
  t.equal(thread.isReferenced, true)
  thread.done(one, Uint8Array.of(1))
  t.equal(thread.isReferenced, false)
  t.strictSame(await Promise.all([first, second]), [Uint8Array.of(1), true])
})

t.test('rejects pending and new requests when the worker thread crashes', async (t) => {
  const { thread, engine } = FakeThread.engine()
  const pending = engine.depths()
  thread.emit('error', new Error('out of memory'))
  const why = { code: 'ERR_QUEUE', message: /thread failed: out of memory/ }
  await t.rejects(pending, why)
  await t.rejects(engine.depths(), why)
  await engine.close()
})

t.test('consumers and outcome watchers are restored when a crashed worker thread is replaced', async (t) => {
  const { engine, first, next } = await FakeThread.replaced(t)
  const [received, seen]: [Delivery[], unknown[]] = [[], []]
  const all = [
    engine.join('peer'),
    engine.consume('s', 5, (delivery) => received.push(delivery)),
    engine.watch('x', (outcome) => seen.push(outcome)),
    engine.consume('stopped', 1, () => t.fail('it was stopped')),
  ] as const
  const requests = await first.take()
  for (const request of requests) first.done(request)
  const [, , , stopped] = await Promise.all(all)
  const stopping = stopped.stop()
  first.done(await first.one('stopConsuming'))
  await stopping
  first.report({ kind: 'deliver', consumer: requests[1]?.serial ?? 0, delivery: delivery(1) })
  const replaced = next()
  first.emit('error', new Error('out of memory'))
  first.emit('exit', 1)
  const down = { code: 'ERR_QUEUE', message: /thread failed: out of memory/ }
  await t.rejects(engine.depths(), down)
  // The first replacement thread fails to open the engine.
  const failing = await replaced
  const again = next()
  failing.report({ kind: 'failed', serial: 0, error: { code: 'ERR_QUEUE', message: 'no server' } })
  const second = await again
  await t.rejects(engine.depths(), down)
  second.report({ kind: 'open', maxPriority: 0, methods })
  const [join, consume, watch, ...others] = (await second.take()) as [ThreadRequest, ThreadRequest, ThreadRequest]
  t.strictSame([join.method, join.args], ['join', ['peer']])
  second.done(join)
  t.strictSame([consume.method, consume.args], ['consume', ['s', 5]])
  t.strictSame([watch.method, watch.args, others], ['watch', ['x'], []])
  second.done(consume)
  second.done(watch)
  first.report({ kind: 'deliver', consumer: consume.serial, delivery: delivery(9) })
  second.report({ kind: 'deliver', consumer: consume.serial, delivery: delivery(1) })
  second.report({ kind: 'outcome', watch: watch.serial, outcome: Uint8Array.of(1) })
  t.strictSame([received.map(({ id }) => id), seen], [[1, 1], [Uint8Array.of(1)]])
  const [old, young] = received as [Delivery, Delivery]
  for (const act of ['finish', 'bury'] as const) {
    const lost = { code: 'ERR_PEER_LOST', message: /held x failed/ }
    await t.rejects(engine[act](old, Uint8Array.of(1)), lost, 'jobs of the failed thread cannot be settled')
  }
  t.equal(await engine.isCurrent(old), false)
  await engine.requeue(old, 0, 'counted')
  const finishing = engine.finish(young, Uint8Array.of(1))
  second.done(await second.one('finish'))
  await finishing
})

t.test('after a thread restart, restoring a consumer is retried until the consumer is stopped', async (t) => {
  const { engine, first, next } = await FakeThread.replaced(t)
  const consuming = engine.consume('s', 5, () => undefined)
  first.done(await first.one('consume'))
  const consumer = await consuming
  const replaced = next()
  first.emit('exit', 1)
  const second = await replaced
  second.report({ kind: 'open', maxPriority: 0, methods })
  second.failed(await second.one('consume'), 'ERR_QUEUE')
  const request = await second.one('consume')
  const stopping = consumer.stop()
  second.done(await second.one('stopConsuming'))
  await stopping
  second.done(request)
  // The client sends a second stop request, because the first one arrived before the consumer had started.
  t.strictSame((await second.one('stopConsuming')).args, [request.serial])
})

t.test('a closed queue rejects all requests, and does not restart its worker thread', async (t) => {
  let started = 0
  const thread = new FakeThread()
  const { engine } = new ThreadClient(() => {
    started++
    return thread as unknown as Worker
  })
  thread.report({ kind: 'open', maxPriority: 0, methods })
  const pending = engine.depths()
  const closing = engine.close()
  const [, close] = (await thread.take()) as [ThreadRequest, ThreadRequest]
  thread.done(close)
  await closing
  const why = { code: 'ERR_QUEUE', message: /was closed/ }
  await t.rejects(pending, why)
  await t.rejects(engine.depths(), why)
  await t.rejects(engine.finish(delivery(1), Uint8Array.of(1)), why)
  await engine.close()
  t.equal(started, 1)
})

t.test('the client exposes only the optional methods that the engine in the worker thread supports', async (t) => {
  const { thread, engine } = FakeThread.engine()
  t.strictSame([Object.keys(engine.values ?? {}), engine.locks], [['get'], undefined])
  const reading = engine.values?.get('group', 'key')
  const request = await thread.one('values.get')
  thread.done(request, 7)
  t.strictSame([request.args, await reading], [['group', 'key'], 7])
})

t.test('close() keeps the process alive until the worker thread exits, even after a late response', async (t) => {
  const { thread, engine } = FakeThread.engine()
  thread.terminate = async () => {
    thread.ref()
    thread.emit('terminating')
    await once(thread, 'exit')
  }
  const depths = engine.depths()
  const late = await thread.one('depths')
  const closed = engine.close()
  thread.done(await thread.one('close'))
  await once(thread, 'terminating')
  thread.done(late, [])
  t.equal(thread.isReferenced, true)
  thread.emit('exit', 1)
  await Promise.all([depths, closed])
})
