import { AsyncLocalStorage } from 'node:async_hooks'
import { EventEmitter, getEventListeners, once } from 'node:events'
import { PassThrough, Readable } from 'node:stream'
import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher, type Handler, type ServeOptions } from '../../../lib/work/index.js'
import { maxSilenceMs } from '../../../lib/work/wire/unresponsive-peer-monitor.js'
import { long } from '../../fixtures/long.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Crew, type Watched } from '../fixtures/crew.js'
import { forEver } from '../fixtures/simulated.js'

const free = { inflight: 0, heldBytes: 0, pending: 0 }

/** Creates a cluster in which peer 1 serves a service named `it` with a concurrency of 1. */
async function serving(handlerOf: (crew: Crew) => Handler, options: ServeOptions<never> = {}) {
  const crew = await Crew.of(2)
  crew.work(1).serve('it', handlerOf(crew), { concurrency: 1, ...options })
  await crew.sim.run(100)
  return { crew, sim: crew.sim, caller: crew.work(0), worker: crew.work(1) }
}

t.test('closing a stream at any point closes the iterable that the handler returned and frees its slot', async (t) => {
  let closed = 0
  const close = (): void => void closed++
  const sources: Record<string, () => unknown> = {
    *pieces() {
      try {
        for (;;) yield Buffer.alloc(1 << 20)
      } finally {
        close()
      }
    },
    readable: () => new PassThrough().on('close', close),
    web: () => new ReadableStream({ cancel: close }),
    iterator: () => ({ [Symbol.asyncIterator]: () => ({ next: forEver, return: close }) }),
  }
  const { sim, caller, worker } = await serving((crew) => (name: string) => crew.sleep(1, 10).then(sources[name]))
  for (const name of Object.keys(sources)) {
    for (const ms of [3, 13]) {
      closed = 0
      const values = caller.stream('it', name)
      await sim.run(ms)
      await values.return()
      await sim.run(100)
      // A generator that hasn't started never runs its `finally` block.
      t.has({ ...worker.stats, closed }, { ...free, closed: name === 'pieces' && ms === 3 ? 0 : 1 }, `${name} ${ms}`)
    }
  }
})

t.test('a request to an endless generator times out and frees its slot', async (t) => {
  const { crew, sim, caller, worker } = await serving(
    () =>
      function* () {
        for (;;) yield 1
      },
  )
  t.has(await crew.error(caller.request('it', 0, { timeout: 3 })), { code: 'ERR_TIMEOUT' })
  await sim.run(100)
  t.has(worker.stats, free)
})

t.test('with onCallerLost: finish, a stream ignores backpressure once its caller is lost', async (t) => {
  let sent = 0
  const { sim, caller, worker } = await serving(
    () =>
      function* () {
        while (sent < 1_000) yield sent++
      },
    { onCallerLost: 'finish' },
  )
  caller.stream('it')
  await sim.run(100)
  sim.crash(0)
  await sim.run(100)
  t.has({ ...worker.stats, sent }, { ...free, sent: 1_000 })
})

long("with onCallerLost: finish, a handler's idle iterator is eventually closed once its caller is lost", async (t) => {
  for (const kind of ['stream', 'request'] as const) {
    // Test both orders: the handler returns its iterator before the caller is lost, or after.
    for (const returnsMs of [1, 1_000]) {
      const source = new EventEmitter()
      let isClosed = false
      const iterator = { next: () => once(source, 'value'), return: () => (isClosed = true) }
      const { sim, caller, worker } = await serving(
        (crew) => () => crew.sleep(1, returnsMs).then(() => ({ [Symbol.asyncIterator]: () => iterator })),
        { onCallerLost: 'finish' },
      )
      void caller[kind]('it', 0, { timeout: 0 })
      await sim.run(100)
      sim.crash(0)
      await sim.run(0.9 * maxSilenceMs)
      source.emit('value')
      await sim.run(0.9 * maxSilenceMs)
      t.has({ ...worker.stats, isClosed }, { inflight: 1, isClosed: false })
      await sim.run(0.2 * maxSilenceMs)
      t.has({ ...worker.stats, isClosed }, { ...free, isClosed: true })
    }
  }
})

t.test('pushed calls wait for a slot indefinitely, and each gets the full timeout once it starts', async (t) => {
  const deadlines: number[] = []
  const { crew, sim, caller } = await serving((crew) => (_, { deadline = NaN }) => {
    deadlines.push(deadline)
    return crew.sleep(1, 20_000)
  })
  await crew.value(Promise.all([false, false, false, true].map((wait) => caller.push('it', 0, { wait }))))
  await sim.run(90_000)
  t.strictSame(
    deadlines.map((at) => Math.round((at - deadlines[0]!) / 1_000)),
    [0, 20, 40, 60],
  )
})

t.test('pushed calls dropped by a timeout or shutdown are counted, with one warning per cause', async (t) => {
  const { crew, sim, caller, worker } = await serving(() => forEver)
  const warnings = await captureWarnings(async () => {
    await crew.value(Promise.all([0, 50, 50, undefined].map((timeout) => caller.push('it', 0, { timeout }))))
    await sim.run(100)
    t.equal(worker.stats.dropped, 2)
    await t.rejects(worker.stop({ grace: 0 }), { code: 'ERR_TIMEOUT', message: /push of "it" \(2 times\)/ })
  })
  t.has(worker.stats, { dropped: 3, heldBytes: 0 })
  t.equal(warnings.length, 3)
  t.match(warnings, [/dropped before it ran: the call's deadline/, /aborted in its handler/, /dropped .* withdrawn/])
})

t.test('a deduplicated call is dropped from the queue if all its callers time out and none pushed', async (t) => {
  const ran: unknown[] = []
  const { crew, sim, caller, worker } = await serving(
    (crew) => (input) => crew.sleep(1, 500).then(() => ran.push(input)),
  )
  crew.watch(caller.request('it', 'first'))
  for (const timeout of [50, 100]) for (const key of ['a', 'b']) crew.watch(caller.request('it', key, { key, timeout }))
  await crew.value(caller.push('it', 'b', { key: 'b' }))
  await sim.run(2_000)
  t.strictSame(ran, ['first', 'b'])
  t.has(worker.stats, free)
})

t.test('shutdown fails all calls that were deduplicated by the same idempotency key', async (t) => {
  const { crew, sim, caller, worker } = await serving(() => forEver)
  const calls = [1, 2].map(() => crew.watch(caller.request('it', 0, { key: 'a' })))
  await sim.run(50)
  await crew.value(worker.stop({ grace: 0 }))
  t.match(calls, [{ error: { code: 'ERR_PEER_LOST' } }, { error: { code: 'ERR_PEER_LOST' } }])
})

t.test('a call made with detached: true continues after the handler that made it times out', async (t) => {
  let nested: Watched<unknown>[] = []
  const { crew, sim, caller, worker } = await serving((crew) => () => {
    nested = [false, true].map((detached) => crew.watch(crew.work(1).request('slow', 0, { detached })))
    return forEver()
  })
  worker.serve('slow', () => crew.sleep(1, 500).then(() => 'done'))
  await crew.error(caller.request('it', 0, { timeout: 50 }))
  await sim.run(1_000)
  t.strictSame(
    nested.map(({ value }) => value),
    [undefined, 'done'],
  )
})

t.test('calls with the same abort signal share one listener, which is removed afterwards', async (t) => {
  const { crew, caller } = await serving(() => forEver)
  const controller = new AbortController()
  const { signal } = controller
  const calls = Array.from({ length: 20 }, () => crew.watch(caller.request('it', 0, { signal })))
  t.equal(getEventListeners(signal, 'abort').length, 1)
  controller.abort('enough')
  for (const call of calls) t.has(await crew.error(call), { code: 'ERR_ABORTED', cause: 'enough' })
  t.equal(getEventListeners(signal, 'abort').length, 0)
})

t.test('handler isolation and response timing on a real event loop', async (t) => {
  const peer = await new Telepathine(0).start().ready()
  t.teardown(() => peer.stop())
  const work = new Dispatcher(peer)

  await t.test('a handler does not inherit AsyncLocalStorage context from a caller or another handler', async (t) => {
    const tenant = new AsyncLocalStorage<string>()
    const enter = async (name: string): Promise<unknown> => {
      const seen = tenant.getStore()
      tenant.enterWith(name)
      return seen
    }
    work.serve('tenant', enter, { concurrency: 1 })
    const seen = await Promise.all(['red', 'blue'].map((name) => tenant.run(name, () => work.request('tenant', name))))
    t.strictSame(seen, [undefined, undefined])
  })

  await t.test('a generator that blocks the event loop sends each value before it computes the next', async (t) => {
    let made = 0
    work.serve('steps', function* () {
      while (made < 3) {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 110)
        yield ++made
      }
    })
    const seen: number[] = []
    for await (const _ of work.stream('steps')) seen.push(made)
    t.strictSame(seen, [1, 2, 3])
  })

  await t.test('a result is sent before the next blocking handler starts, and no call is rejected', async (t) => {
    let begun = 0
    const block = (): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 110 + begun++)
    work.serve('block', block)
    work.serve('tight', block, { concurrency: 1, queue: 0 })
    t.strictSame(await Promise.all([1, 2, 3].map(() => work.request('block').then(() => begun))), [1, 2, 3])
    await t.resolves(Promise.all([1, 2, 3].map(() => work.request('tight'))))
  })
})
