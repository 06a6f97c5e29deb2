import type { Clock } from './clock.js'

/**
 * A coalesced timer can fire this much earlier or later than requested. At the default heartbeat interval, the peer
 * always wakes up for a heartbeat within that window.
 */
const slackMs = 280

interface CoalescedTimer {
  readonly earliestAt: number
  readonly latestAt: number
  readonly run: () => void
  cancelTimer: (() => void) | undefined
}

/**
 * Coalesces periodic checks with the peer's other wake-ups, so that the checks don't wake an idle process. A real timer
 * is set only if no {@link TimerCoalescer.notifyAwake} call is expected before the check is due, because even a
 * cancelled timer wakes Node.js.
 */
export class TimerCoalescer {
  readonly clock: Clock
  /** The time of the latest `notifyAwake` call. Callbacks that run during that call still see the previous time. */
  lastAwakeAt = -Infinity
  readonly #timers = new Set<CoalescedTimer>()
  /** No timer is due before this time. */
  #earliestAt = Infinity
  /** The deadline for the next `notifyAwake` call. Callbacks that have no real timer would run late after this time. */
  #wakeUpDeadline = Infinity
  /** The latest time at which `notifyAwake` is expected to be called again. */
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

  /**
   * Calls `run` about every `ms`, until the returned function is called. An early or late run doesn't shift the
   * schedule.
   */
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

  /** Runs the timers that are due, because the peer is awake. The caller promises to call again by `nextAt`. */
  notifyAwake(now: number, nextAt = Infinity): void {
    this.#nextWakeAt = nextAt
    if (now >= this.#earliestAt || nextAt > this.#wakeUpDeadline) this.#fireDueTimers(now)
    this.lastAwakeAt = now
  }

  /**
   * Stops coalescing because `notifyAwake` will no longer be called, and sets real timers for all pending callbacks.
   */
  stop(): void {
    this.#nextWakeAt = Infinity
    for (const timer of this.#timers) this.#schedule(timer, this.clock.now())
  }

  #fireDueTimers(now: number): void {
    this.#earliestAt = this.#wakeUpDeadline = Infinity
    for (const timer of this.#timers) {
      if (timer.earliestAt <= now) this.#fireTimer(timer)
      else this.#schedule(timer, now)
    }
  }

  #schedule(timer: CoalescedTimer, now: number): void {
    this.#earliestAt = Math.min(this.#earliestAt, timer.earliestAt)
    if (timer.cancelTimer !== undefined) return
    if (timer.latestAt >= this.#nextWakeAt) this.#wakeUpDeadline = Math.min(this.#wakeUpDeadline, timer.latestAt)
    else timer.cancelTimer = this.clock.after(Math.max(0, timer.latestAt - now), () => this.#fireTimer(timer))
  }

  #fireTimer(timer: CoalescedTimer): void {
    this.#cancel(timer)
    timer.run()
  }

  #cancel(timer: CoalescedTimer): void {
    timer.cancelTimer?.()
    this.#timers.delete(timer)
  }
}
