/** The result of {@link AdmissionQueue.admit}. */
export type AdmissionDecision = 'run' | 'wait' | 'full'

/** Weight of the latest duration in the moving average. */
const smoothingFactor = 0.1

/**
 * Admission control for one service. Up to `concurrency` calls run at a time, each in a slot. Up to `maxQueue` more
 * wait in arrival order, and the rest are rejected. Only the worker makes this decision, and callers use its load
 * merely as a hint.
 *
 * `server.ts` submits each call once its input is complete. The caller's own limit is in `client/pending-limit.ts`.
 */
export class AdmissionQueue<T> {
  readonly concurrency: number
  readonly maxQueue: number
  running = 0
  readonly #queue = new Set<T>()
  /** The queued items that take priority over the others. */
  readonly #urgentItems = new Set<T>()
  #lastSlotWasUrgent = false
  #meanDurationMs = 0

  constructor(concurrency: number, maxQueue: number) {
    this.concurrency = concurrency
    this.maxQueue = maxQueue
  }

  get waiting(): number {
    return this.#queue.size
  }

  get isEmpty(): boolean {
    return this.running === 0 && this.#queue.size === 0
  }

  /**
   * Gives the item a slot or a place in the queue, or returns `full` if neither is available.
   *
   * @param mayWait false if the queued inputs of all services exceed `maxHeldBytes`
   */
  admit(item: T, mayWait = true): AdmissionDecision {
    return this.hasCapacity(mayWait) ? this.enter(item) : 'full'
  }

  hasCapacity(mayWait: boolean): boolean {
    return this.running < this.concurrency || (mayWait && this.#queue.size < this.maxQueue)
  }

  /**
   * Like {@link admit}, but ignores the queue limit. Use it for items whose number is limited elsewhere.
   *
   * @param isUrgent whether the item has priority. While urgent items are queued, they get at least every second slot
   *   that becomes free.
   */
  enter(item: T, isUrgent = false): Exclude<AdmissionDecision, 'full'> {
    if (this.running < this.concurrency) {
      this.running++
      return 'run'
    }
    this.#queue.add(item)
    if (isUrgent) this.#urgentItems.add(item)
    return 'wait'
  }

  /**
   * Frees a slot. If an item is queued, it takes over the slot and is returned.
   *
   * @param tookMs how long the finished item ran, or undefined to leave the average duration unchanged
   */
  release(tookMs: number | undefined): T | undefined {
    if (tookMs !== undefined) this.#meanDurationMs += (tookMs - this.#meanDurationMs) * smoothingFactor
    this.#lastSlotWasUrgent = this.#urgentItems.size > 0 && !this.#lastSlotWasUrgent
    if (this.#queue.size === 0) return void this.running--
    const [next] = this.#lastSlotWasUrgent ? this.#urgentItems : this.#queue
    this.leave(next as T)
    return next
  }

  /** Removes an item from the queue. Returns false if it wasn't queued. */
  leave(item: T): boolean {
    if (this.#urgentItems.size > 0) this.#urgentItems.delete(item)
    return this.#queue.delete(item)
  }

  /** The estimated time until the current queue has drained and a new call would get a slot, from 1 to 10,000 ms. */
  get retryAfterMs(): number {
    const ms = (this.#meanDurationMs * (this.#queue.size + 1)) / this.concurrency
    return Math.min(Math.max(1, Math.ceil(ms)), 10_000)
  }
}
