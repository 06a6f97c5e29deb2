/**
 * Records the days on which a cluster has run. Saved tombstones age only while their peer is running, so this record,
 * rather than a file's age, determines whether the file can restore deleted keys.
 */
import { dayMs, longTombstoneTtlMs } from '../../../gossip/tables/tombstone-ttl.js'

/** A tombstone expires only after the cluster has run on this many more days. */
const tombstoneDays = longTombstoneTtlMs / dayMs
/** The earlier half shows whether a file was outdated when it was merged, for as long as a partition may last. */
const maxDays = 2 * tombstoneDays
/** Keeps all arithmetic on times exact. */
const maxTimeMs = 2 ** 50

export interface Uptime {
  /**
   * The cluster's time, in milliseconds. It advances with the monotonic clock, and jumps forward to the Unix time when
   * a peer starts. It never goes back, so days stay in order and keep being counted, however wrong a system clock is.
   */
  readonly time: number
  /** The latest days on which the cluster has run, in ascending order. Day 0 starts at `time` 0. */
  readonly days: readonly number[]
}

/**
 * Whether the cluster has run for long enough to have forgotten deletions that a file saved at `time` is missing. Days
 * after `mergedAt` don't count, because the file's data was in a running peer by then.
 */
export function isOutdated(time: number, { days }: Uptime, mergedAt = Infinity): boolean {
  return days.filter((day) => day > toDay(time) && day <= toDay(mergedAt)).length >= tombstoneDays
}

/** Returns the record after the cluster has run for another `ms`. */
export function extendUptime(uptime: Uptime, ms: number): Uptime {
  const time = uptime.time + ms
  return mergeUptimes(uptime, { time, days: listDays(toDay(uptime.time), toDay(time)) })
}

/** Combines two records. The order doesn't matter, and a day that both contain counts once. */
export function mergeUptimes(a: Uptime, b: Uptime): Uptime {
  const days = [...new Set([...a.days, ...b.days])].sort((x, y) => x - y)
  return { time: Math.max(a.time, b.time), days: days.slice(-maxDays) }
}

/** Encodes a record as its time, followed by the first and last day of each range of consecutive days. */
export function encodeUptime({ time, days }: Uptime): number[] {
  const numbers = [Math.floor(time)]
  for (const [i, day] of days.entries()) {
    if (days[i - 1] !== day - 1) numbers.push(day)
    if (days[i + 1] !== day + 1) numbers.push(day)
  }
  return numbers
}

/** Decodes the result of {@link encodeUptime}, or returns undefined if it is invalid. */
export function decodeUptime(numbers: unknown): Uptime | undefined {
  if (!Array.isArray(numbers) || numbers.length % 2 !== 1 || numbers.length > 1 + 2 * maxDays) return undefined
  if (!numbers.every((each) => Number.isInteger(each) && each >= 0 && each <= maxTimeMs)) return undefined
  const [time, ...bounds] = numbers as [number, ...number[]]
  if (bounds.some((day) => day > toDay(time))) return undefined
  const days = bounds.flatMap((first, i) => (i % 2 === 0 ? listDays(first, bounds[i + 1] as number) : []))
  return mergeUptimes({ time, days }, { time, days: [] })
}

function toDay(time: number): number {
  return Math.floor(time / dayMs)
}

/** Lists the days from `first` to `last`, but only the latest `maxDays`. */
function listDays(first: number, last: number): number[] {
  const length = Math.min(maxDays, last - first + 1)
  return Array.from({ length }, (_, i) => last - length + 1 + i)
}
