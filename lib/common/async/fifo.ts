/** A first-in, first-out queue. Unlike `Array.prototype.shift`, its `shift` doesn't copy a long queue on every call. */
export class Fifo<T> {
  /** The newer items, oldest first. */
  #newer: T[] = []
  /** The older items, oldest last. */
  #older: T[] = []

  get length(): number {
    return this.#newer.length + this.#older.length
  }

  push(item: T): void {
    this.#newer.push(item)
  }

  /** Removes and returns the oldest item. */
  shift(): T | undefined {
    if (this.#older.length === 0) [this.#older, this.#newer] = [this.#newer.reverse(), this.#older]
    return this.#older.pop()
  }

  clear(): void {
    this.#newer.length = this.#older.length = 0
  }
}
