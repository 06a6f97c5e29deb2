/** The first items of many in an order. It sorts only those that may be among them. Equal items keep their order. */
export class TopN<T> {
  readonly #limit: number
  readonly #compare: (a: T, b: T) => number
  readonly #items: T[] = []
  /** The last of the first items, once there are enough. */
  #cutoff: T | undefined

  constructor(limit: number, compare: (a: T, b: T) => number) {
    this.#limit = limit
    this.#compare = compare
  }

  add(item: T): void {
    if (this.#cutoff !== undefined && this.#compare(item, this.#cutoff) >= 0) return
    if (this.#items.push(item) >= 2 * this.#limit) this.#cutoff = this.sorted().at(-1)
  }

  sorted(): readonly T[] {
    this.#items.sort(this.#compare).splice(this.#limit)
    return this.#items
  }
}
