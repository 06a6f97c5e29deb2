import t from 'tap'
import { computeBackoffMs } from '../../lib/queue/attempts.js'

t.test('the backoff doubles up to five minutes, but a longer initial backoff is not capped', async (t) => {
  const longest = (backoffMs: number): number[] =>
    [1, 2, 3, 1_000].map((attempt) => computeBackoffMs(attempt, backoffMs, 1))
  t.strictSame(longest(100_000), [100_000, 200_000, 300_000, 300_000])
  t.strictSame(longest(3_600_000), [3_600_000, 3_600_000, 3_600_000, 3_600_000])
  t.equal(computeBackoffMs(1, 3_600_000, 0), 1_800_000)
})
