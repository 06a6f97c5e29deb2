/** Allows a number of events in each second. */
export class RateLimit {
  readonly #perSecond: number
  #since = -Infinity
  #count = 0

  constructor(perSecond: number) {
    this.#perSecond = perSecond
  }

  /** Events in the present second, including the refused ones. */
  get count(): number {
    return this.#count
  }

  /** @param now milliseconds of a monotonic clock */
  allows(now: number): boolean {
    if (now - this.#since >= 1_000) {
      this.#since = now
      this.#count = 0
    }
    return ++this.#count <= this.#perSecond
  }
}
