/** What {@link AdmissionQueue.admit} decides. */
export type Admission = 'run' | 'wait' | 'full'

/** Weight of the latest duration in the moving average. */
const smoothingFactor = 0.1

/**
 * Admits the calls of a service. `concurrency` calls run at a time, each in a slot. `queueMax` more wait in the order
 * they came, and the rest are refused. The worker alone decides: what callers know of its load is a hint.
 *
 * `server.ts` asks for each call whose input is complete. The caller's own limit is in `client/pending-limit.ts`.
 */
export class AdmissionQueue<T> {
  readonly concurrency: number
  readonly maxQueue: number
  running = 0
  readonly #queue = new Set<T>()
  /** Items of the queue that go before the others. */
  readonly #urgent = new Set<T>()
  #wasUrgent = false
  #meanMs = 0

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
   * Takes a slot, or a place in the queue, or neither.
   *
   * @param mayWait false while the waiting inputs of all services exceed `maxHeldBytes`
   */
  admit(item: T, mayWait = true): Admission {
    return this.hasRoom(mayWait) ? this.enter(item) : 'full'
  }

  hasRoom(mayWait: boolean): boolean {
    return this.running < this.concurrency || (mayWait && this.#queue.size < this.maxQueue)
  }

  /**
   * Like {@link admit}, without a bound to the queue. For items that are bounded elsewhere.
   *
   * @param isUrgent whether the item gets every second free slot, however many items came before it
   */
  enter(item: T, isUrgent = false): Exclude<Admission, 'full'> {
    if (this.running < this.concurrency) {
      this.running++
      return 'run'
    }
    this.#queue.add(item)
    if (isUrgent) this.#urgent.add(item)
    return 'wait'
  }

  /**
   * Frees a slot. Returns the next item in the queue, which takes it.
   *
   * @param tookMs how long the item ran; undefined leaves the average as it is
   */
  release(tookMs: number | undefined): T | undefined {
    if (tookMs !== undefined) this.#meanMs += (tookMs - this.#meanMs) * smoothingFactor
    this.#wasUrgent = this.#urgent.size > 0 && !this.#wasUrgent
    if (this.#queue.size === 0) return void this.running--
    const [next] = this.#wasUrgent ? this.#urgent : this.#queue
    this.leave(next as T)
    return next
  }

  /** Removes an item from the queue. Returns false when it is not there. */
  leave(item: T): boolean {
    if (this.#urgent.size > 0) this.#urgent.delete(item)
    return this.#queue.delete(item)
  }

  /** Milliseconds until a slot or a place in the queue may be free, estimated; from 1 to 10,000. */
  get retryAfterMs(): number {
    const ms = (this.#meanMs * (this.#queue.size + 1)) / this.concurrency
    return Math.min(Math.max(1, Math.ceil(ms)), 10_000)
  }
}
