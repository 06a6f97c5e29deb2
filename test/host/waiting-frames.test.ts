import sinon from 'sinon'
import t, { type Test } from 'tap'
import type { Clock } from '../../lib/common/time/clock.js'
import { WaitingFrames } from '../../lib/host/waiting-frames.js'

/** The frames of the peer `a` wait for 500 ms. */
function setUp(t: Test) {
  const time = sinon.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  t.teardown(() => time.restore())
  const after = (ms: number, run: () => void) => {
    const timer = setTimeout(run, ms)
    return () => clearTimeout(timer)
  }
  const until = new Map([['a', 500]])
  const got: string[] = []
  const frames = new WaitingFrames({
    clock: { now: () => time.now, after } as Clock,
    waitUntil: (peer) => until.get(peer) ?? -Infinity,
    deliver: (frame, from) => void got.push(`${from}${frame.length}`),
  })
  frames.add(new Uint8Array(1), 'a')
  return { time, until, got, frames }
}

t.test('frames wait until their time, in order, and hold up no other peer', async (t) => {
  const { time, got, frames } = setUp(t)
  frames.add(new Uint8Array(2), 'a')
  frames.add(new Uint8Array(3), 'b')
  time.tick(499)
  frames.check()
  t.same(got, ['b3'])
  time.tick(1)
  frames.add(new Uint8Array(4), 'a')
  t.same(got, ['b3', 'a1', 'a2', 'a4'])
})

t.test('when the wait ends early, a new frame does not pass those that wait', async (t) => {
  const { time, until, got, frames } = setUp(t)
  until.clear()
  frames.add(new Uint8Array(2), 'a')
  frames.check()
  t.same(got, ['a1', 'a2'])
  t.equal(time.countTimers(), 0)
})

t.test('at most 1 MiB waits', async (t) => {
  const { got, frames } = setUp(t)
  frames.add(new Uint8Array(1 << 20), 'a')
  t.same(got, ['a1', 'a1048576'])
})

t.test('clear leaves no timer, and delivers nothing', async (t) => {
  const { time, got, frames } = setUp(t)
  frames.clear()
  t.same([time.countTimers(), got], [0, []])
})
