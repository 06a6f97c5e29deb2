/**
 * What the queue stores about a job and its outcome: an encoded list that begins with a version. Other programs can
 * write to the store, so every field is checked when it is read.
 *
 * The record has the most attempts. The engine counts them, by the rule in `lib/queue/attempts.ts`.
 */
import { type ErrorCode, errorCodes, TelepathineError } from '../../common/errors.js'
import { decodeViews, encodeFields, encodeValue, toOwnedBytes } from '../../common/codec/values.js'
import { CallError, RemoteError } from '../errors.js'
import { decodePayload, PayloadForm } from '../wire/payload.js'
import { encodeErrorRecord, type ErrorRecord, readErrorRecord } from '../wire/error-record.js'

const version = 1
/** The version of jobs that a worker of release 1.0.0 must leave to others, as it would begin them too early. */
const versionWithPredecessors = 2
/** Position of a job's first predecessor among its fields. */
const firstPredecessorIndex = 12
/** Largest record of a job. */
const maxRecordBytes = 1 << 20
/** Largest input or result within its record. A larger one is stored as a blob. */
export const maxInlineBytes = 256 << 10

const forms: ReadonlySet<unknown> = new Set(Object.values(PayloadForm))

/** An input or a result. */
export interface StoredValue {
  readonly form: PayloadForm
  /** Empty when the value is a blob. */
  readonly bytes: Uint8Array
  /** The id of the blob. */
  readonly blob: string | undefined
}

/** How a worker runs a job. `enqueue` and schedules pass this object on unchanged. */
export interface JobSettings {
  /** Most attempts. */
  readonly attempts: number
  readonly backoffMs: number
  /** Longest time of an attempt. 1.0.0 does not know it, and ignores it. */
  readonly timeoutMs?: number | undefined
}

/** A job as its sender stored it. */
export interface JobRecord {
  /** Name of the peer that enqueued it. */
  readonly from: string
  readonly key: string | undefined
  readonly settings: JobSettings
  /** These times are Unix time in milliseconds. */
  readonly expiresAt: number
  readonly enqueuedAt: number
  /** The encoded trace context. */
  readonly trace: Uint8Array | undefined
  readonly input: StoredValue
  /** Tokens of jobs that must be done before. Such a job has {@link laterVersion}. */
  readonly after?: readonly string[] | undefined
}

export type JobOutcome = JobResult | JobFailure

export interface JobResult {
  readonly isDone: true
  /** Name of the worker. */
  readonly peer: string
  readonly attempt: number
  readonly result: StoredValue
}

export interface JobFailure {
  readonly isDone: false
  readonly peer: string
  readonly attempt: number
  readonly code: ErrorCode
  readonly message: string
  /** What the handler threw; with `ERR_DENIED`, the cause of that; with `ERR_VALUE`, what its schema found. */
  readonly record: ErrorRecord | undefined
}

export function encodeJob(job: JobRecord): Uint8Array {
  const {
    from,
    key,
    settings: { attempts, backoffMs, timeoutMs },
    expiresAt,
    enqueuedAt,
    trace,
    input: { form, bytes, blob },
    after,
  } = job
  const jobVersion = after === undefined ? version : versionWithPredecessors
  const fields = [jobVersion, from, key, attempts, backoffMs, expiresAt, enqueuedAt, trace, form, bytes, blob]
  if (after !== undefined) fields.push(timeoutMs, ...after)
  else if (timeoutMs !== undefined) fields.push(timeoutMs)
  return toOwnedBytes(encodeFields(fields, maxRecordBytes))
}

/** Undefined when the bytes are malformed or of a later release. */
export function decodeJob(stored: Uint8Array): JobRecord | undefined {
  const fields = decodeRecordFields(stored, versionWithPredecessors)
  const [, from, key, attempts, backoffMs, expiresAt, enqueuedAt, trace, form, bytes, blob, timeout] = fields
  const input = readStoredValue(form, bytes, blob)
  if (input === undefined || typeof from !== 'string' || !isOptionalString(key)) return undefined
  if (!isCount(attempts) || !isCount(backoffMs) || typeof expiresAt !== 'number' || typeof enqueuedAt !== 'number') {
    return undefined
  }
  if (trace !== undefined && !(trace instanceof Uint8Array)) return undefined
  const settings = { attempts, backoffMs, timeoutMs: isCount(timeout) ? timeout : undefined }
  const job = { from, key, settings, expiresAt, enqueuedAt, trace, input }
  return fields.length > firstPredecessorIndex
    ? { ...job, after: fields.slice(firstPredecessorIndex).map(String) }
    : job
}

export function encodeOutcome(outcome: JobOutcome): Uint8Array {
  const { isDone, peer, attempt } = outcome
  if (isDone) {
    const { form, bytes, blob } = outcome.result
    return toOwnedBytes(encodeFields([version, true, peer, attempt, form, bytes, blob], maxRecordBytes))
  }
  const { code, message, record } = outcome
  const encode = (some: ErrorRecord | undefined): Uint8Array =>
    toOwnedBytes(encodeValue([version, false, peer, attempt, code, message, some], maxInlineBytes))
  return record === undefined ? encode(undefined) : encodeErrorRecord(record, encode)
}

/** Undefined when the bytes are malformed or of a later release. */
export function decodeOutcome(stored: Uint8Array): JobOutcome | undefined {
  const [, isDone, peer, attempt, ...rest] = decodeRecordFields(stored)
  if (typeof peer !== 'string' || !isCount(attempt)) return undefined
  if (isDone === true) {
    const result = readStoredValue(rest[0], rest[1], rest[2])
    return result && { isDone, peer, attempt, result }
  }
  const [code, message, record] = rest
  if (isDone !== false || !isCode(code) || typeof message !== 'string') return undefined
  return { isDone, peer, attempt, code, message, record: record === undefined ? undefined : readErrorRecord(record) }
}

/** Decodes an input or a result. `blob` holds its bytes if they are stored as one. */
export function decodeStoredValue({ form, bytes }: StoredValue, blob: Uint8Array | undefined): unknown {
  // programs may read all of the value's `buffer`, so it must not be that of the record
  const source = blob ?? (form === PayloadForm.encoded ? bytes : Buffer.from(bytes))
  return decodePayload(source, form, 0, source.length)
}

/** The error that users get for a failed job. */
export function jobError({ code, message, peer, record, attempt }: JobFailure): TelepathineError {
  // a discarded job was a dead letter, so it was begun; a denied job was begun only if it had an earlier attempt
  const hasStarted = code === 'ERR_HANDLER' || code === 'ERR_PEER_LOST' || code === 'ERR_ABORTED'
  return new CallError(code, message, {
    peer,
    maybeExecuted: hasStarted || attempt > (code === 'ERR_DENIED' ? 1 : 0),
    ...(record !== undefined && { cause: new RemoteError(record, peer) }),
  })
}

/** @param latest the latest version that the caller understands */
function decodeRecordFields(stored: Uint8Array, latest = version): readonly unknown[] {
  try {
    const fields = decodeViews(stored)
    if (Array.isArray(fields) && (fields[0] === version || fields[0] === latest)) return fields
  } catch {
    // malformed
  }
  return []
}

function readStoredValue(form: unknown, bytes: unknown, blob: unknown): StoredValue | undefined {
  if (!forms.has(form) || !(bytes instanceof Uint8Array) || !isOptionalString(blob)) return undefined
  return { form: form as PayloadForm, bytes, blob }
}

function isOptionalString(value: unknown): value is string | undefined {
  return value === undefined || typeof value === 'string'
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0
}

function isCode(value: unknown): value is ErrorCode {
  return (errorCodes as readonly unknown[]).includes(value)
}
