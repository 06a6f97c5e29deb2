import { alternatives, alternativeNames, type AlternativeName } from './alternatives.js'
import type { SampleStats } from './sample.js'

/** The benchmark result for one metric, with statistics for this library (`ours`) and the alternatives. */
export interface MetricResult {
  /** The ID by which a row of bench/RESULTS.md refers to this result. */
  id?: string
  name: string
  unit: string
  /** Set if higher values are better. By default, lower values are better. */
  better?: 'more'
  /**
   * An upper limit for this library's median. Only `bench/growth.ts` and `bench/stalls.ts` set targets, because
   * background load barely affects their results.
   */
  target?: { atMost: number }
  ours?: SampleStats | undefined
  rivals?: Partial<Record<AlternativeName, SampleStats | undefined>>
  /** The alternatives that failed, each with a reason such as `not within 30 s`. */
  gaveUp?: Partial<Record<AlternativeName, string | undefined>>
  /** Details of the measurement, printed below the table. */
  note?: string
}

/**
 * Medians that differ by more than this factor are never a tie. Without this limit, a single outlier could widen a
 * range enough to turn any difference into a tie.
 */
export const maxTieRatio = 1.2

/** Whether this library meets the target. Returns undefined if there is no target or no measurement. */
export function meetsTarget({ target, ours }: MetricResult): boolean | undefined {
  if (target === undefined || ours === undefined) return undefined
  return ours.median <= target.atMost
}

/** How this library compares with the best alternative. `times` is the ratio of the larger median to the smaller. */
export interface Comparison {
  rival: string
  result: 'ahead' | 'level' | 'behind'
  /** Whether this library has the better median, even if the result is a tie. */
  isAhead: boolean
  times: number
}

/**
 * Compares this library with the best alternative. Returns undefined if there is nothing to compare, or if the unit is
 * `count`. The result is a tie if one median lies within the other's range, and the medians differ by at most a factor
 * of {@link maxTieRatio}.
 */
export function compareWithAlternatives({
  unit,
  better,
  ours,
  rivals: theirs = {},
}: MetricResult): Comparison | undefined {
  if (ours === undefined || unit === 'count') return undefined
  const sign = better === 'more' ? -1 : 1
  const [best] = alternativeNames
    .filter((name) => name !== 'ws') // Only for scale; it isn't an alternative.
    .flatMap((name) => (theirs[name] === undefined ? [] : [{ name, measured: theirs[name] }]))
    .sort((a, b) => sign * (a.measured.median - b.measured.median))
  if (best === undefined) return undefined
  const { name, measured } = best
  const isWithin = (value: number, { min, max }: SampleStats): boolean => value >= min && value <= max
  const isAhead = sign * (ours.median - measured.median) < 0
  const by = ours.median === measured.median ? 1 : ours.median / measured.median
  const times = by < 1 ? 1 / by : by
  const isTie = times <= maxTieRatio && (isWithin(ours.median, measured) || isWithin(measured.median, ours))
  return {
    rival: alternatives[name].title,
    result: isTie ? 'level' : isAhead ? 'ahead' : 'behind',
    isAhead,
    times,
  }
}
