/**
 * The storage format for schedules, which the queue stores by ID. A peer ignores any trailing fields that it doesn't
 * know. When it rewrites a schedule, it preserves such fields in the encoded definition, but drops them from the
 * enclosing record.
 */
import type { ScheduleSpec } from '../../common/time/timetable.js'
import { decodeValue, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import type { ScheduleGap, MissedRunPolicy, ScheduleProgress } from './due-times.js'
import type { JobSettings } from '../jobs/job.js'
import { PayloadFormat } from '../wire/payload.js'

const formatVersion = 1
/** The format version for schedules with an explicit ID. Their record also contains the job name. */
const versionWithId = 2
/** Maximum size of an encoded schedule, in bytes. */
const maxScheduleBytes = 96 << 10
/** Maximum size of a schedule's input, in bytes. It is limited because every job gets a copy. */
export const maxScheduledInputBytes = 64 << 10

export const missedChoices: readonly MissedRunPolicy[] = ['last', 'all', 'none']
export const overlapChoices = ['allow', 'skip'] as const

/** The parts of a schedule that the user specifies. */
export interface ScheduleDefinition {
  readonly when: ScheduleSpec
  readonly missed: MissedRunPolicy
  readonly job: JobSettings
  readonly priority: number
  readonly format: PayloadFormat
  readonly input: Uint8Array
  readonly overlap: (typeof overlapChoices)[number]
  /** How long after its scheduled time a job can still start. */
  readonly expiresAfterMs: number | undefined
}

/** A schedule, as the queue stores it. */
export interface ScheduleRecord extends ScheduleProgress {
  /** The job name, or undefined if it is the same as the schedule's ID. */
  readonly service: string | undefined
  /** The definition, kept in encoded form so that two definitions can be compared. */
  readonly definition: Uint8Array
  readonly isPaused: boolean
  /** `token` identifies the most recent job, and `issuedAt` is the time of that run. */
  readonly token: string | undefined
  readonly issuedAt: number
}

export function encodeDefinition(definition: ScheduleDefinition): Uint8Array {
  const { when, missed, job, priority, format, input, overlap, expiresAfterMs } = definition
  const fields: unknown[] = [when, missed, job.attempts, job.backoffMs, priority, format, input, job.timeoutMs]
  // Omit these fields if they have their default values, as stored definitions do. Definitions are compared as bytes,
  // so peers that encoded one differently would keep replacing each other's.
  if (overlap !== 'allow' || expiresAfterMs !== undefined) fields.push(overlap, expiresAfterMs)
  return toOwnedBytes(encodeValue(fields, maxScheduleBytes))
}

export function encodeSchedule(record: ScheduleRecord): Uint8Array {
  const { service, definition, lastMs, isPaused, token, issuedAt } = record
  const gaps = record.gaps.map(({ afterMs, untilMs, isOpen }) => [afterMs, untilMs, isOpen])
  const fields = [definition, lastMs, isPaused, token, issuedAt, gaps, service]
  return toOwnedBytes(encodeValue([service === undefined ? formatVersion : versionWithId, ...fields], maxScheduleBytes))
}

/** Decodes a schedule record. Returns undefined if the bytes are malformed or were written by a newer release. */
export function decodeSchedule(stored: Uint8Array): ScheduleRecord | undefined {
  const [storedVersion, definition, lastMs, isPaused, token, issuedAt, gaps, service] = decodeList(stored)
  if (service !== undefined && typeof service !== 'string') return undefined
  if (storedVersion !== (service === undefined ? formatVersion : versionWithId)) return undefined
  if (!(definition instanceof Uint8Array) || typeof lastMs !== 'number') return undefined
  if (typeof isPaused !== 'boolean' || typeof issuedAt !== 'number') return undefined
  if (token !== undefined && typeof token !== 'string') return undefined
  const progress = { lastMs, gaps: Array.isArray(gaps) ? gaps.flatMap(decodeGap) : [] }
  return { ...progress, service, definition, isPaused, token, issuedAt }
}

function decodeGap(fields: unknown): ScheduleGap[] {
  const [afterMs, untilMs, isOpen] = Array.isArray(fields) ? (fields as unknown[]) : []
  if (typeof afterMs !== 'number' || typeof untilMs !== 'number') return []
  return [{ afterMs, untilMs, isOpen: isOpen === true }]
}

/** Decodes a schedule definition. Returns undefined if the bytes are malformed. */
export function decodeDefinition(bytes: Uint8Array): ScheduleDefinition | undefined {
  const [when, missed, attempts, backoffMs, priority, format, input, timeoutMs, overlap, expiresAfterMs] =
    decodeList(bytes)
  const isKnown =
    isScheduleSpec(when) &&
    missedChoices.includes(missed as MissedRunPolicy) &&
    input instanceof Uint8Array &&
    [attempts, backoffMs, priority].every((count) => Number.isSafeInteger(count)) &&
    Object.values(PayloadFormat).includes(format as PayloadFormat)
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
    format: format as PayloadFormat,
    input,
    overlap: overlap === 'skip' ? overlap : 'allow',
    expiresAfterMs: typeof expiresAfterMs === 'number' ? expiresAfterMs : undefined,
  }
}

function isScheduleSpec(value: unknown): value is ScheduleSpec {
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
