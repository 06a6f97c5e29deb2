/** Decides which times of a schedule get jobs. All times are unix milliseconds. */
import type { Clock } from '../../common/time/clock.js'
import type { Timetable } from '../../common/time/timetable.js'

/** What happens to times that passed while no process could issue them. */
export type MissedRunPolicy = 'last' | 'all' | 'none'

/** A time that passed less than this before a peer began to run was not missed: it is only late. */
const lateToleranceMs = 10_000
/** A running peer issues its times up to this late. After a longer stall it counts as just started. */
const maxStallMs = 300_000
/** A jump of the clock counts once it has lasted this long. */
const jumpConfirmMs = 5_000
/** A schedule that is further ahead than this was advanced by another clock, and one of the two is wrong. */
const aheadToleranceMs = 60_000
const maxGaps = 4

/**
 * How far a schedule has come. `lastMs` never falls, so no time gets a second job, whichever clock is wrong. A clock
 * that was ahead leaves a gap behind it, and the schedule continues there when the clock is put right.
 */
export interface ScheduleProgress {
  /** The last time that has had its job, or gets none. */
  readonly lastMs: number
  /** The latest stretches before `lastMs` that were passed over. */
  readonly gaps: readonly Gap[]
}

/** A stretch of time in which no time has had a job. Both ends are outside. */
export interface Gap {
  readonly afterMs: number
  readonly untilMs: number
  /** Whether the schedule continues here. */
  readonly isOpen: boolean
}

export interface ClockReading {
  readonly nowMs: number
  /** Earlier times were missed. */
  readonly missedBeforeMs: number
}

/** The times that are due, the earliest first, and the progress behind them. */
export interface DueRuns {
  readonly times: readonly number[]
  readonly progress: ScheduleProgress
}

/** What a schedule does with times that have passed. */
export interface DueRules {
  readonly missed: MissedRunPolicy
  /** Earlier times get no job, as it would have expired. */
  readonly sinceMs: number
  /** Most times; the rest is due afterwards. Undefined for only the latest one. */
  readonly limit: number | undefined
}

/** Undefined if the progress stays as it is. */
export function dueTimes(
  timetable: Timetable,
  progress: ScheduleProgress,
  reading: ClockReading,
  rules: DueRules,
): DueRuns | undefined {
  const { nowMs, missedBeforeMs } = reading
  const { missed, sinceMs, limit } = rules
  const gap = findGap(progress, nowMs)
  const afterMs = getCatchUpStart(progress, gap, nowMs)
  const firstMs = Math.max(afterMs + 1, sinceMs, missed === 'all' ? -Infinity : missedBeforeMs)
  const times: number[] = []
  if (limit !== undefined) {
    for (let at = timetable.next(firstMs - 1); at !== undefined && at <= nowMs && times.length < limit;) {
      times.push(at)
      at = timetable.next(at)
    }
  }
  if (times.length === 0 && (limit === undefined || missed === 'last')) {
    const latest = timetable.previous(nowMs + 1) ?? -Infinity
    if (latest >= (missed === 'last' ? Math.max(afterMs + 1, sinceMs) : firstMs)) times.push(latest)
  }
  const [first] = times
  const last = times.at(-1)
  if (gap !== undefined) {
    return last === undefined && gap.isOpen ? undefined : { times, progress: openGap(progress, gap, last ?? afterMs) }
  }
  if (first === undefined || last === undefined) return undefined
  const hasSkippedRuns = timetable.next(afterMs) !== first
  return { times, progress: { lastMs: last, gaps: closeAndAddGap(progress, hasSkippedRuns ? first : afterMs) } }
}

/** The progress of a schedule whose times up to now get no jobs, as after a pause or a new definition. */
export function skipUntilNow(progress: ScheduleProgress | undefined, nowMs: number): ScheduleProgress {
  progress ??= { lastMs: 0, gaps: [] }
  const gap = findGap(progress, nowMs)
  if (gap !== undefined) return openGap(progress, gap, nowMs)
  return nowMs > progress.lastMs ? { lastMs: nowMs, gaps: closeAndAddGap(progress, nowMs) } : progress
}

/** The first time after now that will get a job. */
export function nextTime(timetable: Timetable, progress: ScheduleProgress, nowMs: number): number | undefined {
  const next = timetable.next(nowMs)
  if (next === undefined || next > progress.lastMs || findGap(progress, next) !== undefined) return next
  return timetable.next(progress.lastMs)
}

/** Whether a clock has advanced a schedule that was far ahead of this time. */
export function isAhead({ lastMs }: ScheduleProgress, nowMs: number): boolean {
  return lastMs - nowMs > aheadToleranceMs
}

function findGap(progress: ScheduleProgress, nowMs: number): Gap | undefined {
  const gap = progress.gaps.find(({ afterMs, untilMs }) => afterMs <= nowMs && nowMs < untilMs)
  // a clock that is only a little behind must not issue the times of a pause that has just ended
  return gap?.isOpen === true || isAhead(progress, nowMs) ? gap : undefined
}

/** The time after which jobs are due. A gap is not caught up when it opens: it may be a pause. */
function getCatchUpStart({ lastMs }: ScheduleProgress, gap: Gap | undefined, nowMs: number): number {
  if (gap === undefined) return lastMs
  return gap.isOpen ? gap.afterMs : Math.max(gap.afterMs, nowMs - lateToleranceMs)
}

function openGap({ lastMs, gaps }: ScheduleProgress, gap: Gap, afterMs: number): ScheduleProgress {
  return { lastMs, gaps: gaps.map((each) => (each === gap ? { ...gap, afterMs, isOpen: true } : each)) }
}

/** Closes the gaps, and adds the one from the last time until the given one. */
function closeAndAddGap({ lastMs, gaps }: ScheduleProgress, untilMs: number): Gap[] {
  const added = untilMs - lastMs > aheadToleranceMs ? [{ afterMs: lastMs, untilMs }] : []
  return [...gaps, ...added].slice(-maxGaps).map((gap) => ({ ...gap, isOpen: false }))
}

/** The time of a scheduler. It knows since when the scheduler has run, and ignores short jumps ahead. */
export class ScheduleClock {
  readonly #clock: Clock
  /** Unix time minus monotonic time. */
  #offsetMs = 0
  /** These times are monotonic. */
  #runningSince = 0
  #readAt = -Infinity
  #jumpedAt: number | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** The scheduler does not run until the next reading. */
  interrupt(): void {
    this.#readAt = -Infinity
  }

  /** `isTrusted`: whether a jump counts at once, as for a call of the program. */
  read({ isTrusted = false } = {}): ClockReading {
    const [now, wall] = [this.#clock.now(), this.#clock.wall()]
    const hasStalled = now - this.#readAt > maxStallMs
    const hasJumped = wall - now - this.#offsetMs > lateToleranceMs
    this.#readAt = now
    this.#jumpedAt = hasJumped ? (this.#jumpedAt ?? now) : undefined
    const isHeld = hasJumped && !hasStalled && !isTrusted && now - (this.#jumpedAt as number) < jumpConfirmMs
    if (!isHeld) {
      if (hasJumped || hasStalled) this.#runningSince = now
      this.#offsetMs = wall - now
      this.#jumpedAt = undefined
    }
    const nowMs = Math.floor(isHeld ? now + this.#offsetMs : wall)
    return {
      nowMs,
      missedBeforeMs: nowMs - Math.ceil(Math.min(now - this.#runningSince, maxStallMs)) - lateToleranceMs,
    }
  }
}
