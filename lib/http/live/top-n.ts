/**
 * Keeps the first `limit` items in sort order, without sorting the entire input. Equal items keep their insertion
 * order.
 */
export class TopN<T> {
  readonly #limit: number
  readonly #compare: (a: T, b: T) => number
  readonly #items: T[] = []
  /**
   * The last item that was kept when `#items` was most recently trimmed to the limit. A new item is ignored unless it
   * sorts before this item.
   */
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
