import { describeValue, invalidArgument } from '../arguments.js'
import { type ErrorCode, TelepathineError } from '../errors.js'
import { warnOnce } from '../warnings.js'

/** Since 1973, unix time in milliseconds has been above this. A smaller number is a duration or unix seconds. */
const minTimestampMs = 1e11
/** A longer duration means "for ever", like Infinity and Number.MAX_SAFE_INTEGER. */
const maxTimestampMs = 1e13

/**
 * Checks a time in unix milliseconds, which may have passed. Infinity is valid.
 *
 * @param wall the present time; a user's own clock may count from elsewhere
 * @throws TelepathineError with `code`
 */
export function checkTimestamp(name: string, value: unknown, wall: number, code: ErrorCode): number {
  if (isTimestamp(value, wall)) return value
  throw new TelepathineError(code, invalidTimestampMessage(name, value))
}

/** As {@link checkMoment}, for an argument where a release took any number. A small one has passed, with a warning. */
export function checkTimestampLeniently(name: string, value: unknown, wall: number, code: ErrorCode): number {
  if (typeof value !== 'number' || Number.isNaN(value)) return checkTimestamp(name, value, wall, code)
  if (!isTimestamp(value, wall))
    warnOnce(`${code} ${name}`, `${invalidTimestampMessage(name, value)}. This time is in the past`, code)
  return value
}

/** A point in time: a `Date`, Unix time in milliseconds or an ISO 8601 string. */
export type PointInTime = Date | number | string

/**
 * Reads a Date, unix milliseconds, or ISO 8601. A time of day needs its zone.
 *
 * @throws TelepathineError `ERR_OPTION`, also for Infinity and for a number in another unit
 */
export function parseTimestamp(name: string, value: unknown, wall: number): number {
  const ms = value instanceof Date ? value.getTime() : typeof value === 'string' ? parseISO(value) : value
  if (isTimestamp(ms, wall) && Math.abs(ms) < maxTimestampMs) return ms
  throw invalidArgument(
    name,
    value,
    'a time such as 2026-03-01 or 2026-03-01T08:00Z, unix time in milliseconds, or a Date',
  )
}

/** `Date.parse` alone takes nearly any text with a number, and moves 30 February into March. */
function parseISO(text: string): number {
  const [, day = ''] = /^(\d{4}-\d\d-\d\d)(T\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d))?$/.exec(text) ?? []
  return new Date(day).getUTCDate() === Number(day.slice(-2)) ? Date.parse(text) : NaN
}

/**
 * Checks a duration in milliseconds.
 *
 * @throws TelepathineError with `code`
 */
export function checkDuration(name: string, value: unknown, code: ErrorCode): number {
  if (typeof value === 'number' && value >= 0 && !looksLikeTimestamp(value)) return value
  const hint = looksLikeTimestamp(value) ? ', which is a point in time' : ''
  throw new TelepathineError(
    code,
    `${name} must be a non-negative duration in milliseconds, got ${describeValue(value)}${hint}`,
  )
}

/** As {@link checkDuration}, for an argument where a release took any length. Years cause a warning. */
export function checkDurationLeniently(name: string, value: unknown): number {
  if (!looksLikeTimestamp(value)) return checkDuration(name, value, 'ERR_OPTION')
  warnOnce(`long ${name}`, `${name} is a duration in milliseconds, got ${value}, which looks like a timestamp`)
  return value
}

/**
 * Converts a value that compares like a duration, such as `'20'` from the environment, with a warning. Other values
 * stay as they are. For arguments where a release did not check the type.
 */
export function coerceDuration(name: string, value: unknown): unknown {
  if (typeof value === 'number' || typeof value === 'symbol') return value
  const ms = Number(value)
  if (!(ms >= 0)) return value
  warnOnce(`type of ${name}`, `${name} must be a number, got ${describeValue(value)}; it is treated as ${ms}`)
  return ms
}

function isTimestamp(value: unknown, wall: number): value is number {
  return typeof value === 'number' && (value >= minTimestampMs || (wall < minTimestampMs && !Number.isNaN(value)))
}

function looksLikeTimestamp(duration: unknown): duration is number {
  return typeof duration === 'number' && duration >= minTimestampMs && duration < maxTimestampMs
}

function invalidTimestampMessage(name: string, value: unknown): string {
  const example = 'for a minute from now, pass Date.now() + 60_000'
  return `${name} must be unix time in milliseconds, got ${describeValue(value)}; ${example}`
}
