/**
 * The interval between dependency checks, as a multiple of a check's duration. This limits the checks to a quarter of a
 * consumer's time.
 */
const checkIntervalFactor = 4
/**
 * The cap on the measured duration of one dependency check. A check only takes longer if the server was unavailable or
 * the event loop was blocked, which shouldn't slow down later checks.
 */
const maxCheckDurationMs = 250

/**
 * Throttles a consumer's dependency checks for waiting jobs. The server delivers requeued jobs before new ones, so
 * back-to-back checks would starve the jobs that are ready. Times are in ms on a monotonic clock.
 */
export class RecheckThrottle {
  #lastCheckEndedAt = -Infinity
  #reservedUntil = -Infinity

  /**
   * Reserves a time for a job's next dependency check. `since` and `now` are the start and end of its latest check.
   * Returns the minimum delay until the next check.
   */
  reserve(since: number, now: number): number {
    // Time during which several checks overlap is counted only once.
    const tookMs = Math.min(now - Math.max(since, this.#lastCheckEndedAt), maxCheckDurationMs)
    this.#lastCheckEndedAt = now
    this.#reservedUntil = Math.max(this.#reservedUntil, now) + tookMs * checkIntervalFactor
    return this.#reservedUntil - now
  }
}
