import { describeValue } from '../../common/arguments.js'
import { createDebug } from '../../common/debug.js'
import type { ClockedSlices } from '../../common/time/clocked-slices.js'
import { type Timetable, createTimetable } from '../../common/time/timetable.js'
import { TelepathineError } from '../../common/errors.js'
import { requireCapability } from '../../queue/capabilities.js'
import type { Engine, EngineRecord, EngineRecords, NewJob } from '../../queue/engine.js'
import { identityName } from '../queues/queue-identity.js'
import {
  decodeDefinition,
  decodeSchedule,
  encodeSchedule,
  type ScheduleDefinition,
  type ScheduleRecord,
} from './schedule.js'

const log = createDebug('telepathine:work')

/** A schedule as it was read. */
export interface Schedule extends ScheduleRecord {
  readonly id: string
  /** The name of its jobs. */
  readonly name: string
  readonly revision: number
  readonly bytes: Uint8Array
  readonly parts: ScheduleDefinition
  readonly timetable: Timetable
}

/** What {@link ScheduleStore.update} has read. */
export interface RefreshResult {
  /** The ids that were looked for; undefined for all. */
  readonly ids: readonly string[] | undefined
  /** Those that exist, and the queue's identity, which was read last. */
  readonly records: readonly EngineRecord[]
}

/** Reads and writes the schedules of a queue. It remembers them, so that each change is decoded once. */
export class ScheduleStore {
  readonly #engine: Engine
  readonly #slices: ClockedSlices
  readonly #known = new Map<string, Schedule>()
  /** Ids changed here since the last update began. The next one reads them again: answers overtake each other. */
  #changedLocally = new Set<string>()
  /** See `EngineRecords.changes`. */
  #changeCursor: string | undefined

  constructor(engine: Engine, slices: ClockedSlices) {
    this.#engine = engine
    this.#slices = slices
  }

  /** The schedules as they were last read or written. An object stays the same until its schedule changes. */
  get known(): ReadonlyMap<string, Schedule> {
    return this.#known
  }

  /** All schedules of the queue. */
  async all(): Promise<Schedule[]> {
    const schedules = await this.#slices.map(await this.#records.all(), (record) => this.#decode(record))
    return schedules.filter((schedule) => schedule !== undefined)
  }

  /** Brings {@link ScheduleStore.known} up to date. Calls must not overlap. */
  async update(): Promise<RefreshResult> {
    const [mark, changedLocally] = [this.#changeCursor, this.#changedLocally]
    // after a failure, the next update reads all
    this.resetChangeCursor()
    this.#changedLocally = new Set()
    const changes = await this.#records.changes?.(mark)
    const ids = changes?.names && [...new Set([...changes.names, ...changedLocally])]
    const records = ids === undefined ? await this.#records.all() : await this.#readRecords(ids)
    const missing = new Set(ids ?? this.#known.keys())
    await this.#slices.map(records, async (record) => {
      const schedule = await this.#decode(record)
      missing.delete(record.name)
      if (!this.#changedLocally.has(record.name)) setOrDelete(this.#known, record.name, schedule)
    })
    for (const id of missing) if (!this.#changedLocally.has(id)) this.#known.delete(id)
    this.#changeCursor = changes?.mark
    return { ids, records }
  }

  /** Has the next update read all records. */
  resetChangeCursor(): void {
    this.#changeCursor = undefined
  }

  async #readRecords(ids: readonly string[]): Promise<EngineRecord[]> {
    const others = ids.filter((id) => id !== identityName)
    const records = await this.#slices.map(others, (id) => this.#records.get(id))
    return [...records, await this.#records.get(identityName)].filter((record) => record !== undefined)
  }

  /** @throws TelepathineError `ERR_QUEUE` by rejection if a later release stored it */
  async read(id: string): Promise<Schedule | undefined> {
    const record = await this.#records.get(id)
    const schedule = record && (await this.#decode(record))
    this.#updateCache(id, schedule)
    if (record === undefined || schedule !== undefined) return schedule
    throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored the schedule ${describeValue(id)}`)
  }

  /** Stores a schedule and adds its jobs. Resolves to false if it has changed since that revision. */
  async write(id: string, revision: number, record: ScheduleRecord, jobs: readonly NewJob[] = []): Promise<boolean> {
    const bytes = encodeSchedule(record)
    const next = await this.#records.replace({ name: id, revision, bytes }, jobs)
    if (next !== undefined) this.#updateCache(id, await parseSchedule({ name: id, revision: next, bytes }))
    return next !== undefined
  }

  /** Also removes a schedule of a later release. Resolves to false if there is none. */
  async remove(id: string): Promise<boolean> {
    for (;;) {
      const record = await this.#records.get(id)
      // the queue's own records begin with NUL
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
    const known = this.#known.get(name)
    // revisions begin again when a server has lost its data
    const isSame = known?.revision === revision && bytes !== undefined && Buffer.compare(known.bytes, bytes) === 0
    return isSame ? known : parseSchedule(record)
  }

  #updateCache(id: string, schedule: Schedule | undefined): void {
    if (this.#known.get(id) === schedule) return
    setOrDelete(this.#known, id, schedule)
    this.#changedLocally.add(id)
  }
}

function setOrDelete(schedules: Map<string, Schedule>, id: string, schedule: Schedule | undefined): void {
  if (schedule === undefined) schedules.delete(id)
  else schedules.set(id, schedule)
}

/** Undefined for a record of another kind, and for a schedule that this process cannot read. */
async function parseSchedule({ name: id, revision, bytes }: EngineRecord): Promise<Schedule | undefined> {
  const record = bytes && decodeSchedule(bytes)
  const parts = record && decodeDefinition(record.definition)
  if (bytes === undefined || record === undefined || parts === undefined) return undefined
  try {
    const timetable = await createTimetable(parts.when)
    return { ...record, id, name: record.service ?? id, revision, bytes, parts, timetable }
  } catch (error) {
    log('schedule %s: %O', id, error)
    return undefined
  }
}
