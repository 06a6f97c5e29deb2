/** Statistics of a repeated measurement. */
export interface SampleStats {
  median: number
  min: number
  max: number
  count: number
}

/** Computes the statistics of some measurements, or undefined. */
export function summarize(values: readonly number[]): SampleStats | undefined {
  if (values.length === 0) return undefined
  const sorted = values.toSorted((a, b) => a - b)
  return {
    median: computeMedian(sorted),
    min: sorted[0] ?? NaN,
    max: sorted.at(-1) ?? NaN,
    count: sorted.length,
  }
}

/** Median of sorted values. */
function computeMedian(sorted: readonly number[]): number {
  const half = sorted.length >> 1
  const upper = sorted[half] ?? NaN
  return sorted.length % 2 === 1 ? upper : (upper + (sorted[half - 1] ?? NaN)) / 2
}
