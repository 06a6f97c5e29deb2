import { TelepathineError } from '../../common/errors.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'

/** Once this many items are waiting, `checkCapacity` rejects new requests. */
const maxWaitingItems = 10_000

/**
 * Holds requests that no agent can currently serve, in order. They are retried periodically, and as soon as an agent
 * appears.
 */
export class OfflineQueue<T> {
  /** Maps each item to the function that cancels its timer. */
  readonly #waitingItems = new Map<T, () => void>()
  readonly #clock: Clock
  readonly #retryIntervalMs: number
  readonly #deliver: (item: T) => boolean
  #cancelTimer: (() => void) | undefined
  #cancelImmediateRetry: (() => void) | undefined

  /** @param deliver returns false if there is still no agent. It must not modify the queue. */
  constructor(clock: Clock, retryIntervalMs: number, deliver: (item: T) => boolean) {
    this.#clock = clock
    this.#retryIntervalMs = retryIntervalMs
    this.#deliver = deliver
  }

  get size(): number {
    return this.#waitingItems.size
  }

  /** @throws TelepathineError `ERR_OVERLOAD` if the queue is full */
  checkCapacity(): void {
    if (this.#waitingItems.size < maxWaitingItems) return
    throw new TelepathineError('ERR_OVERLOAD', `at most ${maxWaitingItems} requests can wait for an agent`)
  }

  /** Adds an item. If it hasn't been delivered after `ms`, removes it and calls `onExpired`. */
  add(item: T, ms: number, onExpired: () => void): void {
    this.#waitingItems.set(
      item,
      setLongTimeout(this.#clock, ms, () => {
        this.#waitingItems.delete(item)
        onExpired()
      }),
    )
    this.#cancelTimer ??= this.#scheduleRetry()
  }

  /** Schedules a retry. Call this when an agent appears. */
  retrySoon(): void {
    if (this.#waitingItems.size > 0) this.#cancelImmediateRetry ??= this.#clock.soon(() => this.#retry())
  }

  /** Stops retrying, and returns the waiting items. */
  stop(): T[] {
    this.#cancelTimer?.()
    this.#cancelImmediateRetry?.()
    for (const cancel of this.#waitingItems.values()) cancel()
    const waiting = [...this.#waitingItems.keys()]
    this.#waitingItems.clear()
    return waiting
  }

  #scheduleRetry(): () => void {
    return this.#clock.after(this.#retryIntervalMs, () => {
      this.#cancelTimer = undefined
      this.#retry()
      if (this.#waitingItems.size > 0) this.#cancelTimer ??= this.#scheduleRetry()
    })
  }

  #retry(): void {
    this.#cancelImmediateRetry = undefined
    for (const [item, cancel] of this.#waitingItems) {
      if (!this.#deliver(item)) continue
      cancel()
      this.#waitingItems.delete(item)
    }
  }
}
