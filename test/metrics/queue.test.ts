import t from 'tap'
import { renderMetrics } from '../../lib/metrics/exposition.js'
import { MetricFamilies } from '../../lib/metrics/families.js'
import { queueFamilies } from '../../lib/metrics/queue.js'
import type { QueueInfo, QueueOverview } from '../../lib/work/index.js'
import { lint, parse } from './fixtures/exposition.js'

/** Returns the values of the queue metrics, keyed by series. */
async function exposed(
  found: Promise<readonly (QueueInfo & Partial<QueueOverview>)[] | undefined> | undefined,
  countExactly = (): Promise<QueueInfo[] | undefined> => Promise.reject(new Error('the overview is exact')),
): Promise<Map<string, number>> {
  const defaults = { workers: [], isUnserved: false, oldestDueAt: undefined, atLeast: [] }
  const overview = { query: () => found?.then((queues) => queues?.map((queue) => ({ ...defaults, ...queue }))) }
  const families = new MetricFamilies()
  families.add(queueFamilies({ overview, exactCounts: { query: countExactly }, clock: { wall: () => 100_000 } }))
  const read = parse((await renderMetrics(families, false)).text)
  t.strictSame(read.flatMap(lint), [])
  return new Map(
    read
      .flatMap(({ samples }) => samples)
      .map(({ name, labels, value }) => {
        return [[name.replace('telepathine_', ''), ...labels.values()].join(' '), value]
      }),
  )
}

t.test('jobs are counted by service and state, omitting counts that the engine does not report', async (t) => {
  t.strictSame(
    await exposed(
      Promise.resolve([
        { name: 'invoice', waiting: 3, delayed: 0, running: 2, dead: 1 },
        { name: 'mail', waiting: 5, delayed: undefined, running: undefined, dead: undefined },
      ]),
    ),
    new Map([
      ['queue_up', 1],
      ['queue_jobs invoice waiting', 3],
      ['queue_jobs invoice delayed', 0],
      ['queue_jobs invoice running', 2],
      ['queue_jobs invoice dead', 1],
      ['queue_jobs mail waiting', 5],
    ]),
  )
})

t.test('the queue_up metric is 0 and queue_jobs is absent if the queue engine does not respond', async (t) => {
  t.strictSame(await exposed(Promise.resolve(undefined)), new Map([['queue_up', 0]]))
})

t.test('the queue_up and queue_jobs metrics are absent without a queue', async (t) => {
  t.strictSame(await exposed(undefined), new Map())
})

t.test('at most 64 services have their own label value, and the rest are grouped under _other', async (t) => {
  const found = await exposed(
    Promise.resolve(
      Array.from({ length: 100 }, (_, i) => {
        return { name: `job ${i}`, waiting: 1, delayed: undefined, running: 2, dead: undefined }
      }),
    ),
  )
  t.equal(found.size, 1 + 2 * 65)
  t.equal(found.get('queue_jobs _other waiting'), 36)
  t.equal(found.get('queue_jobs _other running'), 72)
})

const empty = { waiting: 0, delayed: 0, running: 0, dead: 0 }

t.test("the oldest job's age is 0 if nothing waits, absent if it is unknown, and the maximum for _other", async (t) => {
  const found = await exposed(
    Promise.resolve([
      { ...empty, name: 'idle' },
      { ...empty, name: 'ahead', waiting: 1, oldestDueAt: 101_000 },
      { ...empty, name: 'uninspected', waiting: 1 },
      { ...empty, name: 'broker', delayed: undefined },
      ...Array.from({ length: 70 }, (_, i) => ({ ...empty, name: `${i}`, waiting: 1, oldestDueAt: 500 + i * 1_000 })),
    ]),
  )
  const names = ['idle', 'ahead', 'uninspected', 'broker', '0', '_other']
  t.strictSame(
    names.map((name) => found.get(`queue_oldest_job_age_seconds ${name}`)),
    [0, 0, undefined, undefined, 99.5, 39.5],
  )
})

t.test('a lower bound is replaced by the exact count if the engine provides it in time', async (t) => {
  const capped = Promise.resolve([{ ...empty, name: 'mail', waiting: 10_000, atLeast: ['waiting' as const] }])
  const waiting = async (exact: QueueInfo[] | undefined) =>
    (await exposed(capped, async () => exact)).get('queue_jobs mail waiting')
  t.equal(await waiting([{ ...empty, name: 'mail', waiting: 12_345 }]), 12_345)
  t.equal(await waiting(undefined), 10_000)
})

t.test('a served name whose jobs the engine has not counted is omitted', async (t) => {
  const unknown = { name: 'mail', waiting: 0, delayed: undefined, running: undefined, dead: undefined }
  t.strictSame(await exposed(Promise.resolve([{ ...unknown, atLeast: ['waiting'] }])), new Map([['queue_up', 1]]))
})
