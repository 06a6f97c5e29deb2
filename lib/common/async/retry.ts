import type { Timers } from './timers.js'
import { sleep } from './wait.js'

/** Controls how an operation is retried. */
export interface RetryPolicy {
  readonly timers: Timers
  /** The delay before the first retry. It doubles with each retry, up to `maxDelayMs`. */
  readonly delayMs: number
  /** The maximum delay. It defaults to `delayMs`, which keeps the delay constant. */
  readonly maxDelayMs?: number
  /**
   * Called with each error before the delay. It can throw to stop retrying, and the caller then receives that error.
   */
  readonly onError: (error: unknown) => void
}

/** Retries an operation until it succeeds or the policy gives up. */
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
