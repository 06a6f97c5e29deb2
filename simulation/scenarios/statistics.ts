/** Returns the quantile at `fraction` (0 to 1), or 0 if there are no values. Sorts the array in place. */
export function quantile(values: number[] | Float64Array, fraction: number): number {
  if (values.length === 0) return 0
  values.sort((a: number, b: number) => a - b)
  return values[Math.min(values.length - 1, Math.ceil(values.length * fraction) - 1)] ?? 0
}

/** Rounds to three decimal places, because virtual time has a resolution of a microsecond. */
export function rounded(value: number): number {
  return Math.round(value * 1_000) / 1_000
}

/**
 * Returns the cumulative distribution of the sorted `values`, as a curve of about `points` points. Each point is a
 * value and the number of values up to it, divided by `total`.
 */
export function cumulativeCurve(values: ArrayLike<number>, total: number, points = 100): [number, number][] {
  const curve: [number, number][] = [[0, 0]]
  const step = Math.max(1, Math.floor(values.length / points))
  for (let i = step - 1; i < values.length; i += step) curve.push([rounded(values[i] as number), (i + 1) / total])
  if (values.length > 0) curve.push([rounded(values[values.length - 1] as number), values.length / total])
  return curve
}
