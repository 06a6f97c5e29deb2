/**
 * A set of row numbers, stored as a hierarchical bitmap. It takes one bit per row, and finds the next member in a few
 * steps, however far away that is.
 */
export class RowSet {
  /** Each word covers 32 rows. Bit shifts use only the low 5 bits of a row, which are its position in the word. */
  readonly #words: number[] = []
  /** The indexes of the words that aren't 0. It omits the first word, because no search skips ahead to that one. */
  #usedWords: RowSet | undefined

  add(row: number): void {
    const words = this.#words
    const at = row >>> 5
    while (words.length <= at) words.push(0)
    if (at > 0 && words[at] === 0) (this.#usedWords ??= new RowSet()).add(at)
    words[at] = (words[at] as number) | (1 << row)
  }

  /** Removes a row, and returns whether it was in the set. */
  delete(row: number): boolean {
    const at = row >>> 5
    const word = this.#wordAt(at)
    if ((word & (1 << row)) === 0) return false
    this.#words[at] = word ^ (1 << row)
    if (this.#words[at] === 0) this.#usedWords?.delete(at)
    return true
  }

  /** Returns the lowest row in the set that is at least `row`, or -1. */
  firstFrom(row: number): number {
    let at = row >>> 5
    let word = this.#wordAt(at) & (-1 << row)
    if (word === 0) {
      at = this.#usedWords?.firstFrom(at + 1) ?? -1
      if (at < 0) return -1
      word = this.#wordAt(at)
    }
    return 32 * at + 31 - Math.clz32(word & -word)
  }

  /** Frees the memory for the rows at index `count` and above, none of which may be in the set. */
  truncate(count: number): void {
    this.#words.length = Math.min(this.#words.length, Math.ceil(count / 32))
    this.#usedWords?.truncate(this.#words.length)
  }

  #wordAt(at: number): number {
    return at < this.#words.length ? (this.#words[at] as number) : 0
  }
}
