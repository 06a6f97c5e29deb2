import { afterLong, type Clock, delayMsMax } from '../common/time/clock.js'

/** Like {@link afterLong}, and keeps a real process alive meanwhile. */
export function afterAlive(clock: Clock, ms: number, run: () => void): () => void {
  const alive = clock.simulated === undefined ? setInterval(() => undefined, delayMsMax) : undefined
  const cancelTimer = afterLong(clock, ms, () => {
    clearInterval(alive)
    run()
  })
  return () => {
    clearInterval(alive)
    cancelTimer()
  }
}
