/** Summary statistics for a repeated measurement. */
export interface SampleStats {
  median: number
  min: number
  max: number
  count: number
}

/** Computes summary statistics, or returns undefined if there are no values. */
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

/** Returns the median of sorted values. */
function computeMedian(sorted: readonly number[]): number {
  const half = sorted.length >> 1
  const upper = sorted[half] ?? NaN
  return sorted.length % 2 === 1 ? upper : (upper + (sorted[half - 1] ?? NaN)) / 2
}
