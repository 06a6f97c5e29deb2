import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { folder, peerWith } from '../fixtures/queued.js'

t.test('with bounded: true, jobs() limits its scan of delayed jobs, and the next page resumes it', async (t) => {
  const { work } = await peerWith(t, await openQueue(`file:${await folder(t)}`))
  await Promise.all(Array.from({ length: 20_001 }, () => work.enqueue('many', 1, { delay: 3_600_000 })))
  const token = await work.enqueue('few', 1, { delay: 7_200_000 })
  const { jobs, next } = await work.jobs('few', { state: 'delayed', bounded: true })
  t.strictSame(jobs, [])
  t.match(await work.jobs('few', { state: 'delayed', bounded: true, from: next }), { jobs: [{ token }] })
  t.match(await work.jobs('few', { state: 'delayed' }), { jobs: [{ token }] })
})
