import { formatWithUnit } from './labels.js'

/** A share (0 .. 1) over time: points `[ms, share]`, sorted by time. */
export type Curve = readonly (readonly [number, number])[]

/** `logarithmic` suits latencies, which span several powers of ten. */
export type Scale = 'linear' | 'logarithmic'

/** The time axis of a chart. A place on it is a number from 0, its left end, to 1. */
export interface Axis {
  positionOf(ms: number): number
  msAt(position: number): number
  readonly labels: readonly (readonly [position: number, text: string])[]
}

/** With more steps of 1, 2 and 5, only powers of ten get a label. */
const maxLabels = 7

/** The axis for a curve that ends after time 0. A linear one has `parts` equal parts. */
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
    // counted from the right end, so that rounding cannot cut off the last point
    msAt: (position) => toMs * (fromMs / toMs) ** (1 - position),
    labels: times.map((ms) => [
      positionOf(ms),
      ms < 1_000 ? formatWithUnit(ms, 'ms') : formatWithUnit(ms / 1_000, 's'),
    ]),
  }
}

/** Powers of ten times each of `digits`, from the last below `firstMs` to the first that reaches `endMs`. */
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
