import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import type { Call } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

const enqueueAll = <T>(count: number, enqueue: (n: number) => Promise<T>): Promise<T[]> =>
  Promise.all(Array.from({ length: count }, (_, n) => enqueue(n)))

/** Returns the maximum number of timestamps in any one-second window. */
function mostInASecond(times: readonly number[]): number {
  return Math.max(...times.map((from) => times.filter((time) => time >= from && time < from + 1_000).length))
}

t.test("rate-limited jobs start in priority order, and a crash does not use up waiting jobs' attempts", async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const work = crew.work(0)
  const begun: unknown[] = []
  await work.limit('sms', 1)
  await enqueueAll(300, (n) => work.enqueue('sms', n, { attempts: 1 }))
  crew.work(1).serve('sms', (n) => begun.push(n), { durable: true })
  await sim.run(1_500)
  await work.enqueue('sms', 'urgent', { priority: 9 })
  await sim.run(1_000)
  sim.crash(1)
  work.serve('sms', (n) => begun.push(n), { durable: true })
  await sim.run(2_000)
  t.strictSame(begun, [0, 1, 'urgent', 2, 3])
  t.match(await work.queues(), [{ waiting: 296, running: 0, dead: 0 }])
})

t.test('a worker crash does not use up an attempt of a job that is waiting for a slot or a dependency', async (t) => {
  const { crew, sim, queue, restart } = await queuedCrew(2)
  const work = crew.work(0)
  const first = await work.enqueue('first')
  const tokens = await Promise.all([[], [first]].map((after) => work.enqueue('busy', '', { attempts: 1, after })))
  queue.setFaults({ latencyMs: [5, 5] })
  for (let round = 0; round < 3; round++) {
    await crew.value(work.pause('busy'))
    const worker = restart(1)
    worker.serve('busy', forEver, { durable: true, concurrency: 2 })
    await sim.run(500)
    for (const _ of [1, 2]) void worker.request('busy', '', { timeout: 60_000 })
    await crew.value(work.resume('busy'))
    await sim.run(100)
    t.match(await crew.value(work.queues()), [{ name: 'busy', running: 1, dead: 0 }, { name: 'first' }])
  }
  sim.crash(1)
  for (const name of ['first', 'busy']) work.serve(name, (_, { attempt }) => attempt, { durable: true })
  t.strictSame(await crew.value(Promise.all(tokens.map((token) => work.outcome(token)))), [1, 1])
})

for (const state of ['running', 'prefetched']) {
  t.test(`a plain stop requeues a ${state} job before it resolves`, async (t) => {
    const { crew, sim, queue } = await queuedCrew(2)
    const [work, worker] = [crew.work(0), crew.work(1)]
    worker.serve('long', forEver, { durable: true, concurrency: 1 })
    if (state === 'prefetched') worker.request('long', '', { timeout: 20 }).catch(() => undefined)
    const token = await work.enqueue('long', '', { attempts: 1 })
    await sim.run(30)
    queue.setFaults({ latencyMs: [400, 400] })
    await captureWarnings(() => sim.peers[1]!.stop())
    queue.setFaults({})
    t.match(await crew.value(work.queues()), [{ name: 'long', waiting: 1, running: 0 }])
    work.serve('long', (_, { attempt }) => attempt, { durable: true })
    t.equal(await crew.value(work.outcome(token)), 1)
  })
}

for (const callMs of [10, 150]) {
  t.test(`rate-limited jobs run at the full rate while direct calls of ${callMs} ms fill all slots`, async (t) => {
    const { crew, sim } = await queuedCrew(1)
    const work = crew.work(0)
    let [jobs, calls] = [0, 0]
    await work.limit('mixed', 10)
    await enqueueAll(100, () => work.enqueue('mixed', 'job'))
    work.serve(
      'mixed',
      (what: string) => {
        if (what === 'job') jobs++
        return crew.sleep(0, callMs * (0.5 + ((7 * calls) % 10) / 10))
      },
      { durable: true, concurrency: 4 },
    )
    const call = (): void => void work.request('mixed', 'call').then(() => (calls++, call()))
    for (let caller = 0; caller < 20; caller++) call()
    await sim.run(2_990)
    t.ok(jobs >= 28 && jobs <= 30, `${jobs} jobs`)
    t.ok(calls > 6_000 / callMs, `${calls} calls`)
  })
}

t.test('rate-limited jobs do not start in a burst when slots become free', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  const begun: number[] = []
  work.serve('jammed', (what: string) => (what === 'call' ? crew.sleep(0, 3_000) : begun.push(sim.now())), {
    durable: true,
    concurrency: 50,
  })
  await work.limit('jammed', 10)
  for (let n = 0; n < 50; n++) void work.request('jammed', 'call')
  await sim.run(10)
  await enqueueAll(50, () => work.enqueue('jammed', 'job'))
  await sim.run(5_000)
  t.ok(begun.length >= 20 && mostInASecond(begun) <= 11, `${begun.length}, ${mostInASecond(begun)} in a second`)
})

t.test('throughput matches a high rate limit despite queue latency', async (t) => {
  const { crew, sim, queue } = await queuedCrew(2)
  let begun = 0
  await crew.work(0).limit('fast', 500)
  await enqueueAll(600, () => crew.work(0).enqueue('fast'))
  queue.setFaults({ latencyMs: [2, 10] })
  for (const at of [0, 1]) crew.work(at).serve('fast', () => void begun++, { durable: true })
  await sim.run(1_000)
  t.ok(begun >= 480 && begun <= 525, `${begun}`)
})

t.test('rate-limited jobs keep running after the clock briefly jumps ahead', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  let begun = 0
  await crew.work(0).limit('timed', 2)
  await enqueueAll(30, () => crew.work(0).enqueue('timed'))
  crew.work(0).serve('timed', () => void begun++, { durable: true })
  sim.skewClock(0, 30 * 86_400_000)
  await sim.run(1_200)
  sim.skewClock(0, -30 * 86_400_000)
  begun = 0
  await sim.run(5_000)
  t.ok(begun >= 8 && begun <= 10, `${begun}`)
})

t.test('jobs delayed by a rate limit do not take slots from direct calls', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  const begun: unknown[] = []
  work.serve('mail', (input) => begun.push(input), { durable: true, concurrency: 1 })
  await work.limit('mail', 0.001)
  await enqueueAll(3, () => work.enqueue('mail', 'job'))
  await sim.run(1_000)
  await crew.value(work.request('mail', 'call'))
  t.strictSame(begun, ['job', 'call'])
})

t.test('a job starts as soon as its last dependency finishes, however long it has waited', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const work = crew.work(0)
  const times: number[] = []
  crew.work(1).serve('last', () => times.push(sim.now()), { durable: true })
  work.serve('part', () => times.push(sim.now()), { durable: true })
  const after = await enqueueAll(3, (n) => work.enqueue('part', n, { delay: n * 10_000 }))
  await work.enqueue('last', '', { after })
  await sim.run(20_010)
  t.equal(times.length, 4)
})

t.test('reusing an idempotency key does not affect jobs that depend on the earlier job with that key', async (t) => {
  const { crew, sim } = await queuedCrew(1, { keep: 1_000 })
  const work = crew.work(0)
  const withdraw = work.serve('nightly', () => undefined, { durable: true })
  const first = await work.enqueue('nightly', '', { key: 'k', delay: 10 })
  const token = await work.enqueue('report', '', { after: [first] })
  await sim.run(2_000)
  await crew.value(withdraw())
  await crew.value(work.cancel(await work.enqueue('nightly', '', { key: 'k' })))
  work.serve('report', () => 'made', { durable: true })
  t.equal(await crew.value(work.outcome(token)), 'made')
})

t.test('an unknown dependency is treated as done, with a warning', async (t) => {
  const { crew } = await queuedCrew(1)
  const work = crew.work(0)
  work.serve('orphan', () => 'begun', { durable: true })
  const known = await work.enqueue('orphan')
  t.strictSame(await captureWarnings(() => work.enqueue('orphan', '', { after: [known] })), [])
  const warned = await captureWarnings(async () => {
    const token = await work.enqueue('orphan', '', { after: [known, 'x'.repeat(24)] })
    t.equal(await crew.value(work.outcome(token)), 'begun')
  })
  t.match(warned, [/^the after option of "orphan" names the unknown job x{24}, which is treated as done/])
})

long('enqueue() warns about each successful dependency whose outcome has just expired', async (t) => {
  const { crew, sim } = await queuedCrew(1)
  const work = crew.work(0)
  work.serve('charge', () => undefined, { durable: true })
  const done = await enqueueAll(2, () => work.enqueue('charge'))
  await sim.run(3_700_000)
  const warned = await captureWarnings(() =>
    Promise.all(done.map((token) => work.enqueue('ship', '', { after: [token] }))),
  )
  t.match(
    warned,
    done.map((token) => new RegExp(`unknown job ${token}, which is treated as done for the job [\\w-]{24}`)),
  )
})

t.test('call.emit() rejects after shutdown abandons the job, without causing an unhandled rejection', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const [producer, worker] = [crew.work(0), crew.work(1)]
  const started = deferred<Call>()
  const handler = (_: unknown, call: Call): unknown => {
    started.resolve(call)
    return forEver()
  }
  worker.serve('encode', handler, { durable: true })
  const token = await crew.value(producer.enqueue('encode', '', { attempts: 1 }))
  const call = await crew.value(started.promise)
  await crew.value(sim.peers[1]!.stop({ grace: 100 }))

  // Ignore this promise on purpose: if it causes an unhandled rejection, the test fails.
  void call.emit(1)
  await t.rejects(call.emit(2), { code: 'ERR_STOPPED' })
  await setImmediate()

  producer.serve('encode', (_, { attempt }) => attempt, { durable: true })
  t.equal(await crew.value(producer.outcome(token)), 1)
})
