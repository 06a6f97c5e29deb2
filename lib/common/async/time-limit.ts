import { setLongTimeout, type Clock } from '../time/clock.js'
import { deferred } from './wait.js'

/**
 * A deadline that several callers can shorten. The earliest deadline wins, even for waits that have already started.
 */
export class TimeLimit {
  readonly #clock: Clock
  /** One callback for each pending {@link onEnd} timer, which reschedules that timer when the deadline changes. */
  readonly #deadlineChangeListeners = new Set<() => void>()
  #deadline = Infinity
  #cut: AbortController | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  get leftMs(): number {
    return Math.max(0, this.#deadline - this.#clock.now())
  }

  get isOver(): boolean {
    return this.leftMs === 0
  }

  /** Aborts when a later call to `shorten(0)` ends the time limit, but not when it merely expires. */
  get cutSignal(): AbortSignal {
    return (this.#cut ??= new AbortController()).signal
  }

  /** Moves the deadline to `ms` from now, unless it is already earlier. */
  shorten(ms: number): void {
    const endsAt = this.#clock.now() + ms
    if (ms === 0) this.#cut?.abort()
    if (endsAt >= this.#deadline) return
    this.#deadline = endsAt
    for (const reschedule of this.#deadlineChangeListeners) reschedule()
  }

  /**
   * Calls `run` once, from a timer, `extraMs` after the deadline (or before it, if negative). Returns a function that
   * cancels the timer.
   */
  onEnd(run: () => void, extraMs = 0): () => void {
    let cancelTimer: (() => void) | undefined
    const reschedule = (): void => {
      cancelTimer?.()
      cancelTimer = setLongTimeout(this.#clock, this.#deadline + extraMs - this.#clock.now(), () => {
        this.#deadlineChangeListeners.delete(reschedule)
        // A timer can fire slightly early, so move the deadline back if necessary. Otherwise `run` could see a deadline
        // that hasn't passed yet.
        this.#deadline = Math.min(this.#deadline, this.#clock.now() - extraMs)
        run()
      })
    }
    this.#deadlineChangeListeners.add(reschedule)
    reschedule()
    return () => {
      if (this.#deadlineChangeListeners.delete(reschedule)) cancelTimer?.()
    }
  }

  /** Resolves when all promises have settled, or `extraMs` after the deadline at the latest. */
  wait(promises: readonly Promise<unknown>[], extraMs = 0): Promise<void> {
    const { promise, resolve } = deferred()
    void Promise.allSettled(promises).then(() => resolve())
    return promise.finally(this.onEnd(resolve, extraMs))
  }
}
