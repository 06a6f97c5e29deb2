import { afterLong, type Clock, delayMsMax } from '../time/clock.js'

/** The part of a clock that waiting needs. */
export type Timers = Pick<Clock, 'after'>

/** Timers of a clock that keep a real process alive. Those of the clock itself let it end. */
export function keepingAlive(clock: Clock): Timers {
  if (clock.simulated !== undefined) return clock
  return {
    after(ms, run) {
      const alive = setInterval(() => undefined, delayMsMax)
      const cancel = clock.after(ms, () => {
        clearInterval(alive)
        run()
      })
      return () => {
        clearInterval(alive)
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
