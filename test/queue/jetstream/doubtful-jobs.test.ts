import t from 'tap'
import { DoubtfulJobs } from '../../../lib/queue/jetstream/doubtful-jobs.js'

t.test('jobs that wait during an outage continue after it, also when several disconnects are reported', async (t) => {
  const jobs = new DoubtfulJobs()
  jobs.disconnected()
  const first = jobs.upTo
  jobs.disconnected()
  const second = jobs.upTo
  jobs.connected(Promise.resolve(7))
  t.strictSame(await Promise.all([first, second, jobs.upTo]), [7, 7, 7])
  jobs.connected(Promise.resolve(9))
  t.equal(await jobs.upTo, 9)
})
