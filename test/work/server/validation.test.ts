import t from 'tap'
import * as v from 'valibot'
import { z } from 'zod'
import { Dispatcher } from '../../../lib/work/index.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { Crew } from '../fixtures/crew.js'
import { queuedCrew } from '../fixtures/simulated.js'

const schemas = {
  zod: z.object({ items: z.array(z.object({ 'unit price': z.number() })), note: z.string().default('none') }),
  valibot: v.object({ items: v.array(v.object({ 'unit price': v.number() })), note: v.optional(v.string(), 'none') }),
}
const invalid = { items: [{ 'unit price': 1 }, { 'unit price': 'two' }] }
const message = /^"order" refused its input: input\.items\[1\]\["unit price"\]: Invalid/
const data = { issues: [{ path: ['items', 1, 'unit price'], message: /number/ }] }

for (const [library, input] of Object.entries(schemas)) {
  t.test(`${library}: the handler receives the parsed input and is not called for invalid input`, async (t) => {
    const crew = await Crew.of(2)
    const seen: unknown[] = []
    crew.work(0).serve('order', (order) => seen.push(order), { input })
    await crew.sim.run(100)
    await crew.value(crew.work(1).request('order', { items: [] }))
    for (const caller of [0, 1]) {
      const error = await crew.error(crew.work(caller).request('order', invalid))
      t.match(error, { code: 'ERR_VALUE', message, maybeExecuted: false, peer: crew.name(0), data })
    }
    const { errors } = await crew.value(crew.work(1).gather('order', invalid).result())
    t.match([...errors.values()], [{ code: 'ERR_VALUE', message }])
    t.strictSame(seen, [{ items: [], note: 'none' }])
  })
}

t.test('a job with invalid input becomes a dead letter immediately, and can be retried later', async (t) => {
  const { crew } = await queuedCrew(2)
  let checks = 0
  const input = z.preprocess((value) => (checks++, value), schemas.zod)
  const withdraw = crew.work(0).serve('order', () => t.fail('the handler ran'), { input, durable: true })
  const work = crew.work(1)
  const token = await crew.value(work.enqueue('order', invalid, { attempts: 5, backoff: 10 }))
  t.match(await crew.error(work.outcome(token)), { code: 'ERR_VALUE', message, maybeExecuted: false, data })
  await crew.sim.run(5_000)
  t.equal(checks, 1)
  await crew.value(withdraw())
  crew.work(0).serve('order', () => 'done', { durable: true })
  t.equal(await crew.value(work.retry(token)), true)
  t.equal(await crew.value(work.outcome(token)), 'done')
})

t.test('supports async schemas, and does not start a call that times out during validation', async (t) => {
  const crew = await Crew.of(2)
  const input = z.number().refine((n) => crew.sleep(0, 100).then(() => n > 0), 'must be positive')
  const begun: unknown[] = []
  const count = function* (n: number) {
    begun.push(n)
    yield n
  }
  crew.work(0).serve('count', count, { input })
  await crew.sim.run(100)
  const work = crew.work(1)
  t.equal(await crew.value(work.request('count', 1)), 1)
  t.match(await crew.error(work.request('count', 0)), { code: 'ERR_VALUE', message: /input: must be positive$/ })
  t.match(await crew.error(work.request('count', 2, { timeout: 50 })), { code: 'ERR_TIMEOUT' })
  await crew.sim.run(200)
  t.strictSame(begun, [1])
})

t.test('a call fails with ERR_HANDLER if its schema throws or its handler makes an invalid call', async (t) => {
  const crew = await Crew.of(1)
  const work = crew.work(0)
  work.serve('order', () => 1, { input: schemas.zod })
  work.serve('outer', () => work.request('order', invalid).catch((error: Error) => Promise.reject(error.cause)))
  work.serve('broken', () => 1, { input: z.string().transform((text) => JSON.parse(text)) })
  t.match(await crew.error(work.request('outer', 0)), { code: 'ERR_HANDLER', maybeExecuted: true })
  t.match(await crew.error(work.request('broken', '{')), { code: 'ERR_HANDLER', cause: { name: 'SyntaxError' } })
})

t.test('the error response for a large invalid input is small', async (t) => {
  const crew = await Crew.of(1)
  crew.work(0).serve('sum', () => 1, { input: v.record(v.string(), v.number()) })
  const input = Object.fromEntries(Array.from({ length: 500 }, (_, n) => [`${n} `.repeat(200), 'x'.repeat(500)]))
  const error = await crew.error(crew.work(0).request('sum', input))
  t.match(error, { code: 'ERR_VALUE', message: /\(and 499 more\)$/, data: { issues: { length: 10 } } })
  t.ok(error.message.length + JSON.stringify(error.data).length < 5_000)
})

t.test('invalid input over HTTP gets a 400 response, and serve() accepts only a Standard Schema', async (t) => {
  const peer = await served(t)
  const work = new Dispatcher(peer)
  work.serve('order', () => 1, { input: schemas.zod })
  const answer = await ask(peer, '/jobs/order', { method: 'POST', json: invalid })
  t.match(answer, { status: 400, json: { error: { code: 'ERR_VALUE', message, data } } })
  for (const input of [true, { type: 'object' }, { a: z.string() }, z.string]) {
    t.throws(() => work.serve('other', () => 1, { input }), { code: 'ERR_OPTION', message: /a Standard Schema/ })
  }
})
