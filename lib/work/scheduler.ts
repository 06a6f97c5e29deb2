import { createDebug } from '../common/debug.js'
import { type Timetable, dueTimes, timetableOf, timeText, whenOf } from '../common/timetable.js'
import { TelepathineError } from '../gossip/errors.js'
import type { PeerPort } from '../peer/port.js'
import { need } from '../queue/capabilities.js'
import type { Engine, EngineRecord, NewJob } from '../queue/engine.js'
import { decodeOutcome, encodeJob, jobError, keyedToken, newToken } from './job.js'
import type { scheduleSettings } from './options.js'
import { encodePayload, formOf } from './payload.js'
import {
  decodeDefinition, decodeSchedule, encodeDefinition, encodeSchedule, type ScheduleDefinition, scheduledInputBytesMax,
  type ScheduleRecord,
} from './schedule.js'
import type { ScheduleInfo } from './types.js'

const log = createDebug('telepathine:work')

/** Longest time until this peer notices a schedule that another one has defined. */
const lookMs = 5_000
/** Peers look at different moments, so that mostly one of them issues a job. */
const spreadMs = 50
/** Most jobs that are issued at a time, and most of their bytes. */
const jobsMax = 100
const jobsBytesMax = 256 << 10

interface Schedule extends ScheduleRecord {
  readonly name: string
  readonly revision: number
  readonly parts: ScheduleDefinition
  readonly timetable: Timetable
}

export interface SchedulerParts {
  readonly port: PeerPort
  readonly engine: Engine
  /** Called with all records, at least every five seconds. */
  readonly observe?: (records: readonly EngineRecord[]) => void
}

/**
 * Issues the jobs of schedules. Every peer with the queue does this. A schedule is a record that contains the last time
 * for which jobs were issued. A peer raises that time and adds the jobs in one step, which succeeds for one peer only.
 */
export class Scheduler {
  readonly #parts: SchedulerParts
  #cancelTimer: (() => void) | undefined
  #isRunning = false

  constructor(parts: SchedulerParts) {
    this.#parts = parts
  }

  start(): void {
    if (this.#isRunning || this.#parts.engine.records === undefined) return
    this.#isRunning = true
    void this.#run()
  }

  stop(): void {
    this.#isRunning = false
    this.#cancelTimer?.()
  }

  // ---- definitions

  /** Stores a schedule, unless there is an equal one. */
  async define(name: string, times: unknown, value: unknown, settings: Settings): Promise<void> {
    const { timeZone, missed, attempts, backoffMs, priority, timeoutMs } = settings
    const form = formOf(value)
    const input = new Uint8Array(encodePayload(value, form, scheduledInputBytesMax))
    const when = await whenOf(times, timeZone)
    const definition = encodeDefinition({ when, missed, attempts, backoffMs, priority, form, input, timeoutMs })
    await this.#change(name, (known) => {
      if (known !== undefined && Buffer.compare(known.definition, definition) === 0) return undefined
      const { isPaused = false, token, issuedAt = 0 } = known ?? {}
      return { definition, isPaused, token, issuedAt, lastMs: this.#after(known) }
    })
  }

  /** Resolves to false if there is no such schedule. */
  async remove(name: string): Promise<boolean> {
    for (;;) {
      const known = (await this.#records()).find((each) => each.name === name)
      if (known === undefined) return false
      if ((await this.#replace({ ...known, bytes: undefined }, [])) !== undefined) return true
    }
  }

  /** Resolves to false if there is no such schedule. */
  pause(name: string, isPaused: boolean): Promise<boolean> {
    return this.#change(name, (known) => {
      if (known === undefined || known.isPaused === isPaused) return undefined
      // what passed during the pause was not missed
      return { ...known, isPaused, lastMs: isPaused ? known.lastMs : this.#after(known) }
    })
  }

  /** Issues a job now. Resolves to its token; to undefined if there is no such schedule. */
  async trigger(name: string): Promise<string | undefined> {
    const { port: { clock } } = this.#parts
    const issuedAt = clock.wall()
    const token = newToken(issuedAt, this.#parts.engine.random)
    const isKnown = await this.#change(name, (known) => known && { ...known, token, issuedAt }, ({ parts }) => [
      this.#job(name, parts, token, undefined),
    ])
    return isKnown ? token : undefined
  }

  async list(): Promise<ScheduleInfo[]> {
    const { port: { clock }, engine } = this.#parts
    const schedules = await this.#schedules()
    const infos = await Promise.all(schedules.map(async (schedule): Promise<ScheduleInfo> => {
      const { name, parts: { when, missed }, timetable, lastMs, isPaused, token, issuedAt } = schedule
      const stored = token === undefined ? undefined : await engine.outcome(token)
      const outcome = stored && decodeOutcome(stored)
      return {
        name,
        when: 'cron' in when ? when.cron : 'everyMs' in when ? when.everyMs : timeText(when.atMs),
        timeZone: 'cron' in when ? when.timeZone : undefined,
        missed,
        isPaused,
        nextAt: isPaused ? undefined : timetable.next(Math.max(lastMs, clock.wall())),
        lastAt: token === undefined ? undefined : issuedAt,
        lastToken: token,
        lastOutcome: outcome && (outcome.isDone ? 'done' : 'failed'),
        lastError: outcome?.isDone === false ? jobError(outcome) : undefined,
      }
    }))
    return infos.toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }

  /**
   * Changes a schedule until no other peer does so at the same time.
   *
   * @param change returns undefined to leave it as it is
   * @returns whether there was one
   */
  async #change(
    name: string, change: (known: Schedule | undefined) => ScheduleRecord | undefined,
    jobsOf: (known: Schedule) => readonly NewJob[] = () => [],
  ): Promise<boolean> {
    for (;;) {
      const record = (await this.#records()).find((each) => each.name === name)
      const known = record && await scheduleOf(record)
      if (record !== undefined && known === undefined) {
        throw new TelepathineError('ERR_QUEUE', `a later release of telepathine stored the schedule ${name}`)
      }
      // a new definition must not lose a job that is due under the old one
      if (known !== undefined && (await this.#issue(known))) continue
      const changed = change(known)
      if (changed === undefined) return known !== undefined
      const next = { name, revision: record?.revision ?? 0, bytes: encodeSchedule(changed) }
      if ((await this.#replace(next, known === undefined ? [] : jobsOf(known))) === undefined) continue
      if (this.#isRunning) this.#wakeIn(0)
      return known !== undefined
    }
  }

  /** The time from which on a changed schedule issues jobs. */
  #after(known: ScheduleRecord | undefined): number {
    return Math.max(this.#parts.port.clock.wall(), known?.lastMs ?? 0)
  }

  // ---- jobs

  async #run(): Promise<void> {
    const { clock, random } = this.#parts.port
    let waitMs = lookMs
    try {
      const schedules = await this.#schedules()
      for (const schedule of schedules) {
        if (!this.#isRunning) return
        const isIssued = await this.#issue(schedule)
        // there may be more
        const next = isIssued ? 0 : schedule.timetable.next(Math.max(schedule.lastMs, clock.wall()))
        if (next !== undefined && !schedule.isPaused) waitMs = Math.min(waitMs, Math.max(0, next - clock.wall()))
      }
    } catch (error) {
      log('schedules: %O', error)
    }
    this.#wakeIn(waitMs + random.unit() * spreadMs)
  }

  #wakeIn(ms: number): void {
    if (!this.#isRunning) return
    this.#cancelTimer?.()
    this.#cancelTimer = this.#parts.port.clock.after(ms, () => void this.#run())
  }

  /** Issues the jobs that are due. Returns whether there were any. */
  async #issue(schedule: Schedule): Promise<boolean> {
    const { name, revision, parts, timetable, lastMs, isPaused } = schedule
    if (isPaused) return false
    const now = this.#parts.port.clock.wall()
    const limit = Math.max(1, Math.min(jobsMax, Math.floor(jobsBytesMax / (parts.input.length + 1))))
    const due = dueTimes(timetable, lastMs, now, parts.missed, limit)
    const last = due.at(-1)
    if (last === undefined) return false
    const jobs = due.map((at) => {
      const key = `schedule:${timeText(at)}`
      return this.#job(name, parts, keyedToken(name, key), key)
    })
    const issued = { ...schedule, lastMs: last, token: jobs.at(-1)?.token, issuedAt: last }
    const bytes = encodeSchedule(issued)
    // if another peer was faster, it has issued them
    await this.#replace({ name, revision, bytes }, jobs)
    return true
  }

  #job(
    service: string, { attempts, backoffMs, priority, form, input: bytes, timeoutMs }: ScheduleDefinition,
    token: string, key: string | undefined,
  ): NewJob {
    const { name: from, clock } = this.#parts.port
    const input = { form, bytes, blob: undefined }
    const times = { expiresAt: Infinity, enqueuedAt: clock.wall() }
    const job = encodeJob({ from, key, attempts, backoffMs, ...times, trace: undefined, input, timeoutMs })
    return { token, service, bytes: job, delayMs: 0, priority, isKeyed: true }
  }

  // ---- the engine

  async #schedules(): Promise<Schedule[]> {
    const schedules = await Promise.all((await this.#records()).map(scheduleOf))
    return schedules.filter((schedule) => schedule !== undefined)
  }

  async #records(): Promise<EngineRecord[]> {
    const records = await need(this.#parts.engine, 'records', 'a schedule').all()
    this.#parts.observe?.(records)
    return records
  }

  async #replace(record: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined> {
    return need(this.#parts.engine, 'records', 'a schedule').replace(record, jobs)
  }
}

type Settings = ReturnType<typeof scheduleSettings>

/** Undefined if a later release stored it. */
async function scheduleOf({ name, revision, bytes }: EngineRecord): Promise<Schedule | undefined> {
  const record = bytes && decodeSchedule(bytes)
  const parts = record && decodeDefinition(record.definition)
  return parts && { ...record, name, revision, parts, timetable: await timetableOf(parts.when) }
}
