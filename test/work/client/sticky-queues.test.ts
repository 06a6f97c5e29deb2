import t from 'tap'
import type { CallOptions, ServeOptions } from '../../../lib/work/index.js'
import { seeded } from '../../fixtures/long.js'
import { Crew } from '../fixtures/crew.js'

const byKey = { select: { key: 'account 7' } }
const upTo = (count: number): number[] => Array.from({ length: count }, (_, n) => n)

/**
 * Creates a cluster in which peers 0 and 1 are callers and peers 2 to 4 serve `apply`. The handler runs for `takesMs`
 * and throws if its input is negative.
 */
async function workshop(options: ServeOptions = {}, takesMs = 20, seed = 1) {
  const crew = await Crew.of(5, { seed })
  const begun: { n: number; worker: number }[] = []
  const withdraws = [2, 3, 4].map((worker) =>
    crew.work(worker).serve(
      'apply',
      async ([n]: [number]) => {
        begun.push({ n, worker })
        await crew.sleep(worker, takesMs)
        if (n < 0) throw new Error('declined')
        return worker
      },
      options,
    ),
  )
  await crew.sim.run(100)
  const apply = (n: number, how: CallOptions = byKey, caller = 0, padding?: Uint8Array): Promise<number> =>
    crew.work(caller).request<number>('apply', [n, padding], how)
  const owner = await crew.value(apply(0))
  begun.length = 0
  const order = (): number[] => begun.map(({ n }) => n)
  const workers = (): number[] => [...new Set(begun.map(({ worker }) => worker))]
  return { crew, apply, owner, order, workers, withdraw: withdraws[owner - 2]! }
}

t.test('handler errors and timeouts do not move a routing key or idempotency key to another worker', async (t) => {
  const { crew, apply, order } = await workshop()
  const owners = () => crew.value(Promise.all(upTo(30).map((n) => apply(n, { select: { key: `room ${n}` } }))))
  const charges = () => crew.value(Promise.all(upTo(30).map((n) => apply(100 + n, { key: `invoice ${n}` }))))
  const before = [await owners(), await charges()]
  for (const [n, timeout] of [
    [-1, 1_000],
    [1, 5],
  ] as const) {
    for (let i = 0; i < 5; i++) await crew.error(apply(n, { ...byKey, timeout }))
    t.strictSame([await owners(), await charges()], before)
  }
  t.equal(order().filter((n) => n >= 100).length, 30, 'each idempotency key ran once')
})

t.test('calls with the same routing key wait in order when their worker is at capacity', async (t) => {
  for (const queue of [0, 4]) {
    const { crew, apply, owner, order, workers } = await workshop({ concurrency: 1, queue })
    const calls = upTo(20).map((n) => crew.watch(apply(n)))
    for (let n = 20; n < 60; n++) {
      await crew.sim.run(3)
      calls.push(crew.watch(apply(n)))
    }
    for (const call of calls) await crew.value(call)
    t.strictSame([workers(), order()], [[owner], upTo(60)])
    t.ok(calls[59]!.tookMs < 60 * 20 * 2, `the last call took ${calls[59]!.tookMs} ms`)
  }
})

t.test('calls with idempotency keys wait when their worker is at capacity, and run once', async (t) => {
  const { crew, apply, order } = await workshop({ concurrency: 1, queue: 1 })
  const charges = () => crew.value(Promise.all(upTo(20).map((n) => apply(n, { key: `invoice ${n}` }))))
  t.strictSame(await charges(), await charges())
  t.equal(order().length, 20)
})

seeded("preserves each caller's call order when two callers compete for a busy worker", 5, async (t, seed) => {
  const { crew, apply, owner, order, workers } = await workshop({ concurrency: 2, queue: seed - 1 }, 3, seed)
  const calls = []
  for (let n = 0; n < 200; n++) {
    calls.push(crew.watch(apply(n, byKey, n % 2)))
    await crew.sim.run(n % 3)
  }
  for (const call of calls) await crew.settles(call)
  t.strictSame(workers(), [owner])
  for (const caller of [0, 1]) {
    const succeeded = upTo(200).filter((n) => n % 2 === caller && calls[n]!.error === undefined)
    t.strictSame(
      order().filter((n) => n % 2 === caller),
      succeeded,
    )
  }
  const errors = calls.flatMap(({ error }) => error ?? [])
  t.ok(errors.length <= 4 && errors.every(({ code }) => code === 'ERR_BUSY'), `${errors.length} were rejected`)
})

t.test('a call rejected as busy is not retried if the worker accepted a later call with its routing key', async (t) => {
  const crew = await Crew.of(3, { latencyMs: [10, 10] })
  const begun: string[] = []
  for (const worker of [1, 2]) {
    crew.work(worker).serve(
      'apply',
      async (name: string) => {
        begun.push(name)
        await crew.sleep(worker, 15)
        return worker
      },
      { concurrency: 2, queue: 0 },
    )
  }
  await crew.sim.run(200)
  const owner = await crew.value(crew.work(0).request<number>('apply', 'first', byKey))
  for (const name of ['own', 'own']) void crew.work(owner).request('apply', name, byKey)
  const refused = crew.watch(crew.work(0).request('apply', 'refused', byKey))
  await crew.sim.run(8)
  t.equal(await crew.value(crew.work(0).request('apply', 'later', byKey)), owner)
  t.match(await crew.error(refused), { code: 'ERR_BUSY', maybeExecuted: false })
  t.strictSame(begun, ['first', 'own', 'own', 'later'])
})

t.test('a small call does not overtake an earlier large call with the same routing key', async (t) => {
  const { crew, apply, order } = await workshop()
  const sizes = [3_000_000, 0, 100_000, 0]
  await crew.value(Promise.all(sizes.map((size, n) => apply(n, byKey, 0, new Uint8Array(size)))))
  t.strictSame(order(), upTo(4))
})

t.test('calls with the same routing key run concurrently while the worker has free slots', async (t) => {
  const { crew, apply } = await workshop()
  const { tookMs } = await crew.settles(Promise.all(upTo(50).map((n) => apply(n))))
  t.ok(tookMs < 25, `${tookMs} ms`)
})

t.test('a call waiting for a busy worker fails without running on a timeout, an abort or a shutdown', async (t) => {
  const { crew, apply, order } = await workshop({ concurrency: 1, queue: 0 }, 5_000)
  const controller = new AbortController()
  const [, late, aborted, stopped] = [{}, { timeout: 700 }, { signal: controller.signal }, {}].map((more, n) =>
    crew.watch(apply(n, { ...byKey, ...more })),
  )
  t.match(await crew.error(late!), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  controller.abort()
  t.match(await crew.error(aborted!), { code: 'ERR_ABORTED', maybeExecuted: false })
  await crew.value(crew.work(0).stop())
  t.match(await crew.error(stopped!), { code: 'ERR_STOPPED' })
  await crew.sim.run(6_000)
  t.strictSame([order(), crew.work(0).stats.pending], [[0], 0])
})

t.test('a call with a routing key and a target fails with ERR_BUSY if that worker is at capacity', async (t) => {
  const { crew, apply, owner } = await workshop({ concurrency: 1, queue: 0 })
  const [, second] = upTo(2).map((n) => crew.watch(apply(n, { ...byKey, target: crew.name(owner) })))
  t.equal((await crew.error(second!)).code, 'ERR_BUSY')
})

t.test('waiting calls fail over in order when their worker withdraws the service or crashes', async (t) => {
  for (const how of ['withdraws', 'crashes']) {
    const { crew, apply, owner, order, workers, withdraw } = await workshop({ concurrency: 1, queue: 0 })
    const calls = upTo(10).map((n) => apply(n, { ...byKey, idempotent: true }))
    await crew.sim.run(10)
    if (how === 'crashes') crew.sim.crash(owner)
    else void withdraw()
    await crew.value(Promise.all(calls))
    t.strictSame([workers().length, order()], [2, how === 'crashes' ? [0, ...upTo(10)] : upTo(10)])
  }
})

t.test('retries an interrupted idempotent call on the same worker if that worker is still available', async (t) => {
  const crew = await Crew.of(3)
  const serve = (worker: number) => crew.work(worker).serve('who', () => crew.sleep(worker, 50).then(() => worker))
  const withdraws = [1, 2].map(serve)
  await crew.sim.run(100)
  const owner = await crew.value(crew.work(0).request<number>('who', 0, byKey))
  const call = crew.watch(crew.work(0).request('who', 0, { ...byKey, idempotent: true }))
  await crew.sim.run(10)
  void withdraws[owner - 1]!({ grace: 0 })
  serve(owner)
  t.equal(await crew.value(call), owner)
})

t.test('a burst of calls with one routing key runs in order even if the inputs span several frames', async (t) => {
  const { crew, apply, order } = await workshop({ concurrency: 2, queue: 2 }, 0.01)
  const calls = upTo(200).map((n) => crew.watch(apply(n, byKey, 0, new Uint8Array(20_000))))
  for (const call of calls) await crew.settles(call)
  t.strictSame(order(), upTo(200))
})
