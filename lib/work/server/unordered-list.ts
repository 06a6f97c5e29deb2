/** An item that stores its own index in an {@link UnorderedList}. The index is -1 while the item isn't in a list. */
export interface Indexed {
  index: number
}

/**
 * An unordered collection backed by an array. Adding and removing take constant time and, unlike with a `Set`, create
 * no garbage.
 */
export class UnorderedList<T extends Indexed> {
  readonly #items: T[] = []

  get size(): number {
    return this.#items.length
  }

  add(item: T): void {
    item.index = this.#items.length
    this.#items.push(item)
  }

  /** Removes an item. Returns false if it wasn't in the list. */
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

  /** Returns the items as a new array. */
  values(): T[] {
    return [...this.#items]
  }
}
