/** Allows a number of events in each second. */
export class RateLimit {
  readonly #perSecond: number
  #windowStart = -Infinity
  #count = 0

  constructor(perSecond: number) {
    this.#perSecond = perSecond
  }

  /** Events in the present second, including the refused ones. */
  get count(): number {
    return this.#count
  }

  /** @param now milliseconds of a monotonic clock */
  tryAcquire(now: number): boolean {
    if (now - this.#windowStart >= 1_000) {
      this.#windowStart = now
      this.#count = 0
    }
    return ++this.#count <= this.#perSecond
  }
}
