import t from 'tap'
import { TimeLimit } from '../../../lib/common/async/time-limit.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Simulation } from '../../../simulation/index.js'

t.test('shorten() only moves the deadline earlier, and also applies to wait() calls in progress', async (t) => {
  const sim = new Simulation({ peers: 1 })
  const limit = new TimeLimit(getPeerPort(sim.peers[0]).clock)
  const beganAt = sim.now()
  const never = new Promise(() => undefined)
  const waits = [limit.wait([Promise.reject(new Error('no'))]), limit.wait([never]), limit.wait([never], 50)]
  const times = Promise.all(waits.map((wait) => wait.then(() => sim.now() - beganAt)))
  limit.onEnd(() => t.fail('a cancelled timer runs'))()
  for (const ms of [1_000, 300, 250]) {
    limit.shorten(ms)
    await sim.run(100)
  }
  t.equal(limit.leftMs, 100)
  await sim.run(1_000)
  t.strictSame([await times, limit.isOver], [[0, 400, 450], true])
})
