/** A histogram: counts how many values fall into each range. Its size does not grow with the values. */
export class Distribution {
  /** Inclusive upper bounds of the ranges, in rising order. Values beyond the last count in one more range. */
  readonly bounds: readonly number[]
  /** Number of values in each range, including the one beyond the last bound. */
  readonly counts: number[]
  /** Sum of the values. */
  sum = 0

  constructor(bounds: readonly number[]) {
    this.bounds = bounds
    this.counts = Array.from({ length: bounds.length + 1 }, () => 0)
  }

  /** Number of values. */
  get count(): number {
    return this.counts.reduce((sum, count) => sum + count, 0)
  }

  /** Adds a value. */
  add(value: number): void {
    let range = 0
    while (value > (this.bounds[range] ?? Infinity)) range++
    this.counts[range] = (this.counts[range] ?? 0) + 1
    this.sum += value
  }
}
