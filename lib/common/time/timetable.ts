import { invalidArgument } from '../arguments.js'
import { checkTimestamp } from './times.js'

/** When a schedule runs: a cron expression with five to seven fields, an interval in milliseconds or a single time. */
export type ScheduleTimes = string | number | Date

/** When a schedule is due, as it is stored. */
export type ScheduleSpec =
  /** `written` is the user's expression, if `cron` spells it differently. */
  | { readonly cron: string; readonly timeZone: string; readonly written?: string }
  | { readonly everyMs: number }
  | { readonly atMs: number }

/** The times of a schedule, in unix milliseconds. */
export interface Timetable {
  /** The first time after this one; undefined after the last. */
  next(afterMs: number): number | undefined
  /** The last time before this one. */
  previous(beforeMs: number): number | undefined
}

const minIntervalMs = 1_000
const maxIntervalMs = 365 * 86_400_000

/**
 * Checks when a schedule is due.
 *
 * @param timeZone of a cron expression; default UTC, as it must not depend on the machine
 * @param wall the present time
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
      `an integer from ${minIntervalMs} to ${maxIntervalMs} milliseconds`,
    )
  }
  if (typeof value !== 'string') throw invalidArgument('schedule', value, 'a cron expression, milliseconds or a Date')
  if (timeZone !== undefined && typeof timeZone !== 'string') throw invalidArgument('timeZone', timeZone, 'a string')
  return parseCron(value, timeZone ?? 'UTC', wall)
}

async function parseCron(written: string, timeZone: string, wall: number): Promise<ScheduleSpec> {
  checkTimeZone(timeZone)
  // a date in a string would be a time of day in some zone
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

/** The highest value of each field, from the seconds to the year. */
const fieldMaxima = [59, 59, 23, 31, 12, 6, 9_999]

/** Spells steps such as `0/15` as ranges, `0-59/15`. Peers of 1.1.0 would issue no schedule beside the short form. */
function expandCronSteps(cron: string): string {
  let at = cron.trim().split(/\s+/).length === 5 ? 1 : 0
  return cron.replaceAll(/\S+/g, (field) => {
    const max = fieldMaxima[at++]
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

/** Cron expressions by themselves and their time zones, as their parsing takes time. */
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
    // the same times in all processes, whenever they began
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
    // as in Vixie cron, lists and ranges are times of day: summer time neither skips nor repeats them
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
