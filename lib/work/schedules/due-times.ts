/** Determines which of a schedule's runs are due. Timestamps are Unix time in milliseconds. */
import type { Clock } from '../../common/time/clock.js'
import type { Timetable } from '../../common/time/timetable.js'

/** How to handle runs whose time passed while no process could enqueue them. */
export type MissedRunPolicy = 'last' | 'all' | 'none'

/** A run that came due less than this long before a peer started is treated as late rather than missed. */
const lateToleranceMs = 10_000
/**
 * The longest stall after which a running peer still enqueues its overdue runs. After a longer stall, the peer is
 * treated as if it had just started.
 */
const maxStallMs = 300_000
/** A forward jump of the clock is accepted only after it has persisted for this long. */
const clockJumpConfirmDelayMs = 5_000
/**
 * How far in the future a schedule's last run can be before a clock is considered wrong. The wrong clock could be this
 * peer's or that of the peer that enqueued the run.
 */
const clockSkewToleranceMs = 60_000
const maxGaps = 4

/**
 * How far a schedule has advanced. `lastMs` never decreases, so no run is enqueued twice, even if a clock is wrong.
 *
 * If a clock jumps ahead, the runs that it skips are recorded as a gap. Once the clock is corrected, the schedule
 * resumes with the runs in that gap.
 */
export interface ScheduleProgress {
  /** The time of the last run that was enqueued or skipped. */
  readonly lastMs: number
  /** The most recent periods before `lastMs` that were skipped. */
  readonly gaps: readonly ScheduleGap[]
}

/** A period whose scheduled runs were skipped. Both bounds are exclusive. */
export interface ScheduleGap {
  readonly afterMs: number
  readonly untilMs: number
  /** Whether the schedule is currently enqueuing the runs in this gap, because the clock has moved back into it. */
  readonly isOpen: boolean
}

export interface ClockReading {
  readonly nowMs: number
  /** Runs that were due before this time are treated as missed. */
  readonly missedBeforeMs: number
}

/** The times of the due runs in ascending order, and the schedule's progress once they are enqueued. */
export interface DueRuns {
  readonly times: readonly number[]
  readonly progress: ScheduleProgress
}

/** The rules for which past runs a schedule enqueues. */
export interface DueRules {
  readonly missed: MissedRunPolicy
  /** Runs before this time are skipped, because their jobs would have already expired. */
  readonly sinceMs: number
  /**
   * The maximum number of runs to return. Any others stay due for the next call. If undefined, only the latest run is
   * returned.
   */
  readonly limit: number | undefined
}

/** Returns the runs that are due, or undefined if the schedule's progress doesn't change. */
export function getDueRuns(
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

/** Returns the schedule's progress after skipping all runs up to now, for example after a pause or a new definition. */
export function skipUntilNow(progress: ScheduleProgress | undefined, nowMs: number): ScheduleProgress {
  progress ??= { lastMs: 0, gaps: [] }
  const gap = findGap(progress, nowMs)
  if (gap !== undefined) return openGap(progress, gap, nowMs)
  return nowMs > progress.lastMs ? { lastMs: nowMs, gaps: closeAndAddGap(progress, nowMs) } : progress
}

/** Returns the time of the next run that will be enqueued. */
export function getNextRunTime(timetable: Timetable, progress: ScheduleProgress, nowMs: number): number | undefined {
  const next = timetable.next(nowMs)
  if (next === undefined || next > progress.lastMs || findGap(progress, next) !== undefined) return next
  return timetable.next(progress.lastMs)
}

/** Whether the schedule was advanced by a clock that was far ahead of `nowMs`. */
export function isProgressAhead({ lastMs }: ScheduleProgress, nowMs: number): boolean {
  return lastMs - nowMs > clockSkewToleranceMs
}

function findGap(progress: ScheduleProgress, nowMs: number): ScheduleGap | undefined {
  const gap = progress.gaps.find(({ afterMs, untilMs }) => afterMs <= nowMs && nowMs < untilMs)
  // Use the gap of skipped runs only if the schedule has already resumed within it, or if this clock is far behind the
  // last run. Otherwise, a clock that is only slightly behind would enqueue the runs that a recent pause skipped.
  return gap?.isOpen === true || isProgressAhead(progress, nowMs) ? gap : undefined
}

/**
 * Returns the time after which runs are due. When the schedule first resumes within a gap of skipped runs, it doesn't
 * catch up on the earlier runs in that gap, because a pause may have skipped them deliberately.
 */
function getCatchUpStart({ lastMs }: ScheduleProgress, gap: ScheduleGap | undefined, nowMs: number): number {
  if (gap === undefined) return lastMs
  return gap.isOpen ? gap.afterMs : Math.max(gap.afterMs, nowMs - lateToleranceMs)
}

function openGap({ lastMs, gaps }: ScheduleProgress, gap: ScheduleGap, afterMs: number): ScheduleProgress {
  return { lastMs, gaps: gaps.map((each) => (each === gap ? { ...gap, afterMs, isOpen: true } : each)) }
}

/**
 * Returns the schedule's gaps (periods of skipped runs), with `isOpen` set to false on each. Adds a new gap from
 * `lastMs` to `untilMs` if that period is longer than `clockSkewToleranceMs`. Only the latest `maxGaps` gaps are kept.
 */
function closeAndAddGap({ lastMs, gaps }: ScheduleProgress, untilMs: number): ScheduleGap[] {
  const added = untilMs - lastMs > clockSkewToleranceMs ? [{ afterMs: lastMs, untilMs }] : []
  return [...gaps, ...added].slice(-maxGaps).map((gap) => ({ ...gap, isOpen: false }))
}

/**
 * The scheduler's clock. It tracks how long the scheduler has been running, and ignores short-lived forward jumps of
 * the system clock.
 */
export class ScheduleClock {
  readonly #clock: Clock
  /** Unix time minus monotonic time. */
  #offsetMs = 0
  /** `#runningSince`, `#lastReadAt` and `#clockJumpedAt` are on the monotonic clock. */
  #runningSince = 0
  #lastReadAt = -Infinity
  #clockJumpedAt: number | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Records that the scheduler hasn't been running, so that the next clock reading is treated as a fresh start. */
  interrupt(): void {
    this.#lastReadAt = -Infinity
  }

  /**
   * Reads the current time. With `isTrusted`, which is used for calls from user code, a clock jump is accepted
   * immediately.
   */
  read({ isTrusted = false } = {}): ClockReading {
    const [now, wall] = [this.#clock.now(), this.#clock.wall()]
    const hasStalled = now - this.#lastReadAt > maxStallMs
    const hasJumped = wall - now - this.#offsetMs > lateToleranceMs
    this.#lastReadAt = now
    this.#clockJumpedAt = hasJumped ? (this.#clockJumpedAt ?? now) : undefined
    const isHeld =
      hasJumped && !hasStalled && !isTrusted && now - (this.#clockJumpedAt as number) < clockJumpConfirmDelayMs
    if (!isHeld) {
      if (hasJumped || hasStalled) this.#runningSince = now
      this.#offsetMs = wall - now
      this.#clockJumpedAt = undefined
    }
    const nowMs = Math.floor(isHeld ? now + this.#offsetMs : wall)
    return {
      nowMs,
      missedBeforeMs: nowMs - Math.ceil(Math.min(now - this.#runningSince, maxStallMs)) - lateToleranceMs,
    }
  }
}
