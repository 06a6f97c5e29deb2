import type { Clock } from '../common/clock.js'

/** Calls `run` every `ms`; returns a function that ends it. */
export function every(clock: Clock, ms: number, run: () => void): () => void {
  const next = (): (() => void) => clock.after(ms, () => {
    cancel = next()
    run()
  })
  let cancel = next()
  return () => cancel()
}
