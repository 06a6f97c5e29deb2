import t from 'tap'
import { Rechecks } from '../../../lib/queue/jetstream/rechecks.js'

t.test('the next looks are spread over four times the time that the last ones took', async (t) => {
  const rechecks = new Rechecks()
  t.strictSame(
    [0, 10, 20].map((since) => since + 10 + rechecks.book(since, since + 10)),
    [50, 90, 130],
  )
  t.equal(rechecks.book(1_000, 1_010), 40, 'a pause leaves no backlog')
})

t.test('looks that overlap count once', async (t) => {
  const rechecks = new Rechecks()
  t.strictSame([rechecks.book(0, 10), rechecks.book(0, 10)], [40, 40])
})

t.test('a look during an outage delays the next one by a second at most', async (t) => {
  t.equal(new Rechecks().book(0, 60_000), 1_000)
})
