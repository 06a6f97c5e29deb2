import type { Clock } from './clock.js'

/** A check may run this much earlier or later than asked. A heartbeat at the default interval falls into that span. */
const slackMs = 280

interface Check {
  readonly earliestAt: number
  readonly run: () => void
  readonly cancelTimer: () => void
}

/**
 * Runs periodic checks when the peer is awake anyway, so that they do not wake an idle process. A check has a timer of
 * its own only for the case that no {@link Pulse.beat} comes.
 */
export class Pulse {
  readonly clock: Clock
  /** The time of the latest beat. A check that a beat runs still sees the previous beat. */
  beatAt = -Infinity
  readonly #checks = new Set<Check>()
  /** No check may run before this time. */
  #earliestAt = Infinity

  constructor(clock: Clock) {
    this.clock = clock
  }

  /** Calls `run` once after about `ms`; returns a function that cancels it. */
  after(ms: number, run: () => void): () => void {
    const earliestAt = this.clock.now() + Math.max(1, ms - slackMs)
    const check: Check = { earliestAt, run, cancelTimer: this.clock.after(ms + slackMs, () => this.#run(check)) }
    this.#checks.add(check)
    this.#earliestAt = Math.min(this.#earliestAt, earliestAt)
    return () => this.#cancel(check)
  }

  /** The peer is awake, and has read its input. */
  beat(now: number): void {
    if (now >= this.#earliestAt) this.#runDue(now)
    this.beatAt = now
  }

  #runDue(now: number): void {
    this.#earliestAt = Infinity
    for (const check of this.#checks) {
      if (check.earliestAt <= now) this.#run(check)
      else this.#earliestAt = Math.min(this.#earliestAt, check.earliestAt)
    }
  }

  #run(check: Check): void {
    this.#cancel(check)
    check.run()
  }

  #cancel(check: Check): void {
    check.cancelTimer()
    this.#checks.delete(check)
  }
}
