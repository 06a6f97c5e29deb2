import { alternatives, alternativeNames, type AlternativeName } from './alternatives.js'
import type { SampleStats } from './sample.js'

/** One measured quantity, for this library (`ours`) and the rivals. */
export interface Figure {
  /** The name by which a row of bench/RESULTS.md finds it. */
  id?: string
  name: string
  unit: string
  /** Whether higher values are better. By default, lower ones are. */
  better?: 'more'
  /** Limit for the median of `ours`. Only `growth` and `stalls` have one, because other load hardly moves them. */
  target?: { atMost: number }
  ours?: SampleStats | undefined
  rivals?: Partial<Record<AlternativeName, SampleStats | undefined>>
  /** Rivals that failed, with the reason, such as `not within 30 s`. */
  gaveUp?: Partial<Record<AlternativeName, string | undefined>>
  /** Details of the measurement, printed below the table. */
  note?: string
}

/** Medians that differ by more than this factor are not level. Otherwise one outlier could hide any difference. */
export const maxTieRatio = 1.2

/** Whether ours meets the target; undefined: there is no target or no value. */
export function meetsTarget({ target, ours }: Figure): boolean | undefined {
  if (target === undefined || ours === undefined) return undefined
  return ours.median <= target.atMost
}

/** Comparison of ours with the best rival. `times` is the factor between the better and the worse median. */
export interface Comparison {
  rival: string
  result: 'ahead' | 'level' | 'behind'
  /** Whether the median of ours is the better one, also if both are level. */
  isAhead: boolean
  times: number
}

/**
 * Compares ours with the best rival; undefined: there is nothing to compare. Both are level if the median of one lies
 * within the extremes of the other, and within {@link levelTimesMax} of its median.
 */
export function compareWithAlternatives({ unit, better, ours, rivals: theirs = {} }: Figure): Comparison | undefined {
  if (ours === undefined || unit === 'count') return undefined
  const sign = better === 'more' ? -1 : 1
  const [best] = alternativeNames
    .filter((name) => name !== 'ws') // shown for scale: it does none of our jobs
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
