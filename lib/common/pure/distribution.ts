/** A histogram, which counts how many values fall into each bucket. It uses constant memory. */
export class Distribution {
  /** The inclusive upper bounds of the buckets, in ascending order. Larger values go into an extra overflow bucket. */
  readonly bounds: readonly number[]
  /** The number of values in each bucket, including the overflow bucket. */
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

  add(value: number): void {
    let range = 0
    while (value > (this.bounds[range] ?? Infinity)) range++
    this.counts[range] = (this.counts[range] ?? 0) + 1
    this.sum += value
  }
}
