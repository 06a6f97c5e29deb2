import t from 'tap'
import { RecheckThrottle } from '../../../lib/queue/jetstream/recheck-throttle.js'

t.test('the next looks are spread over four times the time that the last ones took', async (t) => {
  const rechecks = new RecheckThrottle()
  t.strictSame(
    [0, 10, 20].map((since) => since + 10 + rechecks.reserve(since, since + 10)),
    [50, 90, 130],
  )
  t.equal(rechecks.reserve(1_000, 1_010), 40, 'a pause leaves no backlog')
})

t.test('looks that overlap count once', async (t) => {
  const rechecks = new RecheckThrottle()
  t.strictSame([rechecks.reserve(0, 10), rechecks.reserve(0, 10)], [40, 40])
})

t.test('a look during an outage delays the next one by a second at most', async (t) => {
  t.equal(new RecheckThrottle().reserve(0, 60_000), 1_000)
})
