import t from 'tap'
import { RecheckThrottle } from '../../../lib/queue/jetstream/recheck-throttle.js'

t.test('delays each recheck by four times the duration of the previous check', async (t) => {
  const rechecks = new RecheckThrottle()
  t.strictSame(
    [0, 10, 20].map((since) => since + 10 + rechecks.reserve(since, since + 10)),
    [50, 90, 130],
  )
  t.equal(rechecks.reserve(1_000, 1_010), 40, 'a pause leaves no backlog')
})

t.test('checks that overlap in time do not add up to a longer delay', async (t) => {
  const rechecks = new RecheckThrottle()
  t.strictSame([rechecks.reserve(0, 10), rechecks.reserve(0, 10)], [40, 40])
})

t.test('a slow check delays the next one by at most a second', async (t) => {
  t.equal(new RecheckThrottle().reserve(0, 60_000), 1_000)
})
