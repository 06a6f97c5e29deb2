import t from 'tap'
import { TimerCoalescer } from '../../../lib/common/time/timer-coalescer.js'
import { StallDetector } from '../../../lib/common/time/stall-detector.js'

t.test('recovery() resolves even if the process stalls again before every timer', async (t) => {
  let now = 0
  let due = (): void => undefined
  const after = (_: number, run: () => void) => {
    due = run
    return () => undefined
  }
  const watch = new StallDetector(
    new TimerCoalescer({ now: () => now, wall: () => now, after, soon: (run) => after(0, run) }),
  )
  watch.start()
  t.equal(watch.recovery(), undefined)
  now += 2_000
  let hasRecovered = false
  void watch.recovery()?.then(() => (hasRecovered = true))
  for (let turn = 0; turn < 10; turn++) {
    now += 2_000
    due()
  }
  await Promise.resolve()
  t.ok(hasRecovered)
})
