/** Lists of durable jobs: from the engine, and from the workers that run them. */
import { refuse } from '../../common/arguments.js'
import { encodeValue } from '../../common/codec/values.js'
import type { Engine, ListedJob } from '../../queue/engine.js'
import { decodeJob, decodeOutcome, decodeStoredValue, jobError, type JobRecord } from './job.js'
import type { JobCall } from './job-call.js'
import { deadSettings, jobsSettings, nameBytes } from '../options.js'
import type { DeadJob, DeadOptions, JobInfo, JobsOptions, JobsPage } from '../types.js'
import { CallError } from '../errors.js'
import type { Holders, RunningQuestion } from './holders.js'
import type { JobStore } from './job-store.js'
import { TelepathineError } from '../../common/errors.js'

/** Largest input or progress in a list, encoded. */
const valueBytesMax = 16 << 10

/** A page of the jobs of a service in one state. */
export async function listJobs(
  engine: Engine,
  service: string,
  options: JobsOptions,
  holders: Holders,
): Promise<JobsPage> {
  nameBytes('name', service, 'ERR_KEY')
  const { state, limit, from, details } = jobsSettings(options)
  if (state !== 'running') {
    if (engine.lists === undefined)
      throw refuse('state', state, 'running, unless the queue is in a folder (file:) or on PostgreSQL')
    const { jobs, next } = await engine.lists.page(service, state, limit, from)
    return { jobs: jobs.map((job) => infoOf(job, details)), next }
  }
  const after = from ?? ''
  const [held, answers] = await Promise.all([
    engine.lists?.held(service),
    holders.askAll({ want: 'running', service, after, limit: limit + 1, details }),
  ])
  const reported = new Map(answers.flatMap(({ running = [] }) => running).map((job) => [job.token, job]))
  // the engine also knows the jobs of workers that do not answer; those that do may use another queue
  const known = held?.map((job) => reported.get(job.token) ?? infoOf(job, details)) ?? reported.values()
  const jobs = firstBehind(after, limit + 1, known)
  return { jobs: jobs.slice(0, limit), next: jobs.length > limit ? jobs[limit - 1]?.token : undefined }
}

/** The answer of the peer `worker`, which runs these calls. */
export function listRunning(calls: readonly JobCall[], worker: string, question: RunningQuestion): JobInfo[] {
  const { service, after, limit, details = false } = question
  const own = calls.filter(({ delivery }) => delivery.service === service)
  return firstBehind(
    after,
    limit,
    own.map((call) => ({ token: call.delivery.token, call })),
  ).map(({ call }) => {
    const { token, bytes, attempt } = call.delivery
    const info = infoOf({ token, bytes, dueAt: undefined, attempts: attempt }, details)
    return { ...info, progress: shortOf(call.lastChunk), ...(details && { worker }) }
  })
}

/** The dead letters of a service. */
export async function listDead(store: JobStore, name: string, options: DeadOptions): Promise<DeadJob[]> {
  nameBytes('name', name, 'ERR_KEY')
  const { limit, large } = deadSettings(options)
  const letters = await store.engine.dead(name, limit)
  return Promise.all(
    letters.map(async ({ token, bytes, outcome }) => {
      const job = decodeJob(bytes)
      const failure = decodeOutcome(outcome)
      const isLarge = job?.input.blob !== undefined
      return {
        token,
        name,
        input: large || !isLarge ? await readInput(store, job) : undefined,
        isLarge,
        key: job?.key,
        from: job?.from ?? '',
        enqueuedAt: job?.enqueuedAt ?? 0,
        attempts: failure?.attempt ?? 0,
        error: failure?.isDone === false ? jobError(failure) : new CallError('ERR_VALUE', 'the outcome cannot be read'),
      }
    }),
  )
}

/** Undefined when the input cannot be read. */
async function readInput(store: JobStore, job: JobRecord | undefined): Promise<unknown> {
  try {
    return job && (await store.value(job.input))
  } catch (error) {
    if (error instanceof TelepathineError && error.code === 'ERR_VALUE') return undefined
    throw error
  }
}

function infoOf({ token, bytes, dueAt, attempts, outcome }: ListedJob, details: boolean): JobInfo {
  const job = decodeJob(bytes)
  const info = { token, key: job?.key, from: job?.from ?? '', enqueuedAt: job?.enqueuedAt ?? 0, dueAt }
  if (!details) return info
  const failure = outcome && decodeOutcome(outcome)
  return {
    ...info,
    ...(job && { ...inputOf(job), attemptsMax: job.attempts }),
    ...(attempts !== undefined && { attempts }),
    ...(failure?.isDone === false && { attempts: failure.attempt, worker: failure.peer, error: jobError(failure) }),
  }
}

function inputOf({ input }: JobRecord): Pick<JobInfo, 'input' | 'isLarge'> {
  if (input.blob !== undefined || input.bytes.length > valueBytesMax) return { isLarge: true }
  try {
    return { input: decodeStoredValue(input, undefined), isLarge: false }
  } catch {
    // a later release encoded it
    return {}
  }
}

/** The first jobs behind a token, sorted by their tokens. */
function firstBehind<T extends { readonly token: string }>(after: string, limit: number, jobs: Iterable<T>): T[] {
  return [...jobs]
    .filter(({ token }) => token > after)
    .toSorted((a, b) => (a.token < b.token ? -1 : 1))
    .slice(0, limit)
}

/** Undefined for a value that is too large for a list, or cannot be sent. */
function shortOf(progress: unknown): unknown {
  try {
    encodeValue(progress, valueBytesMax)
    return progress
  } catch {
    return undefined
  }
}
