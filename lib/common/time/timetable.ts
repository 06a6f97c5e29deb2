import { invalidArgument } from '../arguments.js'
import { checkTimestamp } from './times.js'

/** When a schedule runs: a cron expression with five to seven fields, an interval in milliseconds or a single time. */
export type ScheduleTimes = string | number | Date

/** When a schedule runs, in the form in which it is stored. */
export type ScheduleSpec =
  /** `written` is the user's original expression, if it differs from the normalized `cron`. */
  | { readonly cron: string; readonly timeZone: string; readonly written?: string }
  | { readonly everyMs: number }
  | { readonly atMs: number }

/** The times at which a schedule runs, in Unix milliseconds. */
export interface Timetable {
  /** Returns the first run after the given time, or undefined if there are no more. */
  next(afterMs: number): number | undefined
  /** Returns the last run before the given time. */
  previous(beforeMs: number): number | undefined
}

const minIntervalMs = 1_000
const maxIntervalMs = 365 * 86_400_000

/**
 * Validates a schedule and converts it to its stored form.
 *
 * @param timeZone the time zone of a cron expression; it defaults to UTC, because it must not depend on the machine
 * @param wall the current time
 * @throws TelepathineError `ERR_OPTION`
 */
export async function parseSchedule(value: unknown, timeZone: unknown, wall: number): Promise<ScheduleSpec> {
  if (timeZone !== undefined && typeof value !== 'string') {
    throw invalidArgument('timeZone', timeZone, 'undefined without a cron expression')
  }
  if (value instanceof Date) return { atMs: checkTimestamp('schedule date', value.getTime(), wall, 'ERR_OPTION') }
  if (typeof value === 'number') {
    if (Number.isInteger(value) && value >= minIntervalMs && value <= maxIntervalMs) return { everyMs: value }
    throw invalidArgument(
      'schedule interval',
      value,
      `an integer from ${minIntervalMs} to ${maxIntervalMs} milliseconds (for a single time, pass a Date)`,
    )
  }
  if (typeof value !== 'string') throw invalidArgument('schedule', value, 'a cron expression, milliseconds or a Date')
  if (timeZone !== undefined && typeof timeZone !== 'string') throw invalidArgument('timeZone', timeZone, 'a string')
  return parseCron(value, timeZone ?? 'UTC', wall)
}

async function parseCron(written: string, timeZone: string, wall: number): Promise<ScheduleSpec> {
  checkTimeZone(timeZone)
  // Reject a date string, which would be interpreted as a local time in some time zone.
  if (/^\s*\d{4}-/.test(written))
    throw invalidArgument('schedule', written, 'a cron expression; pass a Date for a single time')
  const cron = expandCronSteps(written)
  const when = { cron, timeZone, ...(cron !== written && { written }) }
  let anyTime: number | undefined
  try {
    const timetable = await createTimetable(when)
    anyTime = timetable.next(wall) ?? timetable.next(0)
  } catch (cause) {
    throw invalidArgument('schedule', written, `a cron expression (${(cause as Error).message})`, 'ERR_OPTION', {
      cause,
    })
  }
  if (anyTime === undefined)
    throw invalidArgument('schedule', written, 'a cron expression that matches an existing date')
  return when
}

/** The highest value of each cron field, from the seconds to the year. */
const cronFieldMaxima = [59, 59, 23, 31, 12, 6, 9_999]

/**
 * Expands cron steps such as `0/15` to ranges such as `0-59/15`. The cron parser rejects the short form. Stored
 * definitions contain the result and are compared as bytes, so it must not change.
 */
function expandCronSteps(cron: string): string {
  let at = cron.trim().split(/\s+/).length === 5 ? 1 : 0
  return cron.replaceAll(/\S+/g, (field) => {
    const max = cronFieldMaxima[at++]
    return field.replaceAll(/(?<=^\+?|,)(\w*)\//g, (_, first: string) => (first === '' ? '*/' : `${first}-${max}/`))
  })
}

function checkTimeZone(timeZone: string): void {
  try {
    Intl.DateTimeFormat('en', { timeZone })
  } catch (cause) {
    throw invalidArgument('timeZone', timeZone, 'a name such as Europe/Berlin', 'ERR_OPTION', { cause })
  }
}

/** Caches timetables by time zone and cron expression, because parsing is slow. */
const timetableCache = new Map<string, Timetable>()
const maxCachedTimetables = 1_000

export async function createTimetable(when: ScheduleSpec): Promise<Timetable> {
  if ('atMs' in when) {
    const { atMs } = when
    return {
      next: (afterMs) => (atMs > afterMs ? atMs : undefined),
      previous: (beforeMs) => (atMs < beforeMs ? atMs : undefined),
    }
  }
  if ('everyMs' in when) {
    // Align to the epoch, so that all processes compute the same times regardless of when they started.
    const { everyMs } = when
    return {
      next: (afterMs) => (Math.floor(afterMs / everyMs) + 1) * everyMs,
      previous: (beforeMs) => (Math.ceil(beforeMs / everyMs) - 1) * everyMs,
    }
  }
  const { cron, timeZone } = when
  const key = `${timeZone} ${cron}`
  let timetable = timetableCache.get(key)
  if (timetable === undefined) {
    const { Cron } = await import('croner')
    // As in Vixie cron, treat lists and ranges as fixed times of day, so that daylight saving time changes neither skip
    // nor repeat those runs.
    const times = new Cron(cron, { timezone: timeZone, paused: true, fixedTimeRule: 'no-wildcard' })
    timetable = {
      next: (afterMs) => times.nextRun(new Date(afterMs))?.getTime(),
      previous: (beforeMs) => times.previousRuns(1, new Date(beforeMs))[0]?.getTime(),
    }
    if (timetableCache.size >= maxCachedTimetables) timetableCache.clear()
    timetableCache.set(key, timetable)
  }
  return timetable
}

export function toISOTime(ms: number): string {
  return new Date(ms).toISOString()
}
