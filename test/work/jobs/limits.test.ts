import t from 'tap'
import { TelepathineError } from '../../../lib/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { forEver, queuedCrew } from '../fixtures/simulated.js'

const idle = { name: 'hook', waiting: 0, delayed: 0, running: 0, dead: 0 }

t.test('limit() changes only the given limits, and queues() and overview() show them', async (t) => {
  const work = (await queuedCrew(1)).crew.work(0)
  await work.limit('hook', { concurrency: 100, groupConcurrency: 5, perSecond: 50 })
  await work.limit('hook', 7)
  await work.limit('hook', { concurrency: undefined, groupConcurrency: 2 })
  t.strictSame(await work.queues(), [{ ...idle, perSecond: 7, concurrency: 100, groupConcurrency: 2 }])
  await work.limit('hook', { concurrency: Infinity, perSecond: Infinity })
  t.strictSame(await work.queues(), [{ ...idle, groupConcurrency: 2 }])
  t.match(await work.overview(), [{ groupConcurrency: 2 }])
  await work.limit('hook', { groupConcurrency: Infinity })
  t.strictSame(await work.queues(), [])
})

t.test('a rejected limit() changes nothing', async (t) => {
  const work = (await queuedCrew(1)).crew.work(0)
  for (const [limits, message] of [
    [{}, /got none of them: to remove a limit, set it to Infinity$/],
    [{ concurrency: null }, /got none of them/],
    [{ concurrency: 1, perSecond: 0 }, /^option perSecond must be/],
    [{ perSecond: 1, concurrency: 0 }, /^option concurrency must be an integer from 1 to 1000000, .* got 0$/],
    [{ concurrency: 1, groupConcurrency: 1.5 }, /^option groupConcurrency must be/],
    [{ concurrency: 1_000_001 }, /^option concurrency must be/],
    [{ concurrency: '5' }, /^option concurrency must be/],
    [{ concurrency: 1, max: 5 }, /^unknown option max/],
    [[5], /^perSecond must be/],
  ] as const)
    await t.rejects(work.limit('hook', limits as never), { code: 'ERR_OPTION', message })
  t.strictSame(await work.queues(), [])
})

t.test('limit() does not claim to have had no effect after it has stored some of the limits', async (t) => {
  const { crew, queue } = await queuedCrew(1)
  const unsent = Object.assign(new TelepathineError('ERR_QUEUE', 'no connection'), { maybeExecuted: false })
  Object.assign(queue.of(crew.peer(0)).engine.control ?? {}, { setRule: () => Promise.reject(unsent) })
  const error = await crew.error(crew.work(0).limit('hook', { concurrency: 1, perSecond: 1 }))
  t.equal(error.code, 'ERR_QUEUE')
  t.not(error.maybeExecuted, false)
})

t.test('the limits apply across workers, however a job was enqueued', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const work = crew.work(0)
  const started: string[] = []
  await work.limit('hook', { concurrency: 3, groupConcurrency: 1 })
  for (const each of crew.works)
    each.serve('hook', (group: string) => (started.push(group), forEver()), { durable: true })
  for (const options of [{}, { key: 'k' }, { dedupe: 'id' }])
    await work.enqueue('hook', 'a', { ...options, group: 'a' })
  for (const group of ['b', 'c', 'd']) await work.enqueue('hook', group, { group, delay: 100 })
  await sim.run(1_000)
  t.strictSame([started.length, new Set(started).size], [3, 3])
  t.match(await work.queues(), [{ waiting: 3, running: 3 }])
})

t.test('jobs that wait for a limit are not reported as lacking a worker outside the cluster', async (t) => {
  const { crew, sim } = await queuedCrew(2)
  const work = crew.work(0)
  sim.partition([0], [1])
  await sim.run(30_000)
  crew.work(1).serve('hook', forEver, { durable: true })
  await work.limit('hook', { groupConcurrency: 1 })
  await work.enqueue('hook', 1, { group: 'a' })
  work.serve('hook', () => undefined)
  await work.enqueue('hook', 2, { group: 'a' })
  const warnings = await captureWarnings(() => sim.run(5_000))
  t.match(await work.overview(), [{ waiting: 1, running: 1, workers: { length: 0 }, isUnserved: false }])
  t.notMatch(warnings.join(), /durable: true/)
})

t.test(
  "a canceled job's slot goes to the next job once its signal has aborted, even if it keeps running",
  async (t) => {
    const { crew, sim } = await queuedCrew(2)
    const work = crew.work(0)
    const signals: AbortSignal[] = []
    const earlierAborted: unknown[] = []
    const hang = (_: unknown, { signal }: { signal: AbortSignal }): Promise<never> => {
      earlierAborted.push(signals.at(-1)?.aborted)
      signals.push(signal)
      return new Promise(() => undefined)
    }
    await work.limit('job', { concurrency: 1 })
    crew.work(1).serve('job', hang, { durable: true })
    const [first] = [await work.enqueue('job'), await work.enqueue('job')]
    await sim.run(1_000)
    await crew.value(work.cancel(first))
    await sim.run(100)
    t.strictSame(earlierAborted, [undefined, true])
  },
)
