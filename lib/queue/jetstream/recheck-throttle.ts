/** The looks at waiting jobs take one part in this many of a consumer's time. */
const spacingFactor = 4
/** Most time that one look counts for. A longer one has waited for an absent server or a blocked event loop. */
const maxCheckDurationMs = 250

/**
 * Spreads a consumer's looks at jobs that wait for others. The server delivers returned jobs before new ones, so looks
 * without a pause would starve the jobs that are ready. Times are milliseconds of a monotonic clock.
 */
export class RecheckThrottle {
  #lastCheckEndedAt = -Infinity
  #reservedUntil = -Infinity

  /** Books the next look at a job, after one from `since` to `now`. Returns the least delay until then. */
  reserve(since: number, now: number): number {
    // looks that overlap count once
    const tookMs = Math.min(now - Math.max(since, this.#lastCheckEndedAt), maxCheckDurationMs)
    this.#lastCheckEndedAt = now
    this.#reservedUntil = Math.max(this.#reservedUntil, now) + tookMs * spacingFactor
    return this.#reservedUntil - now
  }
}
