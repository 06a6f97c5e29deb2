import sinon from 'sinon'
import t from 'tap'
import { Freshness } from '../../../lib/dashboard/data/freshness.js'

/** Returns whether each message is current. Messages arrive two seconds apart, and were sent `stepMs` apart. */
function receive(steps: readonly number[]): boolean[] {
  const clock = sinon.useFakeTimers({ toFake: ['performance', 'Date'] })
  const freshness = new Freshness()
  let sentAt = 1e12
  freshness.record(sentAt, true)
  const results = steps.map((stepMs) => (clock.tick(2_000), freshness.record((sentAt += stepMs), false)))
  clock.restore()
  return results
}

t.test('messages are not current while they fall behind', async (t) => {
  t.strictSame(receive([200, 200, 200, 7_400]), [true, false, false, true])
})

t.test('a clock that jumps or drifts is not mistaken for a delay', async (t) => {
  t.strictSame(receive([3_600_000, 2_000, -7_200_000, 2_000]), [true, true, true, true])
  t.ok(receive(Array.from({ length: 10_000 }, () => 1_999)).every(Boolean))
})
