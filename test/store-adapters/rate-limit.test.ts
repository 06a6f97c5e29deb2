import { MemoryStore } from 'express-rate-limit'
import t from 'tap'
import { rateLimitStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'
import { captureWarnings } from '../fixtures/warnings.js'

t.test("behaves like express-rate-limit's MemoryStore, for any key and a 30-day window", async (t) => {
  await using queue = await openQueue('memory:')
  const [store, memory] = [rateLimitStore(queue.store('s')), new MemoryStore()]
  t.teardown(() => memory.shutdown())
  store.init({ windowMs: 30 * 86_400_000 })
  memory.init({ windowMs: 86_400_000 } as never)
  const steps = 'get increment increment decrement get decrement decrement increment resetKey get increment'
  for (const key of ['127.0.0.1', '', '__proto__', 'x'.repeat(5_000), '\ud800', '\ud801', 42, undefined] as string[]) {
    for (const step of steps.split(' ') as 'get'[]) {
      t.equal((await store[step](key))?.totalHits, (await memory[step](key))?.totalHits, step)
    }
  }
  await store.resetAll()
  t.equal(await store.get('127.0.0.1'), undefined)
})

t.test('requests do not extend a window, and the count restarts in the next window', async (t) => {
  await using queue = await openQueue('memory:')
  const counts = queue.store('s')
  const store = rateLimitStore(counts)
  const resetTime = new Date(Date.now() + 3_600_000)
  store.init({ windowMs: 7_200_000 })
  await counts.set('anna', { totalHits: 5, resetTime })
  t.strictSame(await store.increment('anna'), { totalHits: 6, resetTime })
  await counts.set('anna', { totalHits: 5, resetTime: new Date() })
  t.equal(await store.get('anna'), undefined)
  t.equal((await store.increment('anna')).totalHits, 1)
})

t.test('during an outage, decrement() warns whereas increment() rejects', async (t) => {
  await using queue = await openQueue('memory:')
  const store = rateLimitStore(queue.store('s'))
  queue.setFaults({ isAway: true })
  t.match(await captureWarnings(() => store.decrement('anna')), [/"s" could not refund a request/])
  await t.rejects(store.increment('anna'), { code: 'ERR_QUEUE' })
  queue.setFaults({})
})

t.test("an invalid window, or one that differs from another limiter's, fails init() and requests", async (t) => {
  await using queue = await openQueue('memory:')
  for (const windows of [['15m'], [Number.NaN], [0], [-1], [60_000, '60000', 1_000]]) {
    const store = rateLimitStore(queue.store('s'))
    const last = windows.pop()
    for (const windowMs of windows) store.init({ windowMs } as never)
    t.throws(() => store.init({ windowMs: last } as never), { code: 'ERR_OPTION', message: /windowMs/ })
    await t.rejects(store.increment('anna'), { code: 'ERR_OPTION' })
  }
  t.throws(() => Reflect.apply(rateLimitStore, undefined, [queue.store('s'), { prefix: 'a' }]), { code: 'ERR_OPTION' })
})
