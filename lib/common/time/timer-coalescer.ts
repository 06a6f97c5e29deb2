import type { Clock } from './clock.js'

/** A check may run this much earlier or later than asked. A heartbeat at the default interval falls into that span. */
const slackMs = 280

interface CoalescedTimer {
  readonly earliestAt: number
  readonly latestAt: number
  readonly run: () => void
  cancelTimer: (() => void) | undefined
}

/**
 * Runs periodic checks when the peer is awake anyway, so that they do not wake an idle process. A check gets a timer
 * only if no {@link Pulse.beat} is promised in time, because even a cancelled timer wakes Node.js.
 */
export class TimerCoalescer {
  readonly clock: Clock
  /** The time of the latest beat. A check that a beat runs still sees the previous beat. */
  lastAwakeAt = -Infinity
  readonly #timers = new Set<CoalescedTimer>()
  /** No check may run before this time. */
  #earliestAt = Infinity
  /** The checks without a timer need a beat by this time. */
  #wakeNeededBy = Infinity
  /** The next beat comes at this time, or earlier. */
  #nextWakeAt = Infinity

  constructor(clock: Clock) {
    this.clock = clock
  }

  /** Calls `run` once after about `ms`; returns a function that cancels it. */
  after(ms: number, run: () => void): () => void {
    const now = this.clock.now()
    const earliestAt = now + Math.max(1, ms - slackMs)
    const timer: CoalescedTimer = { earliestAt, latestAt: now + ms + slackMs, run, cancelTimer: undefined }
    this.#timers.add(timer)
    this.#schedule(timer, now)
    return () => this.#cancel(timer)
  }

  /** Calls `run` about every `ms`, until the returned function is called. An early or late run keeps the rhythm. */
  every(ms: number, run: () => void): () => void {
    const timers = ms > 2 * slackMs ? this : this.clock
    let dueAt = this.clock.now() + ms
    const onInterval = (): void => {
      const now = this.clock.now()
      dueAt = (Math.abs(now - dueAt) < ms / 2 ? dueAt : now) + ms
      cancel = timers.after(dueAt - now, onInterval)
      run()
    }
    let cancel = timers.after(ms, onInterval)
    return () => cancel()
  }

  /** The peer is awake. It promises the next beat for `nextAt` at the latest. */
  notifyAwake(now: number, nextAt = Infinity): void {
    this.#nextWakeAt = nextAt
    if (now >= this.#earliestAt || nextAt > this.#wakeNeededBy) this.#runDue(now)
    this.lastAwakeAt = now
  }

  /** Withdraws the promise of a next beat. */
  stop(): void {
    this.#nextWakeAt = Infinity
    for (const timer of this.#timers) this.#schedule(timer, this.clock.now())
  }

  #runDue(now: number): void {
    this.#earliestAt = this.#wakeNeededBy = Infinity
    for (const timer of this.#timers) {
      if (timer.earliestAt <= now) this.#run(timer)
      else this.#schedule(timer, now)
    }
  }

  #schedule(timer: CoalescedTimer, now: number): void {
    this.#earliestAt = Math.min(this.#earliestAt, timer.earliestAt)
    if (timer.cancelTimer !== undefined) return
    if (timer.latestAt >= this.#nextWakeAt) this.#wakeNeededBy = Math.min(this.#wakeNeededBy, timer.latestAt)
    else timer.cancelTimer = this.clock.after(Math.max(0, timer.latestAt - now), () => this.#run(timer))
  }

  #run(timer: CoalescedTimer): void {
    this.#cancel(timer)
    timer.run()
  }

  #cancel(timer: CoalescedTimer): void {
    timer.cancelTimer?.()
    this.#timers.delete(timer)
  }
}
