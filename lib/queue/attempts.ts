/**
 * The rule for attempts, which all engines and the dispatcher follow. A delivery has the number of the attempt that it
 * would be. The next delivery has a higher number only if this one was an attempt:
 *
 * | a delivery ends because                                        | it was an attempt |
 * | -------------------------------------------------------------- | ----------------- |
 * | the handler threw, or took too long                            | yes               |
 * | its worker was lost                                            | yes               |
 * | its worker was lost, and had parked the job                    | no                |
 * | its worker stopped, or refused the job with `ERR_DRAINING`     | no                |
 * | the job is delayed, paused, limited, or waits for other jobs   | no                |
 * | the job is of a later release                                  | no                |
 *
 * A worker parks a job that it holds and cannot begin; see `EngineControl.park`. The dispatcher decides whether a job
 * has attempts left, as only it can read the job. A revived dead letter starts again with the first attempt.
 *
 * An attempt whose worker was lost is also a *loss*. Some engines count those; see `quarantine.ts`.
 */
import type { Counting } from './engine.js'

export const firstAttempt = 1

/** The limit for doubling a backoff. A backoff that is configured longer is not shortened. */
const maxBackoffMs = 300_000

/** The attempt of a job's next delivery. */
export function nextAttempt(attempt: number, counting: Counting): number {
  return counting === 'counted' ? attempt + 1 : attempt
}

/** The number of attempts so far. The current delivery is one of them if it is `counted`. */
export function attemptsMade(attempt: number, counting: Counting): number {
  return Math.max(0, nextAttempt(attempt, counting) - firstAttempt)
}

/** Whether a job with this many attempts in all may have another one. */
export function hasAttemptsLeft(attempt: number, counting: Counting, attempts: number): boolean {
  return attemptsMade(attempt, counting) < attempts
}

/** What an engine stores for a parked job, so that counting the loss of its worker gives the same attempt again. */
export function parkedAttempt(attempt: number): number {
  return attempt - 1
}

/**
 * The attempt of a delivery, for a server that counts all deliveries and may forget its count.
 *
 * @param hops how many deliveries were no attempts
 * @param failed the last attempt that is known to have failed; 0 if none
 */
export function computeAttempt(deliveries: number, uncountedRequeues: number, lastFailedAttempt: number): number {
  return Math.max(deliveries - uncountedRequeues, nextAttempt(lastFailedAttempt, 'counted'))
}

/** The delay after a failed attempt. It doubles with each attempt; `unit` (0 to 1) scales it to between 50 and 100%. */
export function computeBackoffMs(attempt: number, backoffMs: number, jitter: number): number {
  const doubledMs = Math.min(backoffMs * 2 ** (attempt - firstAttempt), maxBackoffMs)
  return Math.round(Math.max(backoffMs, doubledMs) * (0.5 + jitter / 2))
}
