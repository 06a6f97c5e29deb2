/**
 * A sum that does not depend on the order of its terms: it is kept exactly, as doubles that do not overlap, and rounded
 * once (Shewchuk, "Adaptive precision floating-point arithmetic and fast robust geometric predicates", 1997).
 */
export class ExactSum {
  /** The smallest first. */
  #parts: number[] = []
  /** Terms so large that the parts could overflow are summed apart, and scaled down. */
  #large: ExactSum | undefined

  add(term: number): this {
    if (Math.abs(term) < largeThreshold) return this.#add(term)
    ;(this.#large ??= new ExactSum()).#add(term / largeScale)
    return this
  }

  #add(term: number): this {
    const parts = this.#parts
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
    copy.#parts = [...this.#parts]
    copy.#large = this.#large?.copy()
    return copy
  }

  /** The nearest double. It can be infinite. */
  get value(): number {
    return this.#rounded() + (this.#large === undefined ? 0 : this.#large.#rounded() * largeScale)
  }

  #rounded(): number {
    const parts = this.#parts
    let at = parts.length - 1
    let [high, low] = [parts[at] ?? 0, 0]
    while (at > 0 && low === 0) {
      const part = parts[--at] as number
      const sum = high + part
      low = part - (sum - high)
      high = sum
    }
    // Halfway between two doubles, the parts below decide.
    if (low * Math.sign(parts[at - 1] ?? 0) > 0 && high + 2 * low - high === 2 * low) return high + 2 * low
    return high
  }
}

const largeScale = 2 ** 64
const largeThreshold = Number.MAX_VALUE / largeScale
