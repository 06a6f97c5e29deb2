import { setLongTimeout, type Clock, maxTimerDelayMs } from '../time/clock.js'

/** The part of a clock that is needed for waiting. */
export type Timers = Pick<Clock, 'after'>

/** System timers that keep the process alive. Use them only in code that never runs in a simulation. */
export const refSystemTimers: Timers = {
  after(ms, run) {
    const timer = setTimeout(run, ms)
    return () => clearTimeout(timer)
  },
}

/** Keeps a real process alive until the returned function is called. */
export function keepAlive(clock: Clock): () => void {
  const timer = clock.simulated === undefined ? setInterval(() => undefined, maxTimerDelayMs) : undefined
  return () => clearInterval(timer)
}

/**
 * Returns timers that keep the process alive while they are pending, unlike the clock's own timers. An infinite wait
 * sets no timer, so it needs {@link keepAlive} instead.
 */
export function createRefTimers(clock: Clock): Timers {
  if (clock.simulated !== undefined) return clock
  return {
    after(ms, run) {
      const release = keepAlive(clock)
      const cancel = clock.after(ms, () => {
        release()
        run()
      })
      return () => {
        release()
        cancel()
      }
    },
  }
}

/** Calls `run` every `ms`, until the returned function is called. */
export function every(timers: Timers, ms: number, run: () => void): () => void {
  const next = (): (() => void) =>
    setLongTimeout(timers, ms, () => {
      cancel = next()
      run()
    })
  let cancel = next()
  return () => cancel()
}
