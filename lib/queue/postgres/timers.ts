/**
 * The engine's time. The engine shares the application's thread, but waits for a real server, so it ignores a test's
 * fake timers, and its timeouts don't count the time during which the event loop is blocked.
 */
import { uptime } from 'node:os'
import { clearTimeout, setImmediate, setTimeout } from 'node:timers'
import { scheduler } from 'node:timers/promises'
import { outsideRequest } from '../../common/async/context.js'
import type { Timers } from '../../common/async/timers.js'
import { createsRealTimers, SuspendAwareTime } from '../../common/time/clock.js'

/** The most that one block of the event loop adds to a timeout's elapsed time. */
const tickMs = 250

/** Fake timers can replace `performance.now`, but leave `process.uptime` alone. */
const time = new SuspendAwareTime({
  monotonic: () => process.uptime() * 1_000,
  wall: Date.now,
  sinceBoot: () => uptime() * 1_000,
})

/** False if a test installed fake timers before it imported this package. */
const hasRealSetTimeout = createsRealTimers(setTimeout, clearTimeout)

/** Starts a real timer, and returns a function that cancels it. */
function startTimer(ms: number, run: () => void, keepsAlive: boolean): () => void {
  if (hasRealSetTimeout) {
    const timer = setTimeout(run, ms)
    if (!keepsAlive) timer.unref()
    return () => clearTimeout(timer)
  }
  // This timer isn't replaced along with `setTimeout`, but it is slow to cancel.
  const canceled = new AbortController()
  const options = { signal: canceled.signal, ref: keepsAlive }
  scheduler.wait(ms, options).then(run, () => undefined)
  return () => canceled.abort()
}

/** A monotonic clock whose `after` timers don't keep the process alive. Callbacks run outside any request. */
export const realClock = {
  now: (): number => time.now(),
  soon: (run: () => void): void => void setImmediate(outsideRequest, run),
  after: (ms: number, run: () => void): (() => void) => startTimer(ms, () => outsideRequest(run), false),
}

/** Timers that keep the process alive. After a block, an ordinary timeout would fire before the response is read. */
export const ioTimers: Timers = {
  after(ms, run) {
    const wait = (left: number): (() => void) =>
      startTimer(Math.min(left, tickMs), left > tickMs ? () => (cancel = wait(left - tickMs)) : run, true)
    let cancel = wait(ms)
    return () => cancel()
  },
}
