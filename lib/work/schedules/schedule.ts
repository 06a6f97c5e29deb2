/**
 * What the queue stores about a schedule, under its id. Release 1.1.0 ignores fields behind those that it knows. It
 * keeps them in a definition, and drops them from a record.
 */
import type { ScheduleSpec } from '../../common/time/timetable.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import type { Gap, MissedRunPolicy, ScheduleProgress } from './due-times.js'
import type { JobSettings } from '../jobs/job.js'
import { PayloadForm } from '../wire/payload.js'

const version = 1
/** The version of schedules with an id of their own. 1.1.0 leaves them alone, as it would take the id for a name. */
const versionWithId = 2
/** Largest encoded schedule. */
const maxBytes = 96 << 10
/** Largest input, as each job has a copy of it. */
export const maxScheduledInputBytes = 64 << 10

export const missedChoices: readonly MissedRunPolicy[] = ['last', 'all', 'none']
export const overlapChoices = ['allow', 'skip'] as const

/** What a user defined. */
export interface ScheduleDefinition {
  readonly when: ScheduleSpec
  readonly missed: MissedRunPolicy
  readonly job: JobSettings
  readonly priority: number
  readonly form: PayloadForm
  readonly input: Uint8Array
  readonly overlap: (typeof overlapChoices)[number]
  /** How long after its time a job may begin. */
  readonly expiresAfterMs: number | undefined
}

/** A schedule, as the queue stores it. */
export interface ScheduleRecord extends ScheduleProgress {
  /** The name of its jobs, unless that is its id. */
  readonly service: string | undefined
  /** Encoded, so that two of them can be compared. */
  readonly definition: Uint8Array
  readonly isPaused: boolean
  /** Token of the last job, and when it was issued. */
  readonly token: string | undefined
  readonly issuedAt: number
}

export function encodeDefinition(definition: ScheduleDefinition): Uint8Array {
  const { when, missed, job, priority, form, input, overlap, expiresAfterMs } = definition
  const fields: unknown[] = [when, missed, job.attempts, job.backoffMs, priority, form, input, job.timeoutMs]
  // otherwise the bytes equal those of 1.1.0, so that the releases do not replace each other's definitions
  if (overlap !== 'allow' || expiresAfterMs !== undefined) fields.push(overlap, expiresAfterMs)
  return toOwnedBytes(encodeValue(fields, maxBytes))
}

export function encodeSchedule(record: ScheduleRecord): Uint8Array {
  const { service, definition, lastMs, isPaused, token, issuedAt } = record
  const gaps = record.gaps.map(({ afterMs, untilMs, isOpen }) => [afterMs, untilMs, isOpen])
  const fields = [definition, lastMs, isPaused, token, issuedAt, gaps, service]
  return toOwnedBytes(encodeValue([service === undefined ? version : versionWithId, ...fields], maxBytes))
}

/** Undefined if the bytes are malformed or of a later release. */
export function decodeSchedule(stored: Uint8Array): ScheduleRecord | undefined {
  const [storedVersion, definition, lastMs, isPaused, token, issuedAt, gaps, service] = decodeList(stored)
  if (service !== undefined && typeof service !== 'string') return undefined
  if (storedVersion !== (service === undefined ? version : versionWithId)) return undefined
  if (!(definition instanceof Uint8Array) || typeof lastMs !== 'number') return undefined
  if (typeof isPaused !== 'boolean' || typeof issuedAt !== 'number') return undefined
  if (token !== undefined && typeof token !== 'string') return undefined
  const progress = { lastMs, gaps: Array.isArray(gaps) ? gaps.flatMap(decodeGap) : [] }
  return { ...progress, service, definition, isPaused, token, issuedAt }
}

function decodeGap(fields: unknown): Gap[] {
  const [afterMs, untilMs, isOpen] = Array.isArray(fields) ? (fields as unknown[]) : []
  if (typeof afterMs !== 'number' || typeof untilMs !== 'number') return []
  return [{ afterMs, untilMs, isOpen: isOpen === true }]
}

/** Undefined if the bytes are malformed. */
export function decodeDefinition(bytes: Uint8Array): ScheduleDefinition | undefined {
  const [when, missed, attempts, backoffMs, priority, form, input, timeoutMs, overlap, expiresAfterMs] =
    decodeList(bytes)
  const isKnown =
    isWhen(when) &&
    missedChoices.includes(missed as MissedRunPolicy) &&
    input instanceof Uint8Array &&
    [attempts, backoffMs, priority].every((count) => Number.isSafeInteger(count)) &&
    Object.values(PayloadForm).includes(form as PayloadForm)
  if (!isKnown) return undefined
  return {
    when,
    missed: missed as MissedRunPolicy,
    job: {
      attempts: attempts as number,
      backoffMs: backoffMs as number,
      timeoutMs: typeof timeoutMs === 'number' ? timeoutMs : undefined,
    },
    priority: priority as number,
    form: form as PayloadForm,
    input,
    overlap: overlap === 'skip' ? overlap : 'allow',
    expiresAfterMs: typeof expiresAfterMs === 'number' ? expiresAfterMs : undefined,
  }
}

function isWhen(value: unknown): value is ScheduleSpec {
  if (typeof value !== 'object' || value === null) return false
  const { cron, timeZone, everyMs, atMs } = value as Readonly<Record<string, unknown>>
  return (
    typeof everyMs === 'number' ||
    typeof atMs === 'number' ||
    (typeof cron === 'string' && typeof timeZone === 'string')
  )
}

function decodeList(bytes: Uint8Array): readonly unknown[] {
  try {
    const list = decodeValue(bytes)
    return Array.isArray(list) ? list : []
  } catch {
    return []
  }
}
