import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'

/** Maximum number of waiting items. Additional ones are rejected. */
const maxWaiting = 10_000

/**
 * Holds requests that no agent can currently serve, in order. They are retried periodically, and as soon as an agent
 * appears.
 */
export class OfflineQueue<T> {
  /** Maps each item to the function that cancels its timer. */
  readonly #waiting = new Map<T, () => void>()
  readonly #clock: Clock
  readonly #retryIntervalMs: number
  readonly #deliver: (item: T) => boolean
  #cancelTimer: (() => void) | undefined
  #cancelSoon: (() => void) | undefined

  /** @param deliver returns false if there is still no agent. It must not modify the queue. */
  constructor(clock: Clock, retryIntervalMs: number, deliver: (item: T) => boolean) {
    this.#clock = clock
    this.#retryIntervalMs = retryIntervalMs
    this.#deliver = deliver
  }

  get size(): number {
    return this.#waiting.size
  }

  /** @throws TelepathineError `ERR_OVERLOAD` if the queue is full */
  checkCapacity(): void {
    if (this.#waiting.size < maxWaiting) return
    throw new TelepathineError('ERR_OVERLOAD', `at most ${maxWaiting} requests can wait for an agent`)
  }

  /** Adds an item. If it hasn't been delivered after `ms`, removes it and calls `onExpired`. */
  add(item: T, ms: number, onExpired: () => void): void {
    this.#waiting.set(
      item,
      setLongTimeout(this.#clock, ms, () => {
        this.#waiting.delete(item)
        onExpired()
      }),
    )
    this.#cancelTimer ??= this.#schedule()
  }

  /** Schedules a retry. Call this when an agent appears. */
  retrySoon(): void {
    if (this.#waiting.size > 0) this.#cancelSoon ??= this.#clock.soon(() => this.#retry())
  }

  /** Stops retrying, and returns the waiting items. */
  stop(): T[] {
    this.#cancelTimer?.()
    this.#cancelSoon?.()
    for (const cancel of this.#waiting.values()) cancel()
    const waiting = [...this.#waiting.keys()]
    this.#waiting.clear()
    return waiting
  }

  #schedule(): () => void {
    return this.#clock.after(this.#retryIntervalMs, () => {
      this.#cancelTimer = undefined
      this.#retry()
      if (this.#waiting.size > 0) this.#cancelTimer ??= this.#schedule()
    })
  }

  #retry(): void {
    this.#cancelSoon = undefined
    for (const [item, cancel] of this.#waiting) {
      if (!this.#deliver(item)) continue
      cancel()
      this.#waiting.delete(item)
    }
  }
}
