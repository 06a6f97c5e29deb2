import t from 'tap'
import { Expiry } from '../../../lib/gossip/state/expiry.js'
import { RowTimers } from '../../../lib/gossip/state/row-timers.js'
import { overrideChecks } from '../../fixtures/checks.js'

t.test('timers stay attached to their rows when rows are moved between pages or truncated', async (t) => {
  overrideChecks(t, true, { pageBits: 2 })
  const [expiry, timers] = [new Expiry(), new RowTimers()]
  const held = (): number[][] =>
    Array.from({ length: 30 }, (_, row) => timers.at(row)).flatMap((timer) =>
      timer ? [[timer.row, timer.deadline]] : [],
    )
  t.equal(timers.mayHaveTimers, false)
  for (const row of [3, 4, 5, 6, 21]) timers.put(expiry.add({ expire() {} }, 100 * row, row))
  t.strictSame([timers.take(4)?.deadline, timers.take(4), timers.take(12)], [400, undefined, undefined])
  timers.move(21, 1)
  timers.move(12, 0)
  timers.put(expiry.add({ expire() {} }, 900, 9))
  timers.truncate(6)
  t.strictSame(held(), [
    [1, 2_100],
    [3, 300],
    [5, 500],
  ])
})
