/** Starts that are late by at most this much are made up for, as timers and transactions take time. */
export const maxCatchUpMs = 50
/** A process reserves a start at most this far ahead. A later one was stored by a clock that is, or was, wrong. */
export const maxReserveAheadMs = 1_000

/**
 * Spreads the starts of a service's jobs evenly, by the generic cell rate algorithm. All processes share one number,
 * the time of the last start. Times are unix milliseconds.
 */
export class RateLimiter {
  /** A last start that was too far ahead, and when this process first saw it. */
  #futureStart: { readonly lastStart: number; seenAt: number } | undefined
  /** The last start that this process stored. */
  #ownStart: { lastStart: number; readonly intervalMs: number } | undefined

  /** When the next job may start. */
  nextStartAt(lastStart: number, perSecond: number, now: number): number {
    if (this.#futureStart?.lastStart !== lastStart) {
      this.#futureStart = lastStart > now + maxReserveAheadMs ? { lastStart, seenAt: now } : undefined
    }
    if (this.#futureStart !== undefined) this.#futureStart.seenAt = Math.min(this.#futureStart.seenAt, now)
    return (this.#futureStart?.seenAt ?? lastStart) + 1_000 / perSecond
  }

  /** How many of `wanted` jobs may start now. */
  availablePermits(lastStart: number, perSecond: number, now: number, wanted: number): number {
    const first = this.#effectiveStart(lastStart, perSecond, now)
    return first > now ? 0 : Math.min(wanted, Math.floor(((now - first) * perSecond) / 1_000) + 1)
  }

  /** Uses allowed starts. Returns the time to store, in the same atomic step that read `lastStart`. */
  consumePermits(lastStart: number, perSecond: number, now: number, count: number): number {
    const intervalMs = 1_000 / perSecond
    this.#ownStart = {
      lastStart: this.#effectiveStart(lastStart, perSecond, now) + (count - 1) * intervalMs,
      intervalMs,
    }
    return this.#ownStart.lastStart
  }

  /** Takes back an unused start. Returns the time to store; undefined if another process has had a start since. */
  refund(lastStart: number): number | undefined {
    const own = this.#ownStart
    return own?.lastStart === lastStart ? (own.lastStart -= own.intervalMs) : undefined
  }

  /** The time that counts for the next start. Idle time is not saved up. */
  #effectiveStart(lastStart: number, perSecond: number, now: number): number {
    const nextStartAt = this.nextStartAt(lastStart, perSecond, now)
    return nextStartAt >= now - maxCatchUpMs ? nextStartAt : Math.min(now, now - maxCatchUpMs + 1_000 / perSecond)
  }
}
