/**
 * Stores pause states and rate limits as records, for engines that support records. Each record is a MessagePack array:
 *
 * ```
 * \0pauses          version, job name, job name, …
 * \0limits          version, [job name, jobs per second], …
 * \0rate <service>  version, Unix time of the last rate-limited start
 * ```
 *
 * These names can't collide with the name of a schedule.
 */
import { Packr } from 'msgpackr/pack'
import { TelepathineError } from '../common/errors.js'
import type { EngineRecord, EngineRecords, JobControlChange, JobControls } from './engine.js'

const recordFormatVersion = 1
const maxRecordBytes = 512 << 10
export const pausesRecordName = '\0pauses'
export const limitsRecordName = '\0limits'
/**
 * How often a worker polls for changed pause states and rate limits. Polling is needed because the notification of a
 * change can be lost.
 */
export const controlsPollIntervalMs = 5_000

const packr = new Packr({ useRecords: false })

type Limit = readonly [service: string, perSecond: number]

/**
 * Decodes the pause states and rate limits. It caches the last result, because they are read for every batch of jobs.
 */
export class JobControlReader {
  #lastRecords: { readonly pauses: EngineRecord | undefined; readonly limits: EngineRecord | undefined } | undefined
  #controls: JobControls = { paused: new Set(), limits: new Map() }

  /**
   * Decodes the records for pauses and rate limits.
   *
   * @throws TelepathineError `ERR_QUEUE` if a later release stored a record
   */
  read(pauses: EngineRecord | undefined, limits: EngineRecord | undefined): JobControls {
    if (hasSameContent(pauses, this.#lastRecords?.pauses) && hasSameContent(limits, this.#lastRecords?.limits))
      return this.#controls
    this.#controls = {
      paused: new Set(decodeRecord(pauses) as string[]),
      limits: new Map(decodeRecord(limits) as Limit[]),
    }
    this.#lastRecords = { pauses, limits }
    return this.#controls
  }
}

/**
 * Compares records by content rather than by revision, because revision numbers start over if a server loses its
 * records.
 */
function hasSameContent(one: EngineRecord | undefined, other: EngineRecord | undefined): boolean {
  if (one?.bytes === undefined || other?.bytes === undefined) return one?.bytes === other?.bytes
  return Buffer.compare(one.bytes, other.bytes) === 0
}

/** Stores a job name's pause state or rate limit; see {@link EngineControl.setRule}. */
export async function storeJobControl(
  records: EngineRecords,
  service: string,
  change: JobControlChange,
): Promise<void> {
  if ('isPaused' in change) {
    return updateRecord(records, pausesRecordName, (names) => {
      if (names.includes(service) === change.isPaused) return undefined
      return change.isPaused ? [...names, service] : names.filter((each) => each !== service)
    })
  }
  const { perSecond } = change
  await updateRecord(records, limitsRecordName, (fields) => {
    const limits = new Map(fields as Limit[])
    if ((limits.get(service) ?? Infinity) === perSecond) return undefined
    if (perSecond === Infinity) limits.delete(service)
    else limits.set(service, perSecond)
    return [...limits]
  })
  const rate = perSecond === Infinity ? await records.get(rateRecordName(service)) : undefined
  if (rate !== undefined) await records.replace({ ...rate, bytes: undefined }, [])
}

/**
 * Updates a record's fields by compare-and-set, retrying on conflicts. If `change` returns undefined, the record is
 * left unchanged.
 */
async function updateRecord(
  records: EngineRecords,
  name: string,
  change: (fields: readonly unknown[]) => readonly unknown[] | undefined,
): Promise<void> {
  for (;;) {
    const current = await records.get(name)
    const fields = change(decodeRecord(current))
    if (fields === undefined || (await records.replace(encodeRecord(name, current, fields), [])) !== undefined) return
  }
}

export function rateRecordName(service: string): string {
  return `\0rate ${service}`
}

/**
 * Decodes a job name's rate limit record, and returns when its last job started, as Unix time. Returns 0 if there is no
 * record.
 */
export function getLastJobStartTime(record: EngineRecord | undefined): number {
  return (decodeRecord(record)[0] ?? 0) as number
}

/**
 * Creates the record that replaces `current`, and stores when the last job with this name started under a rate limit.
 */
export function createRateRecord(service: string, current: EngineRecord | undefined, lastStart: number): EngineRecord {
  return encodeRecord(rateRecordName(service), current, [lastStart])
}

function encodeRecord(name: string, current: EngineRecord | undefined, fields: readonly unknown[]): EngineRecord {
  const bytes = new Uint8Array(packr.pack([recordFormatVersion, ...fields]))
  if (bytes.length <= maxRecordBytes) return { name, revision: current?.revision ?? 0, bytes }
  const kind = name.slice(1)
  const message = `the names of all ${kind} must fit in ${maxRecordBytes} bytes, got ${bytes.length}: remove some`
  throw new TelepathineError('ERR_TOO_LARGE', message)
}

function decodeRecord(record: EngineRecord | undefined): readonly unknown[] {
  if (record?.bytes === undefined) return []
  const [storedVersion, ...fields] = packr.unpack(record.bytes) as readonly unknown[]
  if (storedVersion === recordFormatVersion) return fields
  throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored the ${record.name.slice(1)}`)
}
