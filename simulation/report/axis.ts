import { formatWithUnit } from './labels.js'

/** A fraction (0 to 1) over time, as `[ms, fraction]` points in chronological order. */
export type Curve = readonly (readonly [number, number])[]

/** `logarithmic` is best for latencies, which span several orders of magnitude. */
export type Scale = 'linear' | 'logarithmic'

/** A chart's time axis. Positions on it range from 0 at the left to 1 at the right. */
export interface Axis {
  positionOf(ms: number): number
  msAt(position: number): number
  readonly labels: readonly (readonly [position: number, text: string])[]
}

/** If labels at 1, 2 and 5 times each power of ten would exceed this count, only powers of ten are labeled. */
const maxLabels = 7

/** Creates the axis for a curve, which must end after time 0. A linear axis is divided into `parts` equal parts. */
export function createAxis(curve: Curve, scale: Scale, parts: number): Axis {
  const endMs = curve.at(-1)?.[0] ?? 0
  return scale === 'linear'
    ? linearAxis(endMs, parts)
    : logarithmicAxis(curve.find(([ms]) => ms > 0)?.[0] ?? endMs, endMs)
}

function linearAxis(endMs: number, parts: number): Axis {
  const positions = Array.from({ length: parts + 1 }, (_, part) => part / parts)
  return {
    positionOf: (ms) => ms / endMs,
    msAt: (position) => position * endMs,
    labels: positions.map((position) => [position, position === 0 ? '0' : formatWithUnit(position * endMs, 'ms')]),
  }
}

function logarithmicAxis(firstMs: number, endMs: number): Axis {
  const fine = tickTimes(firstMs, endMs, [1, 2, 5])
  const times = fine.length <= maxLabels ? fine : tickTimes(firstMs, endMs, [1])
  const [fromMs, toMs] = [times[0] as number, times.at(-1) as number]
  const positionOf = (ms: number): number => Math.max(0, Math.log(ms / fromMs) / Math.log(toMs / fromMs))
  return {
    positionOf,
    // Compute from the right end of the axis, so that rounding can't cut off the last point.
    msAt: (position) => toMs * (fromMs / toMs) ** (1 - position),
    labels: times.map((ms) => [
      positionOf(ms),
      ms < 1_000 ? formatWithUnit(ms, 'ms') : formatWithUnit(ms / 1_000, 's'),
    ]),
  }
}

/**
 * Returns the tick times for a logarithmic axis: each of `digits` times each power of ten. They run from the last tick
 * below `firstMs` to the first tick at or above `endMs`.
 */
function tickTimes(firstMs: number, endMs: number, digits: readonly number[]): number[] {
  const times: number[] = []
  for (let power = Math.floor(Math.log10(firstMs)) - 1; power <= Math.log10(endMs) + 1; power++) {
    times.push(...digits.map((digit) => Number(`${digit}e${power}`)))
  }
  return times.slice(
    times.findLastIndex((ms) => ms < firstMs),
    times.findIndex((ms) => ms >= endMs) + 1,
  )
}
