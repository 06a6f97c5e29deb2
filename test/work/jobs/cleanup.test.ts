import t, { type Test } from 'tap'
import { TelepathineError } from '../../../lib/common/errors.js'
import { markUnsent } from '../../../lib/queue/failures.js'
import { type DiscardOptions, openQueue } from '../../../lib/work/index.js'
import { long } from '../../fixtures/long.js'
import { until } from '../../fixtures/until.js'
import { folder, peerWith } from '../fixtures/queued.js'

async function withDead(t: Test, count: number, url = 'memory:') {
  const queue = await openQueue(url)
  const { peer, work } = await peerWith(t, queue)
  let dead = 0
  peer.on('job:dead', () => dead++)
  work.serve('mail', () => Promise.reject(new Error('no')), { durable: true })
  await Promise.all(Array.from({ length: count }, () => work.enqueue('mail', 1, { attempts: 1 })))
  await until(() => dead === count)
  return { queue, work }
}

t.test('discardAll() rejects an invalid "before" option without discarding anything', async (t) => {
  const { work } = await withDead(t, 1)
  const texts = ['', 'yesterday', '7d', '2999', '2999-02-30', '2999-01-01T08:00', '2999-01-01T25:00Z', '1/2/2999']
  const others = [undefined, null, NaN, Infinity, 0, -1, 86_400_000, 2e9, 2e15, new Date(NaN), true, [], {}]
  const options = [...[...texts, ...others].map((before) => ({ before })), new Date(), 2e12, null, [], { olderThan: 1 }]
  for (const each of options) await t.rejects(work.discardAll('mail', each as DiscardOptions), { code: 'ERR_OPTION' })
  for (const before of ['2200-02-28', '2200-01-01T08:00+01:00', new Date(7e12), 7e12]) {
    t.equal((await work.discardAll('mail', { before, dryRun: true })).count, 1)
  }
})

t.test('discardAll() discards more dead letters than fit in one batch', async (t) => {
  const { work } = await withDead(t, 501)
  t.strictSame(await work.discardAll('mail'), { count: 501, isCut: false })
  t.strictSame(await work.queues(), [])
})

long('discardAll() leaves maybeExecuted undefined if it fails after discarding the first batch', async (t) => {
  const { queue, work } = await withDead(t, 501, `file:${await folder(t)}`)
  const lists = queue.engine.lists!
  const page: typeof lists.page = (name, state, limit, from, manner) =>
    from === undefined
      ? lists.page(name, state, limit, from, manner)
      : Promise.reject(markUnsent(new TelepathineError('ERR_QUEUE', 'away')))
  Object.defineProperty(queue.engine, 'lists', { value: { ...lists, page } })
  await t.rejects(work.discardAll('mail', { dryRun: true }), { code: 'ERR_QUEUE', maybeExecuted: false })
  const error = await work.discardAll('mail').catch((thrown) => thrown)
  t.strictSame([error.code, error.maybeExecuted], ['ERR_QUEUE', undefined])
})

long('discardAll() stops counting at 10,000 jobs in a dry run, but has no limit when discarding', async (t) => {
  const { queue, work } = await withDead(t, 10_001, `file:${await folder(t)}`)
  t.strictSame(await work.discardAll('mail', { dryRun: true }), { count: 10_000, isCut: true })
  Object.defineProperty(queue.engine, 'lists', { value: undefined })
  t.equal((await work.discardAll('mail', { before: '2001-01-01' })).count, 0)
  t.equal((await work.discardAll('mail')).count, 10_001)
})
