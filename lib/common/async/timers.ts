import { setLongTimeout, type Clock, maxTimerDelayMs } from '../time/clock.js'

/** The part of a clock that waiting needs. */
export type Timers = Pick<Clock, 'after'>

/** The timers of the system, which keep the process alive. For code that never runs in a simulation. */
export const refSystemTimers: Timers = {
  after(ms, run) {
    const timer = setTimeout(run, ms)
    return () => clearTimeout(timer)
  },
}

/** Keeps a real process alive; returns a function that ends that. */
export function keepAlive(clock: Clock): () => void {
  const timer = clock.simulated === undefined ? setInterval(() => undefined, maxTimerDelayMs) : undefined
  return () => clearInterval(timer)
}

/**
 * Timers of a clock that keep a real process alive. Those of the clock itself let it end. A wait for Infinity sets no
 * timer, and needs {@link keepAlive}.
 */
export function refTimers(clock: Clock): Timers {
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

/** Calls `run` every `ms`; returns a function that ends it. */
export function every(timers: Timers, ms: number, run: () => void): () => void {
  const next = (): (() => void) =>
    setLongTimeout(timers, ms, () => {
      cancel = next()
      run()
    })
  let cancel = next()
  return () => cancel()
}
