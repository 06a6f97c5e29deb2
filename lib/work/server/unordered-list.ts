/** An item that knows its index in an {@link UnorderedList}; -1 while it is in none. */
export interface Indexed {
  index: number
}

/** An array without order: adding and removing take constant time and, unlike in a Set, leave no garbage. */
export class UnorderedList<T extends Indexed> {
  readonly #items: T[] = []

  get size(): number {
    return this.#items.length
  }

  add(item: T): void {
    item.index = this.#items.length
    this.#items.push(item)
  }

  /** Returns false when the item is not there. */
  delete(item: T): boolean {
    const { index } = item
    if (index < 0) return false
    const last = this.#items.pop() as T
    if (last !== item) {
      this.#items[index] = last
      last.index = index
    }
    item.index = -1
    return true
  }

  /** A copy of the items. */
  values(): T[] {
    return [...this.#items]
  }
}
