import { describeValue } from '../../common/arguments.js'
import { createDebug } from '../../common/debug.js'
import type { ClockedSlices } from '../../common/time/clocked-slices.js'
import { type Timetable, createTimetable } from '../../common/time/timetable.js'
import { TelepathineError } from '../../common/errors.js'
import { requireCapability } from '../../queue/capabilities.js'
import type { Engine, EngineRecord, EngineRecords, NewJob } from '../../queue/engine.js'
import { identityRecordName } from '../queues/queue-identity.js'
import {
  decodeDefinition,
  decodeSchedule,
  encodeSchedule,
  type ScheduleDefinition,
  type ScheduleRecord,
} from './schedule.js'

const log = createDebug('telepathine:work')

/** A decoded schedule, as it was read from the queue. */
export interface Schedule extends ScheduleRecord {
  readonly id: string
  /** The name of the jobs that the schedule enqueues. */
  readonly name: string
  readonly revision: number
  readonly bytes: Uint8Array
  readonly decodedDefinition: ScheduleDefinition
  readonly timetable: Timetable
}

/** The result of {@link ScheduleStore.update}. */
export interface RefreshResult {
  /** The IDs that were requested, or undefined if all records were read. */
  readonly ids: readonly string[] | undefined
  /** The records that were found, plus the queue's identity record, which was read last. */
  readonly records: readonly EngineRecord[]
}

/** Reads and writes a queue's schedules. It caches them, so that each change is decoded only once. */
export class ScheduleStore {
  readonly #engine: Engine
  readonly #slices: ClockedSlices
  readonly #cachedSchedules = new Map<string, Schedule>()
  /**
   * The IDs of the schedules that this peer has changed since the last {@link update} started. The next update rereads
   * them, because the engine's responses can arrive out of order.
   */
  #locallyChangedIds = new Set<string>()
  /** The cursor to pass to `EngineRecords.changes`. */
  #changeCursor: string | undefined

  constructor(engine: Engine, slices: ClockedSlices) {
    this.#engine = engine
    this.#slices = slices
  }

  /**
   * The cached schedules, by ID, as they were last read or written. The same object is returned for a schedule until
   * that schedule changes.
   */
  get known(): ReadonlyMap<string, Schedule> {
    return this.#cachedSchedules
  }

  /** Reads all schedules from the queue. */
  async all(): Promise<Schedule[]> {
    const schedules = await this.#slices.map(await this.#records.all(), (record) => this.#decode(record))
    return schedules.filter((schedule) => schedule !== undefined)
  }

  /** Brings {@link ScheduleStore.known} up to date. Calls must not overlap. */
  async update(): Promise<RefreshResult> {
    const [mark, changedLocally] = [this.#changeCursor, this.#locallyChangedIds]
    // Reset the cursor, so that the next update reads all records if this one fails.
    this.resetChangeCursor()
    this.#locallyChangedIds = new Set()
    const changes = await this.#records.changes?.(mark)
    const ids = changes?.names && [...new Set([...changes.names, ...changedLocally])]
    const records = ids === undefined ? await this.#records.all() : await this.#readRecords(ids)
    const missing = new Set(ids ?? this.#cachedSchedules.keys())
    await this.#slices.map(records, async (record) => {
      const schedule = await this.#decode(record)
      missing.delete(record.name)
      if (!this.#locallyChangedIds.has(record.name)) setOrDelete(this.#cachedSchedules, record.name, schedule)
    })
    for (const id of missing) if (!this.#locallyChangedIds.has(id)) this.#cachedSchedules.delete(id)
    this.#changeCursor = changes?.mark
    return { ids, records }
  }

  /** Makes the next update read all records. */
  resetChangeCursor(): void {
    this.#changeCursor = undefined
  }

  async #readRecords(ids: readonly string[]): Promise<EngineRecord[]> {
    const others = ids.filter((id) => id !== identityRecordName)
    const records = await this.#slices.map(others, (id) => this.#records.get(id))
    return [...records, await this.#records.get(identityRecordName)].filter((record) => record !== undefined)
  }

  /** @throws Rejects with a `TelepathineError`: `ERR_QUEUE` if a newer release stored the schedule. */
  async read(id: string): Promise<Schedule | undefined> {
    const record = await this.#records.get(id)
    const schedule = record && (await this.#decode(record))
    this.#updateCache(id, schedule)
    if (record === undefined || schedule !== undefined) return schedule
    throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored the schedule ${describeValue(id)}`)
  }

  /** Atomically stores a schedule and adds its jobs. Resolves to false if the schedule has changed since `revision`. */
  async write(id: string, revision: number, record: ScheduleRecord, jobs: readonly NewJob[] = []): Promise<boolean> {
    const bytes = encodeSchedule(record)
    const next = await this.#records.replace({ name: id, revision, bytes }, jobs)
    if (next !== undefined) this.#updateCache(id, await parseSchedule({ name: id, revision: next, bytes }))
    return next !== undefined
  }

  /** Removes a schedule, even one that a newer release stored. Resolves to false if it doesn't exist. */
  async remove(id: string): Promise<boolean> {
    for (;;) {
      const record = await this.#records.get(id)
      // Names that start with NUL are the queue's internal records, which must not be removed.
      if (record === undefined || (id.startsWith('\0') && (await parseSchedule(record)) === undefined)) return false
      if ((await this.#records.replace({ ...record, bytes: undefined }, [])) === undefined) continue
      this.#updateCache(id, undefined)
      return true
    }
  }

  get #records(): EngineRecords {
    return requireCapability(this.#engine, 'records', 'a schedule')
  }

  async #decode(record: EngineRecord): Promise<Schedule | undefined> {
    const { name, revision, bytes } = record
    const known = this.#cachedSchedules.get(name)
    // Compare the bytes too, because revisions start over if the server loses its data.
    const isSame = known?.revision === revision && bytes !== undefined && Buffer.compare(known.bytes, bytes) === 0
    return isSame ? known : parseSchedule(record)
  }

  #updateCache(id: string, schedule: Schedule | undefined): void {
    if (this.#cachedSchedules.get(id) === schedule) return
    setOrDelete(this.#cachedSchedules, id, schedule)
    this.#locallyChangedIds.add(id)
  }
}

function setOrDelete(schedules: Map<string, Schedule>, id: string, schedule: Schedule | undefined): void {
  if (schedule === undefined) schedules.delete(id)
  else schedules.set(id, schedule)
}

/** Resolves to undefined if the record isn't a schedule, or is a schedule that this process can't read. */
async function parseSchedule({ name: id, revision, bytes }: EngineRecord): Promise<Schedule | undefined> {
  const record = bytes && decodeSchedule(bytes)
  const decodedDefinition = record && decodeDefinition(record.definition)
  if (bytes === undefined || record === undefined || decodedDefinition === undefined) return undefined
  try {
    const timetable = await createTimetable(decodedDefinition.when)
    return { ...record, id, name: record.service ?? id, revision, bytes, decodedDefinition, timetable }
  } catch (error) {
    log('schedule %s: %O', id, error)
    return undefined
  }
}
