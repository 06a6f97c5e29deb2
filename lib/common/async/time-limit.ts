import { setLongTimeout, type Clock } from '../time/clock.js'
import { deferred } from './wait.js'

/** A time limit that several callers may set. The earliest end wins, also for the waits that have begun. */
export class TimeLimit {
  readonly #clock: Clock
  /** Functions that set the timers of {@link onEnd} anew. */
  readonly #reschedulers = new Set<() => void>()
  #endsAt = Infinity

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get leftMs(): number {
    return Math.max(0, this.#endsAt - this.#clock.now())
  }

  get isOver(): boolean {
    return this.leftMs === 0
  }

  /** Ends the limit at most `ms` from now. */
  shorten(ms: number): void {
    const endsAt = this.#clock.now() + ms
    if (endsAt >= this.#endsAt) return
    this.#endsAt = endsAt
    for (const reschedule of this.#reschedulers) reschedule()
  }

  /** Calls `run` once, from a timer, `extraMs` after the end (before it if negative). The result cancels. */
  onEnd(run: () => void, extraMs = 0): () => void {
    let cancelTimer: (() => void) | undefined
    const reschedule = (): void => {
      cancelTimer?.()
      cancelTimer = setLongTimeout(this.#clock, this.#endsAt + extraMs - this.#clock.now(), () => {
        this.#reschedulers.delete(reschedule)
        // A timer can fire a moment before the clock shows its time.
        this.#endsAt = Math.min(this.#endsAt, this.#clock.now() - extraMs)
        run()
      })
    }
    this.#reschedulers.add(reschedule)
    reschedule()
    return () => {
      if (this.#reschedulers.delete(reschedule)) cancelTimer?.()
    }
  }

  /** Resolves when all promises have settled either way, at the latest `extraMs` after the end. */
  wait(promises: readonly Promise<unknown>[], extraMs = 0): Promise<void> {
    const { promise, resolve } = deferred()
    void Promise.allSettled(promises).then(() => resolve())
    return promise.finally(this.onEnd(resolve, extraMs))
  }
}
