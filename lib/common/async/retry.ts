import type { Timers } from './timers.js'
import { sleep } from './wait.js'

/** How a step is repeated. */
export interface RetryPolicy {
  readonly timers: Timers
  /** The first pause. Each further one is twice as long, up to `pauseMsMax`. */
  readonly delayMs: number
  /** By default all pauses are equal. */
  readonly maxDelayMs?: number
  /** Receives each error before the pause. To give up, it throws the error for the caller. */
  readonly onError: (error: unknown) => void
}

/** Repeats a step until it succeeds, or the policy gives up. */
export async function retry<T>(step: () => Promise<T>, policy: RetryPolicy): Promise<T> {
  const { timers, delayMs, maxDelayMs = delayMs, onError } = policy
  for (let ms = delayMs; ; ms = Math.min(2 * ms, maxDelayMs)) {
    try {
      return await step()
    } catch (error) {
      onError(error)
    }
    await sleep(timers, ms)
  }
}
