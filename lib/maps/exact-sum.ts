/**
 * A floating-point sum that doesn't depend on the order of its terms. It is stored exactly, as a list of
 * non-overlapping doubles, and rounded only when it is read (Shewchuk, "Adaptive precision floating-point arithmetic
 * and fast robust geometric predicates", 1997).
 */
export class ExactSum {
  /** The non-overlapping partial sums, smallest first. */
  #partialSums: number[] = []
  /** A separate, scaled-down sum of the terms that are large enough to overflow the partial sums. */
  #largeTermSum: ExactSum | undefined

  add(term: number): this {
    if (Math.abs(term) < largeTermThreshold) return this.#addToPartialSums(term)
    ;(this.#largeTermSum ??= new ExactSum()).#addToPartialSums(term / largeTermScale)
    return this
  }

  #addToPartialSums(term: number): this {
    const parts = this.#partialSums
    let count = 0
    let carry = term
    for (const part of parts) {
      const high = carry + part
      const low = Math.abs(carry) < Math.abs(part) ? carry - (high - part) : part - (high - carry)
      if (low !== 0) parts[count++] = low
      carry = high
    }
    parts.length = count
    parts.push(carry)
    return this
  }

  copy(): ExactSum {
    const copy = new ExactSum()
    copy.#partialSums = [...this.#partialSums]
    copy.#largeTermSum = this.#largeTermSum?.copy()
    return copy
  }

  /** The sum, rounded to the nearest double. It can be infinite. */
  get value(): number {
    return (
      this.#roundToDouble() +
      (this.#largeTermSum === undefined ? 0 : this.#largeTermSum.#roundToDouble() * largeTermScale)
    )
  }

  #roundToDouble(): number {
    const parts = this.#partialSums
    let at = parts.length - 1
    let [high, low] = [parts[at] ?? 0, 0]
    while (at > 0 && low === 0) {
      const part = parts[--at] as number
      const sum = high + part
      low = part - (sum - high)
      high = sum
    }
    // If the sum is exactly halfway between two doubles, the remaining smaller parts break the tie.
    if (low * Math.sign(parts[at - 1] ?? 0) > 0 && high + 2 * low - high === 2 * low) return high + 2 * low
    return high
  }
}

const largeTermScale = 2 ** 64
const largeTermThreshold = Number.MAX_VALUE / largeTermScale
