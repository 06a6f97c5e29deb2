import { describe } from '../../common/arguments.js'
import { createDebug } from '../../common/debug.js'
import { type Timetable, timetableOf } from '../../common/time/timetable.js'
import { TelepathineError } from '../../common/errors.js'
import { need } from '../../queue/capabilities.js'
import type { Engine, EngineRecord, EngineRecords, NewJob } from '../../queue/engine.js'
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

/** Reads and writes the schedules of a queue. It remembers them, so that each change is decoded once. */
export class ScheduleStore {
  readonly #engine: Engine
  #known = new Map<string, Schedule>()
  /** For each {@link ScheduleStore.readAll} under way, the ids that were read or written since it began. */
  readonly #newer = new Set<Set<string>>()

  constructor(engine: Engine) {
    this.#engine = engine
  }

  /** The schedules as they were last read or written. An object stays the same until its schedule changes. */
  get known(): ReadonlyMap<string, Schedule> {
    return this.#known
  }

  /** Updates {@link ScheduleStore.known}. Resolves to all records of the queue. */
  async readAll(): Promise<readonly EngineRecord[]> {
    const newer = new Set<string>()
    this.#newer.add(newer)
    try {
      const records = await this.#records.all()
      const found = new Map<string, Schedule>()
      for (const record of records) {
        const schedule = this.#unchanged(record) ?? (await scheduleOf(record))
        if (schedule !== undefined) found.set(record.name, schedule)
      }
      for (const id of newer) setOrDelete(found, id, this.#known.get(id))
      this.#known = found
      return records
    } finally {
      this.#newer.delete(newer)
    }
  }

  /** @throws TelepathineError `ERR_QUEUE` by rejection if a later release stored it */
  async read(id: string): Promise<Schedule | undefined> {
    const record = await this.#records.get(id)
    const schedule = record && (this.#unchanged(record) ?? (await scheduleOf(record)))
    this.#remember(id, schedule)
    if (record === undefined || schedule !== undefined) return schedule
    throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored the schedule ${describe(id)}`)
  }

  /** Stores a schedule and adds its jobs. Resolves to false if it has changed since that revision. */
  async write(id: string, revision: number, record: ScheduleRecord, jobs: readonly NewJob[] = []): Promise<boolean> {
    const bytes = encodeSchedule(record)
    const next = await this.#records.replace({ name: id, revision, bytes }, jobs)
    if (next !== undefined) this.#remember(id, await scheduleOf({ name: id, revision: next, bytes }))
    return next !== undefined
  }

  /** Also removes a schedule of a later release. Resolves to false if there is none. */
  async remove(id: string): Promise<boolean> {
    for (;;) {
      const record = await this.#records.get(id)
      // the queue's own records begin with NUL
      if (record === undefined || (id.startsWith('\0') && (await scheduleOf(record)) === undefined)) return false
      if ((await this.#records.replace({ ...record, bytes: undefined }, [])) === undefined) continue
      this.#remember(id, undefined)
      return true
    }
  }

  get #records(): EngineRecords {
    return need(this.#engine, 'records', 'a schedule')
  }

  #unchanged({ name, revision, bytes }: EngineRecord): Schedule | undefined {
    const known = this.#known.get(name)
    // revisions begin again when a server has lost its data
    return known?.revision === revision && bytes && Buffer.compare(known.bytes, bytes) === 0 ? known : undefined
  }

  #remember(id: string, schedule: Schedule | undefined): void {
    setOrDelete(this.#known, id, schedule)
    for (const newer of this.#newer) newer.add(id)
  }
}

function setOrDelete(schedules: Map<string, Schedule>, id: string, schedule: Schedule | undefined): void {
  if (schedule === undefined) schedules.delete(id)
  else schedules.set(id, schedule)
}

/** Undefined for a record of another kind, and for a schedule that this process cannot read. */
async function scheduleOf({ name: id, revision, bytes }: EngineRecord): Promise<Schedule | undefined> {
  const record = bytes && decodeSchedule(bytes)
  const parts = record && decodeDefinition(record.definition)
  if (bytes === undefined || record === undefined || parts === undefined) return undefined
  try {
    const timetable = await timetableOf(parts.when)
    return { ...record, id, name: record.service ?? id, revision, bytes, parts, timetable }
  } catch (error) {
    log('schedule %s: %O', id, error)
    return undefined
  }
}
