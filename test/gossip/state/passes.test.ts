import t from 'tap'
import { Passes } from '../../../lib/gossip/state/passes.js'

t.test('a reader needs a snapshot after four passes, and until it catches up', async (t) => {
  const passes = new Passes()
  const needs = [10, 50, 110, 210, 310, 409, 410].map((version) => {
    passes.update(version, version + 100)
    return passes.needsSnapshot
  })
  t.strictSame(needs, [false, false, false, false, false, false, true])
  passes.update(600, 600)
  t.strictSame([passes.needsSnapshot, passes.finished], [false, 0])
})
