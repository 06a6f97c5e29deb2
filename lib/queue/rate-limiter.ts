/**
 * Tolerance for late job starts. Timers and transactions take time, so if a job starts up to this late, the following
 * jobs start correspondingly earlier to maintain the rate.
 */
export const catchUpMs = 50
/**
 * How far ahead a process can reserve a rate-limited job's start time. A stored start time beyond this must have come
 * from an incorrect clock.
 */
export const maxReserveAheadMs = 1_000

/**
 * Spaces out the starts of the jobs with one job name, using the generic cell rate algorithm (GCRA). All processes
 * share one number: the time of the last start. Times are Unix time in ms.
 */
export class RateLimiter {
  /**
   * Set if the stored time of the last job start is too far in the future to be correct. `seenAt`, the time at which
   * this process first read that value, is then used in its place.
   */
  #skewedLastStart: { readonly lastStart: number; seenAt: number } | undefined
  /** The most recent job start time that this process stored. */
  #ownLastStart: { lastStart: number; readonly intervalMs: number } | undefined

  /** Returns when the next job can start. */
  nextStartAt(lastStart: number, perSecond: number, now: number): number {
    if (this.#skewedLastStart?.lastStart !== lastStart) {
      this.#skewedLastStart = lastStart > now + maxReserveAheadMs ? { lastStart, seenAt: now } : undefined
    }
    if (this.#skewedLastStart !== undefined) this.#skewedLastStart.seenAt = Math.min(this.#skewedLastStart.seenAt, now)
    return (this.#skewedLastStart?.seenAt ?? lastStart) + 1_000 / perSecond
  }

  /** Returns how many jobs can start now, up to `wanted`. */
  availablePermits(lastStart: number, perSecond: number, now: number, wanted: number): number {
    const first = this.#effectiveStart(lastStart, perSecond, now)
    return first > now ? 0 : Math.min(wanted, Math.floor(((now - first) * perSecond) / 1_000) + 1)
  }

  /**
   * Uses `count` permits. Returns the new time of the last job start. The caller must store it in the same atomic
   * operation that read `lastStart`.
   */
  consumePermits(lastStart: number, perSecond: number, now: number, count: number): number {
    const intervalMs = 1_000 / perSecond
    this.#ownLastStart = {
      lastStart: this.#effectiveStart(lastStart, perSecond, now) + (count - 1) * intervalMs,
      intervalMs,
    }
    return this.#ownLastStart.lastStart
  }

  /**
   * Gives back an unused permit. Returns the new value to store as the time of the last job start, or undefined if
   * another process has used a permit in the meantime.
   */
  refund(lastStart: number): number | undefined {
    const own = this.#ownLastStart
    return own?.lastStart === lastStart ? (own.lastStart -= own.intervalMs) : undefined
  }

  /**
   * Returns the start time to record for the next job. Unused permits accumulate for at most `catchUpMs`, so an idle
   * period isn't followed by a burst.
   */
  #effectiveStart(lastStart: number, perSecond: number, now: number): number {
    const nextStartAt = this.nextStartAt(lastStart, perSecond, now)
    return nextStartAt >= now - catchUpMs ? nextStartAt : Math.min(now, now - catchUpMs + 1_000 / perSecond)
  }
}
