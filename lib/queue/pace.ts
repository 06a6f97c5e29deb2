/** Starts that are late by at most this much are made up for, as timers and transactions take time. */
export const slackMs = 50
/** A process reserves a start at most this far ahead. A later one was stored by a clock that is, or was, wrong. */
export const aheadMs = 1_000

/**
 * Spreads the starts of a service's jobs evenly, by the generic cell rate algorithm. All processes share one number,
 * the time of the last start. Times are unix milliseconds.
 */
export class Pace {
  /** A last start that was too far ahead, and when this process first saw it. */
  #ahead: { readonly lastStart: number; seenAt: number } | undefined
  /** The last start that this process stored. */
  #own: { lastStart: number; readonly gapMs: number } | undefined

  /** When the next job may start. */
  dueAt(lastStart: number, perSecond: number, now: number): number {
    if (this.#ahead?.lastStart !== lastStart) {
      this.#ahead = lastStart > now + aheadMs ? { lastStart, seenAt: now } : undefined
    }
    if (this.#ahead !== undefined) this.#ahead.seenAt = Math.min(this.#ahead.seenAt, now)
    return (this.#ahead?.seenAt ?? lastStart) + 1_000 / perSecond
  }

  /** How many of `wanted` jobs may start now. */
  allowed(lastStart: number, perSecond: number, now: number, wanted: number): number {
    const first = this.#first(lastStart, perSecond, now)
    return first > now ? 0 : Math.min(wanted, Math.floor(((now - first) * perSecond) / 1_000) + 1)
  }

  /** Uses allowed starts. Returns the time to store, in the same atomic step that read `lastStart`. */
  use(lastStart: number, perSecond: number, now: number, count: number): number {
    const gapMs = 1_000 / perSecond
    this.#own = { lastStart: this.#first(lastStart, perSecond, now) + (count - 1) * gapMs, gapMs }
    return this.#own.lastStart
  }

  /** Takes back an unused start. Returns the time to store; undefined if another process has had a start since. */
  refund(lastStart: number): number | undefined {
    const own = this.#own
    return own?.lastStart === lastStart ? (own.lastStart -= own.gapMs) : undefined
  }

  /** The time that counts for the next start. Idle time is not saved up. */
  #first(lastStart: number, perSecond: number, now: number): number {
    const dueAt = this.dueAt(lastStart, perSecond, now)
    return dueAt >= now - slackMs ? dueAt : Math.min(now, now - slackMs + 1_000 / perSecond)
  }
}
