import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { buildOverview } from '../../../lib/work/jobs/overview.js'
import { until } from '../../fixtures/until.js'
import { onCallContract } from '../fixtures/on-call-contract.js'
import { folder, peerWith } from '../fixtures/queued.js'

t.test('a file queue supports job inspection and cleanup', async (t) =>
  onCallContract(t, await openQueue(`file:${await folder(t)}`)),
)

t.test('an in-memory queue supports job inspection and cleanup', async (t) =>
  onCallContract(t, await openQueue('memory:')),
)

t.test('a delayed job is counted as waiting once it is due, even without any consumer', async (t) => {
  const { work } = await peerWith(t, await openQueue('memory:'))
  const { dueAt } = (await work.job(await work.enqueue('mail', 1, { delay: 1 })))!
  await work.enqueue('mail', 2, { delay: 3_600_000 })
  await until(async () => (await work.overview())[0]?.isUnserved === true)
  t.hasStrict(await work.overview(), [{ waiting: 1, delayed: 1, oldestDueAt: dueAt }])
})

t.test('oldestDueAt reports the oldest due job even if newer jobs have a higher priority', async (t) => {
  const { work } = await peerWith(t, await openQueue('memory:'))
  const { enqueuedAt } = (await work.job(await work.enqueue('mail')))!
  await until(() => Date.now() > enqueuedAt! + 1)
  await work.enqueue('mail', 2, { priority: 5 })
  t.hasStrict(await work.overview(), [{ waiting: 2, oldestDueAt: Math.floor(enqueuedAt!) }])
})

t.test('isUnserved is true for running jobs without a worker if they may actually be delayed jobs', async (t) => {
  const isUnserved = (delayed: number | undefined, running: number, workers: string[] = []): boolean =>
    buildOverview({ name: 'mail', waiting: 0, delayed, running, dead: 0 }, undefined, workers, 0).isUnserved
  t.ok(isUnserved(undefined, 25))
  t.strictSame([isUnserved(undefined, 25, ['a']), isUnserved(undefined, 0), isUnserved(0, 25)], [false, false, false])
})
