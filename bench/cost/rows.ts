import { formatNumber } from '../lib/table.js'
import type { Counts } from './workload.js'

/** The counts from each run of a workload, for the baseline release and for the current source. */
export interface Measurement {
  readonly released: readonly Counts[]
  readonly present: readonly Counts[]
}

/**
 * One metric of a workload: its cost in the baseline release and in the current source, their ratio, and the maximum
 * allowed ratio (`ceiling`).
 */
export interface CostRow {
  readonly quantity: string
  readonly released: string
  readonly present: string
  readonly ratio: number
  readonly ceiling: number
  readonly passes: boolean
}

/**
 * Compares each metric's mean cost in the current source with the baseline release. A metric also fails if it has no
 * limit, or if its count is missing or zero, so that broken instrumentation can't pass.
 */
export function compareCosts(measurement: Measurement, ceilings: Counts = {}): CostRow[] {
  return Object.keys({ ...ceilings, ...measurement.present[0] }).map((quantity) => {
    const valuesOf = (runs: readonly Counts[]): number[] => runs.map((counts) => counts[quantity] ?? NaN)
    const [released, present] = [valuesOf(measurement.released), valuesOf(measurement.present)]
    const ratio = mean(present) / mean(released)
    const ceiling = ceilings[quantity] ?? NaN
    const passes = ratio > 0 && ratio <= ceiling
    return { quantity, released: formatWithRange(released), present: formatWithRange(present), ratio, ceiling, passes }
  })
}

function mean(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0) / values.length
}

function formatWithRange(values: readonly number[]): string {
  const [min, max] = [formatNumber(Math.min(...values)), formatNumber(Math.max(...values))]
  return min === max ? min : `${formatNumber(mean(values))} (${min}–${max})`
}
