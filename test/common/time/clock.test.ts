import t from 'tap'
import { SuspendAwareTime } from '../../../lib/common/time/clock.js'

/** Simulates a machine whose clocks the test controls. */
function machine() {
  const at = { monotonic: 1_000, wall: 1_700_000_000_000, sinceBoot: 50_000 }
  const pass = (ms: number): void => {
    for (const clock of ['monotonic', 'wall', 'sinceBoot'] as const) at[clock] += ms
  }
  const suspend = (ms: number): void => {
    pass(ms)
    at.monotonic -= ms
  }
  const time = new SuspendAwareTime({
    monotonic: () => at.monotonic,
    wall: () => at.wall,
    sinceBoot: () => at.sinceBoot,
  })
  return { at, pass, suspend, time }
}

t.test('time spent in system suspend is included in elapsed time', async (t) => {
  const { pass, suspend, time } = machine()
  pass(100)
  t.equal(time.now(), 1_100)
  suspend(20_000)
  pass(30)
  t.equal(time.now(), 21_130)
  suspend(3_000)
  pass(30)
  t.equal(time.now(), 24_160)
})

t.test('changing the wall clock neither affects elapsed time nor hides a later suspend', async (t) => {
  const { at, pass, suspend, time } = machine()
  at.wall += 3_600_000
  pass(30)
  t.equal(time.now(), 1_030)
  at.wall -= 7_200_000
  pass(30)
  t.equal(time.now(), 1_060)
  suspend(5_000)
  pass(30)
  t.equal(time.now(), 6_090)
})
