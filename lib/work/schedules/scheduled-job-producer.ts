import { describeValue } from '../../common/arguments.js'
import { toISOTime } from '../../common/time/timetable.js'
import type { Report } from '../../common/warnings.js'
import type { PeerPort } from '../../peer/port.js'
import { requireCapability } from '../../queue/capabilities.js'
import type { Engine, NewJob } from '../../queue/engine.js'
import { getDueRuns, isProgressAhead, type ClockReading } from './due-times.js'
import type { MissingConsumerCheck } from '../jobs/missing-consumer-check.js'
import { encodeJob, encodeOutcome } from '../jobs/job.js'
import { keyedToken } from '../jobs/token.js'
import type { Schedule, ScheduleStore } from './schedule-store.js'

/**
 * `maxBatchJobs` and `maxBatchBytes` limit the number and total size of the jobs that a schedule enqueues in one
 * operation.
 */
const maxBatchJobs = 100
const maxBatchBytes = 256 << 10
/**
 * How long to cache the set of job names that have running jobs. All schedules share the cache, because the query gets
 * slower with every job name in the queue.
 */
const runningJobNamesTtlMs = 1_000

/**
 * Enqueues a schedule's jobs. The schedule's record contains the time of its last run. A peer advances that time and
 * adds the jobs in one atomic operation, which succeeds for only one peer.
 */
export class ScheduledJobProducer {
  readonly #port: PeerPort
  readonly #engine: Engine
  readonly #store: ScheduleStore
  readonly #missingConsumerCheck: MissingConsumerCheck | undefined
  /** Caches the job names that have running jobs. `atMs` is when they were queried, as Unix time in milliseconds. */
  #runningJobNamesCache: { readonly atMs: number; readonly names: Promise<ReadonlySet<string>> } | undefined

  constructor(port: PeerPort, engine: Engine, store: ScheduleStore, durableCheck?: MissingConsumerCheck) {
    this.#port = port
    this.#engine = engine
    this.#store = store
    this.#missingConsumerCheck = durableCheck
  }

  /**
   * Enqueues the jobs that are due. Resolves to whether any were due, in which case the schedule must be read again.
   */
  async enqueueDue(schedule: Schedule, reading: ClockReading): Promise<boolean> {
    const {
      id,
      name,
      revision,
      decodedDefinition: { missed, overlap, expiresAfterMs = Infinity, input },
      timetable,
    } = schedule
    if (schedule.isPaused) return false
    if (isProgressAhead(schedule, reading.nowMs))
      this.#port.reporter.report(createClockWarning(schedule, reading.nowMs))
    const fitting = Math.max(1, Math.min(maxBatchJobs, Math.floor(maxBatchBytes / (input.length + 1))))
    const limit = overlap === 'skip' ? undefined : fitting
    const due = getDueRuns(timetable, schedule, reading, { missed, sinceMs: reading.nowMs - expiresAfterMs + 1, limit })
    if (due === undefined) return false
    if (expiresAfterMs !== Infinity) await this.#removeExpired(schedule, expiresAfterMs, reading.nowMs)
    const times = (await this.findOverlappingJob(schedule)) === undefined ? due.times : []
    const jobs = times.map((at) => {
      const key = getRunKey(schedule, at)
      return this.createJob(schedule, keyedToken(name, key), key, at)
    })
    const last = { token: jobs.at(-1)?.token ?? schedule.token, issuedAt: times.at(-1) ?? schedule.issuedAt }
    // There is no need to retry after a conflict, because the peer that wrote first has enqueued these jobs.
    await this.#store.write(id, revision, { ...schedule, ...due.progress, ...last }, jobs)
    if (jobs[0] !== undefined) this.#missingConsumerCheck?.handleEnqueue(name, jobs[0].token)
    return true
  }

  /**
   * If the schedule doesn't allow overlap and its last job is still waiting or running, resolves to that job's token.
   */
  async findOverlappingJob({ token, decodedDefinition: { overlap } }: Schedule): Promise<string | undefined> {
    return overlap === 'skip' && token !== undefined && (await isUnfinished(this.#engine, token)) ? token : undefined
  }

  /** Removes the jobs that have expired since the schedule last advanced, so that they do not pile up. */
  #removeExpired(schedule: Schedule, afterMs: number, nowMs: number): Promise<void> {
    const { name, timetable, lastMs, token, issuedAt } = schedule
    const untilMs = Math.min(lastMs, nowMs - afterMs)
    const times = new Map<string, number>()
    for (let at = timetable.next(lastMs - afterMs); at !== undefined && at <= untilMs; at = timetable.next(at)) {
      if (times.set(keyedToken(name, getRunKey(schedule, at)), at).size === maxBatchJobs) break
    }
    // Also check the schedule's most recent job, which has no scheduled time if `runSchedule` enqueued it. If that job
    // stayed in the queue, it would block a schedule that doesn't allow overlap.
    if (token !== undefined && issuedAt <= nowMs - afterMs) times.set(token, issuedAt)
    return this.#cancelUnclaimed(name, [...times.keys()], Math.max(...times.values()) + afterMs)
  }

  /** Cancels expired jobs that no worker has claimed. `expiredAt` is when the last of the jobs expired. */
  async #cancelUnclaimed(name: string, tokens: readonly string[], expiredAt: number): Promise<void> {
    const states = await Promise.all(tokens.map((token) => isUnfinished(this.#engine, token)))
    const left = tokens.filter((_, at) => states[at])
    // Cancel nothing if any job with this name is running, because the running job might be one of `tokens` that
    // started before it expired. If no job was running after `expiredAt`, it is safe to cancel, because an expired job
    // can't start.
    if (left.length === 0 || (await this.#getRunningJobNames(expiredAt)).has(name)) return
    // The job may have had earlier attempts, so the outcome must not claim that it was never executed.
    const outcome = encodeOutcome({
      isDone: false,
      peer: this.#port.name,
      attempt: 1,
      code: 'ERR_TIMEOUT',
      record: undefined,
      message: 'the job expired while waiting',
    })
    const control = requireCapability(this.#engine, 'control', 'a schedule')
    await Promise.all(left.map((token) => control.cancel(token, outcome)))
  }

  #getRunningJobNames(sinceMs: number): Promise<ReadonlySet<string>> {
    const atMs = this.#port.clock.wall()
    const known = this.#runningJobNamesCache
    if (known !== undefined && known.atMs >= sinceMs && Math.abs(atMs - known.atMs) < runningJobNamesTtlMs)
      return known.names
    const names = this.#engine
      .depths()
      .then((depths) => new Set(depths.filter(({ running }) => running !== 0).map(({ service }) => service)))
    this.#runningJobNamesCache = { atMs, names }
    return names
  }

  /** @param atMs the time that the job is scheduled for */
  createJob(
    { name: service, decodedDefinition }: Schedule,
    token: string,
    key: string | undefined,
    atMs: number,
  ): NewJob {
    const { job: settings, priority, format, input: bytes, expiresAfterMs = Infinity } = decodedDefinition
    const { name: from, clock } = this.#port
    const input = { format, bytes, blob: undefined }
    const times = { expiresAt: atMs + expiresAfterMs, enqueuedAt: clock.wall() }
    const job = encodeJob({ from, key, settings, ...times, trace: undefined, input })
    return { token, service, bytes: job, delayMs: 0, priority, isKeyed: true }
  }
}

/** Resolves to whether a job is waiting, running or awaiting a retry. */
async function isUnfinished(engine: Engine, token: string): Promise<boolean> {
  // Read the outcome last, so that a job that ends between the two reads is treated as finished.
  return (
    (await requireCapability(engine, 'control', 'a schedule').has(token)) && (await engine.outcome(token)) === undefined
  )
}

function getRunKey({ id, service }: Schedule, atMs: number): string {
  return `schedule:${service === undefined ? '' : `${id}:`}${toISOTime(atMs)}`
}

function createClockWarning({ id, lastMs }: Schedule, nowMs: number): Report {
  const cause =
    `the schedule ${describeValue(id)} has reached ${toISOTime(lastMs)}, ` +
    `but this peer's clock reads ${toISOTime(nowMs)}: a clock is or was wrong`
  const remedy = 'times that already ran are skipped, unless you unschedule it and define it again'
  return { code: 'ERR_QUEUE', subject: 'schedule ahead', cause, remedy }
}
