/**
 * The engine's time. The engine shares the application's thread, but waits for a real server, so it ignores a test's
 * fake timers, and its timeouts don't count the time during which the event loop is blocked.
 */
import { uptime } from 'node:os'
import { performance } from 'node:perf_hooks'
import { clearTimeout, setImmediate, setTimeout } from 'node:timers'
import { outsideRequest } from '../../common/async/context.js'
import type { Timers } from '../../common/async/timers.js'
import { SuspendAwareTime } from '../../common/time/clock.js'

/** The most that one block of the event loop adds to a timeout's elapsed time. */
const tickMs = 250

const time = new SuspendAwareTime({
  monotonic: () => performance.now(),
  wall: Date.now,
  sinceBoot: () => uptime() * 1_000,
})

/** A monotonic clock whose `after` timers don't keep the process alive. Callbacks run outside any request. */
export const realClock = {
  now: (): number => time.now(),
  soon: (run: () => void): void => void setImmediate(outsideRequest, run),
  after(ms: number, run: () => void): () => void {
    const timer = setTimeout(outsideRequest, ms, run).unref()
    return () => clearTimeout(timer)
  },
}

/** Timers that keep the process alive. After a block, an ordinary timeout would fire before the response is read. */
export const ioTimers: Timers = {
  after(ms, run) {
    const wait = (left: number): NodeJS.Timeout =>
      setTimeout(left > tickMs ? () => (timer = wait(left - tickMs)) : run, Math.min(left, tickMs))
    let timer = wait(ms)
    return () => clearTimeout(timer)
  },
}
