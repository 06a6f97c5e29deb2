import t from 'tap'
import { UnreadableJobs } from '../../../lib/work/jobs/settlement.js'
import { openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { peerWith } from '../fixtures/queued.js'

t.test('the requeue delay of a job that cannot be decoded doubles each time, up to one minute', (t) => {
  const jobs = new UnreadableJobs()
  const pauses = Array.from({ length: 8 }, (_, at) => jobs.add('a', 's', at))
  t.strictSame(pauses, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000])
  t.end()
})

t.test('an undecodable job is no longer counted once its redeliveries stop', (t) => {
  const jobs = new UnreadableJobs()
  for (const token of ['a', 'b']) jobs.add(token, 's', 0)
  jobs.add('c', 'other', 0)
  jobs.add('a', 's', 1_000)
  t.strictSame(
    jobs.counts(11_000),
    new Map([
      ['s', 2],
      ['other', 1],
    ]),
  )
  t.strictSame(jobs.counts(11_001), new Map([['s', 1]]))
  t.strictSame(jobs.counts(13_001), new Map())
  t.end()
})

t.test("the job:failed and job:dead events include the job's original input, even if it is large", async (t) => {
  const { peer, work } = await peerWith(t, await openQueue('memory:'))
  const inputs: unknown[] = []
  peer.on('job:failed', ({ input }) => inputs.push(input)).on('job:dead', ({ input }) => inputs.push(input))
  work.serve('mail', (list: string[]) => Promise.reject(new Error(list.pop())), { durable: true })
  for (const input of [['small'], ['x'.repeat(300_000), 'large']]) {
    await work.enqueue('mail', input, { attempts: 1 })
    await until(() => inputs.length === 2)
    t.strictSame(inputs.splice(0), [input, input])
  }
})
