/**
 * Defines how all engines and the dispatcher count attempts. Each delivery carries the number of the attempt that it
 * would be. The next delivery has a higher number only if this one used an attempt:
 *
 * | Why the delivery ended                                            | Uses an attempt |
 * | ----------------------------------------------------------------- | --------------- |
 * | The handler threw or timed out                                    | yes             |
 * | The worker was lost                                               | yes             |
 * | The worker was lost after parking the job                         | no              |
 * | The worker shut down, or rejected the job with `ERR_DRAINING`     | no              |
 * | The job is delayed, paused, rate limited or waiting for others    | no              |
 * | The job was created by a later release                            | no              |
 *
 * A worker *parks* a job that it holds but can't start yet; see `EngineControl.park`. The dispatcher decides whether a
 * job has attempts left, because only it can decode the job. A retried dead letter starts over at the first attempt.
 *
 * An attempt whose worker was lost is also called a *loss*. Some engines count losses; see `quarantine.ts`.
 */
import type { AttemptCounting } from './engine.js'

export const firstAttempt = 1

/** The cap on exponential backoff. A configured backoff that is longer than this isn't shortened. */
const maxBackoffMs = 300_000

/** Returns the attempt number of a job's next delivery, which is one higher if the current delivery used an attempt. */
export function nextAttempt(attempt: number, counting: AttemptCounting): number {
  return counting === 'counted' ? attempt + 1 : attempt
}

/** Returns the number of attempts made so far. The current delivery is included if `counting` is `counted`. */
export function attemptsMade(attempt: number, counting: AttemptCounting): number {
  return Math.max(0, nextAttempt(attempt, counting) - firstAttempt)
}

/** Whether a job can be tried again, given that it is allowed `attempts` attempts in total. */
export function hasAttemptsLeft(attempt: number, counting: AttemptCounting, attempts: number): boolean {
  return attemptsMade(attempt, counting) < attempts
}

/**
 * Returns the attempt number to store for a parked job, which is a job that a worker holds but hasn't started. The
 * stored number is incremented if that worker dies, so storing one less keeps the job from losing an attempt.
 */
export function parkedAttempt(attempt: number): number {
  return attempt - 1
}

/**
 * Computes the attempt number of a delivery from a server's delivery count. That count includes deliveries that weren't
 * attempts, and the server may lose it.
 *
 * @param uncountedRequeues the number of deliveries that didn't use an attempt
 * @param lastFailedAttempt the last attempt that is known to have failed, or 0 if none has
 */
export function computeAttempt(deliveries: number, uncountedRequeues: number, lastFailedAttempt: number): number {
  return Math.max(deliveries - uncountedRequeues, nextAttempt(lastFailedAttempt, 'counted'))
}

/**
 * Returns the delay after a failed attempt. It doubles with each attempt up to `maxBackoffMs`, and `jitter` (0 to 1)
 * scales it to between 50% and 100%.
 */
export function computeBackoffMs(attempt: number, backoffMs: number, jitter: number): number {
  const doubledMs = Math.min(backoffMs * 2 ** (attempt - firstAttempt), maxBackoffMs)
  return Math.round(Math.max(backoffMs, doubledMs) * (0.5 + jitter / 2))
}
