/** The looks at waiting jobs take one part in this many of a consumer's time. */
const share = 4
/** Most time that one look counts for. A longer one has waited for an absent server or a blocked event loop. */
const lookMsMax = 250

/**
 * Spreads a consumer's looks at jobs that wait for others. The server delivers returned jobs before new ones, so looks
 * without a pause would starve the jobs that are ready. Times are milliseconds of a monotonic clock.
 */
export class Rechecks {
  #lastEnd = -Infinity
  #bookedUntil = -Infinity

  /** Books the next look at a job, after one from `since` to `now`. Returns the least delay until then. */
  book(since: number, now: number): number {
    // looks that overlap count once
    const tookMs = Math.min(now - Math.max(since, this.#lastEnd), lookMsMax)
    this.#lastEnd = now
    this.#bookedUntil = Math.max(this.#bookedUntil, now) + tookMs * share
    return this.#bookedUntil - now
  }
}
