import t from 'tap'
import { UnreadableJobs } from '../../../lib/work/jobs/settlement.js'

t.test('an unreadable job is left to other workers, for twice as long each time up to a minute', (t) => {
  const jobs = new UnreadableJobs()
  const pauses = Array.from({ length: 8 }, (_, at) => jobs.add('a', 's', at))
  t.strictSame(pauses, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000])
  t.end()
})

t.test('an unreadable job is counted until another worker has taken it', (t) => {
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
