/** Lists of durable jobs: from the engine, and from the workers that run them. */
import { refuse } from '../../common/arguments.js'
import { encodeValue } from '../../common/codec/values.js'
import type { Engine, ListedJob } from '../../queue/engine.js'
import { decodeJob, decodeOutcome, decodeStoredValue, jobError, type JobRecord } from './job.js'
import type { JobCall } from './job-call.js'
import { jobsSettings } from '../options.js'
import type { JobInfo, JobsOptions, JobsPage } from '../types.js'

/** Asks a worker for its first running jobs of a service behind a token. Release 1.1.0 gives no details. */
export interface RunningQuestion {
  readonly want: 'running'
  readonly service: string
  readonly after: string
  readonly limit: number
  readonly details?: boolean
}

/** Asks all peers. */
type Ask = (question: RunningQuestion) => Promise<readonly { readonly running?: readonly JobInfo[] }[]>

/** Largest input or progress in a list, encoded. */
const valueBytesMax = 16 << 10

/** A page of the jobs of a service in one state. */
export async function listJobs(engine: Engine, service: string, options: JobsOptions, ask: Ask): Promise<JobsPage> {
  const { state, limit, from, details } = jobsSettings(options)
  if (state !== 'running') {
    if (engine.lists === undefined) throw refuse('state', state, 'running, unless the queue is in a folder (file:)')
    const { jobs, next } = await engine.lists.page(service, state, limit, from)
    return { jobs: jobs.map((job) => infoOf(job, details)), next }
  }
  const after = from ?? ''
  const [held, answers] = await Promise.all([
    engine.lists?.held(service),
    ask({ want: 'running', service, after, limit: limit + 1, details }),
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
