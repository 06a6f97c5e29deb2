/** Limits the number of events per second, using a fixed window. */
export class RateLimit {
  readonly #perSecond: number
  #windowStart = -Infinity
  #count = 0

  constructor(perSecond: number) {
    this.#perSecond = perSecond
  }

  /** The number of events in the current window, including rejected ones. */
  get count(): number {
    return this.#count
  }

  /**
   * Counts an event, and returns whether it is within the limit.
   *
   * @param now the time from a monotonic clock, in milliseconds
   */
  tryAcquire(now: number): boolean {
    if (now - this.#windowStart >= 1_000) {
      this.#windowStart = now
      this.#count = 0
    }
    return ++this.#count <= this.#perSecond
  }
}
