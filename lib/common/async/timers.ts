import { afterLong, type Clock, delayMsMax } from '../time/clock.js'

/** The part of a clock that waiting needs. */
export type Timers = Pick<Clock, 'after'>

/** The timers of the system, which keep the process alive. For code that never runs in a simulation. */
export const aliveTimers: Timers = {
  after(ms, run) {
    const timer = setTimeout(run, ms)
    return () => clearTimeout(timer)
  },
}

/** Keeps a real process alive; returns a function that ends that. */
export function keepAlive(clock: Clock): () => void {
  const timer = clock.simulated === undefined ? setInterval(() => undefined, delayMsMax) : undefined
  return () => clearInterval(timer)
}

/**
 * Timers of a clock that keep a real process alive. Those of the clock itself let it end. A wait for Infinity sets no
 * timer, and needs {@link keepAlive}.
 */
export function keepingAlive(clock: Clock): Timers {
  if (clock.simulated !== undefined) return clock
  return {
    after(ms, run) {
      const letEnd = keepAlive(clock)
      const cancel = clock.after(ms, () => {
        letEnd()
        run()
      })
      return () => {
        letEnd()
        cancel()
      }
    },
  }
}

/** Calls `run` every `ms`; returns a function that ends it. */
export function every(timers: Timers, ms: number, run: () => void): () => void {
  const next = (): (() => void) =>
    afterLong(timers, ms, () => {
      cancel = next()
      run()
    })
  let cancel = next()
  return () => cancel()
}
