import t from 'tap'
import type { Call, EnqueueOptions } from '../../../lib/work/index.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

/** Runs the first attempt of a job, and resolves to the job's status and the delay before its retry. */
async function failOnce(attempt: (call: Call) => unknown, options: EnqueueOptions = {}) {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  work.serve('hook', (_, call) => (call.attempt === 1 ? attempt(call) : forEver()), { durable: true })
  const token = await work.enqueue('hook', 1, { backoff: 60_000, ...options })
  await sim.run(1_000)
  const job = await crew.value(work.job(token))
  return { job, delayMs: Math.round(((job?.dueAt ?? NaN) - (job?.enqueuedAt ?? NaN)) / 100) * 100 }
}

const failAfter = (ms: unknown) => (call: Call) => {
  call.retryAfter(ms as number)
  throw new Error('429')
}

t.test('retryAfter sets the exact delay, between zero and a year', async (t) => {
  t.equal((await failOnce(failAfter(7_200_000.5))).delayMs, 7_200_000)
  t.equal((await failOnce(failAfter(Infinity))).delayMs, 366 * 86_400_000)
  t.match((await failOnce(failAfter(-5))).job, { state: 'running', attempts: 2 })
})

t.test('retryAfter throws for anything but a number, so the backoff applies', async (t) => {
  for (const ms of [NaN, '120', undefined, null, new Date()]) {
    const { job, delayMs } = await failOnce(failAfter(ms))
    t.match(job?.error?.cause, { code: 'ERR_OPTION', message: /^retryAfter must be a number of milliseconds, got / })
    t.ok(delayMs >= 30_000 && delayMs <= 60_000)
  }
})

t.test('retryAfter throws for a timestamp, so the backoff applies', async (t) => {
  const { job, delayMs } = await failOnce(failAfter(1_800_000_000_000))
  t.match(job?.error?.cause, { code: 'ERR_OPTION', message: /got 1800000000000, which looks like a timestamp/ })
  t.ok(delayMs >= 30_000 && delayMs <= 60_000)
})

t.test('retryAfter applies if the attempt times out', async (t) => {
  const hang = (call: Call): unknown => (call.retryAfter(7_000), forEver())
  t.equal((await failOnce(hang, { timeout: 500 })).delayMs, 7_500)
})

t.test('retryAfter does not postpone the outcome of a job that expires first', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  work.serve('hook', (_, call) => failAfter(86_400_000)(call), { durable: true })
  const { enqueuedAt = 0 } = (await work.job(await work.enqueue('other'))) ?? {}
  const token = await work.enqueue('hook', 1, { expiresAt: enqueuedAt + 5_000 })
  await sim.run(7_000)
  t.match(await work.job(token), { state: 'failed', attempts: 1, error: { code: 'ERR_TIMEOUT' } })
})

t.test('a job has its token, and a call has none and ignores retryAfter', async (t) => {
  const { crew } = await queuedCrew(1)
  const work = crew.work(0)
  work.serve('hook', (_, call) => (call.retryAfter(5), call.token), { durable: true })
  const token = await work.enqueue('hook')
  t.equal(await crew.value(work.outcome(token)), token)
  t.equal(await crew.value(work.request('hook')), undefined)
})
