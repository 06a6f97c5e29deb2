import t from 'tap'
import { refSystemTimers, every, createRefTimers } from '../../../lib/common/async/timers.js'
import { systemClock } from '../../../lib/common/time/clock.js'
import { ManualTimers } from '../fixtures/manual-timers.js'

t.test('a repeating timer can be cancelled from its own callback', async (t) => {
  const timers = new ManualTimers()
  let runs = 0
  const end = every(timers, 10, () => ++runs === 2 && end())
  t.strictSame([timers.fire(), timers.fire(), runs, timers.size], [10, 10, 2, 0])
})

t.test("only a ref'd timer keeps the process alive, and only until it is cancelled", async (t) => {
  const alive = () => process.getActiveResourcesInfo().filter((name) => name === 'Timeout').length
  const before = alive()
  const cancels = [systemClock, createRefTimers(systemClock), refSystemTimers].map((timers) =>
    timers.after(60_000, () => undefined),
  )
  t.equal(alive(), before + 2)
  for (const cancel of cancels) cancel()
  t.equal(alive(), before)
})
