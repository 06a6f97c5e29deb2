import t from 'tap'
import { TimerCoalescer } from '../../../lib/common/time/timer-coalescer.js'

/** Creates a `TimerCoalescer` with a fake clock. The returned `pass()` advances the clock and simulates heartbeats. */
function setUp() {
  let now = 0
  let timersSet = 0
  const timers = new Set<{ at: number; run: () => void }>()
  const after = (ms: number, run: () => void) => {
    const timer = { at: now + ms, run }
    timers.add(timer)
    timersSet++
    return () => void timers.delete(timer)
  }
  const pulse = new TimerCoalescer({ now: () => now, wall: () => now, after, soon: (run) => after(0, run) })
  const seen = { ranAt: [] as number[], ownWakes: 0 }
  const repeat = (ms: number): (() => void) => pulse.after(ms, () => (seen.ranAt.push(now), repeat(ms)))
  const pass = (ms: number, beatEveryMs: number, promises = false): void => {
    for (const end = now + ms; now < end;) {
      if (++now % beatEveryMs === 0) pulse.notifyAwake(now, promises ? now + beatEveryMs : Infinity)
      for (const timer of timers) {
        if (timer.at > now) continue
        timers.delete(timer)
        seen.ownWakes++
        timer.run()
      }
    }
  }
  return { pulse, seen, repeat, pass, timersSet: () => timersSet }
}

t.test('timers run when a heartbeat wakes the process, instead of causing additional wake-ups', async (t) => {
  for (const beatEveryMs of [475, 500, 525]) {
    const { seen, repeat, pass } = setUp()
    repeat(1_000)
    pass(10_500, beatEveryMs)
    t.equal(seen.ownWakes, 0)
    t.ok(seen.ranAt.length >= 10 && seen.ranAt.length <= 11)
  }
})

t.test('a coalesced timer fires late if there are no heartbeats, and early if they are frequent', async (t) => {
  for (const [beatEveryMs, ranAt] of [
    [Infinity, 1_280],
    [1, 720],
  ] as const) {
    const { seen, repeat, pass } = setUp()
    repeat(1_000)
    pass(1_400, beatEveryMs)
    t.strictSame(seen.ranAt, [ranAt])
  }
})

t.test('a cancelled timer never fires', async (t) => {
  const { seen, repeat, pass } = setUp()
  repeat(1_000)()
  pass(5_000, 500)
  t.strictSame(seen, { ranAt: [], ownWakes: 0 })
})

t.test('no system timer is set if the next heartbeat is scheduled soon enough', async (t) => {
  for (const beatEveryMs of [475, 500, 525]) {
    const { pulse, seen, repeat, pass, timersSet } = setUp()
    pulse.notifyAwake(0, beatEveryMs)
    repeat(500)
    pass(10_500, beatEveryMs, true)
    t.equal(timersSet(), 0)
    t.ok(seen.ranAt.length >= 20)
  }
})

t.test('a timer still fires if the scheduled heartbeat is postponed or cancelled', async (t) => {
  for (const withdraws of [false, true]) {
    const { pulse, seen, repeat, pass } = setUp()
    pulse.notifyAwake(0, 500)
    repeat(1_000)
    if (withdraws) pulse.stop()
    else pulse.notifyAwake(0, 2_000)
    pass(1_400, Infinity)
    t.strictSame(seen.ranAt, [1_280])
  }
})

t.test('a repeating timer keeps its interval at any heartbeat rate, until it is cancelled', async (t) => {
  for (const beatEveryMs of [1, 475, 525, Infinity]) {
    for (const ms of [10, 1_000]) {
      const { pulse, pass } = setUp()
      let runs = 0
      const cancel = pulse.every(ms, () => runs++)
      pass(20.5 * ms, beatEveryMs, true)
      cancel()
      pass(2 * ms, beatEveryMs, true)
      t.equal(runs, 20)
    }
  }
})
