/** Prints queues and jobs for the `queue` command. */
import { escapeControlsInLines } from '../../common/escapes.js'
import type { FinishedJobsPage, JobPage, JobRow, JobStatusRow } from '../../http/live/protocol.js'
import type { QueueOverview } from '../../work/index.js'
import { sanitize, print, printTable, formatShortAge, warn } from './output.js'

/** Maximum number of worker names shown in a row. */
const maxListedWorkers = 3

export function printQueues(queues: readonly QueueOverview[]): void {
  const now = Date.now()
  const isAnyUnreadable = queues.some(({ unreadable }) => unreadable !== undefined)
  const isAnyLimited = queues.some((queue) => formatLimits(queue) !== '')
  const rows = queues.map((queue) => {
    const { name, waiting, unreadable = 0, oldestDueAt, atLeast } = queue
    return [
      name,
      // Some queue engines don't report every count.
      ...(['waiting', 'delayed', 'running', 'dead'] as const).map(
        (state) => `${queue[state] ?? '?'}${atLeast.includes(state) ? '+' : ''}`,
      ),
      ...(isAnyUnreadable ? [String(unreadable)] : []),
      oldestDueAt === undefined ? (waiting > 0 ? '?' : '-') : formatShortAge(now - oldestDueAt),
      formatWorkers(queue),
      ...(isAnyLimited ? [formatLimits(queue) || '-'] : []),
    ]
  })
  const more = [...(isAnyUnreadable ? ['UNREADABLE'] : []), 'OLDEST', 'WORKERS', ...(isAnyLimited ? ['LIMIT'] : [])]
  printTable(['JOB', 'WAITING', 'DELAYED', 'RUNNING', 'DEAD', ...more], rows)
}

function formatLimits({ isPaused, perSecond, concurrency, groupConcurrency }: QueueOverview): string {
  const limits = [
    isPaused && 'paused',
    perSecond && `${perSecond}/s`,
    concurrency && `${concurrency} at a time`,
    groupConcurrency && `${groupConcurrency} per group`,
  ]
  return limits.filter(Boolean).join(', ')
}

function formatWorkers({ workers }: QueueOverview): string {
  const more = workers.length > maxListedWorkers ? `,+${workers.length - maxListedWorkers}` : ''
  return workers.slice(0, maxListedWorkers).join() + more || 'none'
}

export function printJobPage({ jobs, next }: JobPage): void {
  const now = Date.now()
  const rows = jobs.map(({ token, enqueuedAt, from, key = '-', dueAt, progress }) => {
    const detail = dueAt === undefined ? (JSON.stringify(progress) ?? '-') : `due in ${formatShortAge(dueAt - now)}`
    return [token, formatAge(enqueuedAt, now), from, key, detail]
  })
  printTable(['TOKEN', 'AGE', 'FROM', 'KEY', 'PROGRESS'], rows)
  if (next !== undefined) print(sanitize(`more: --from ${next}`))
}

export function printFinishedJobs({ jobs, next, among }: FinishedJobsPage): void {
  const now = Date.now()
  const rows = jobs.map((job) => {
    const { token, finishedAt = 0, state, attempts = '-', worker = '-', result } = job
    return [
      token,
      formatAge(finishedAt, now),
      state,
      String(attempts),
      worker,
      formatError(job) ?? formatValue(job, result),
    ]
  })
  printTable(['TOKEN', 'AGE', 'STATE', 'ATTEMPTS', 'WORKER', 'OUTCOME'], rows)
  if (next !== undefined) print(sanitize(`more: --from ${next}`))
  warn(`this list covers only the newest ${among} outcomes across all job names`)
}

/** Prints dead letters. Only the table goes to stdout, because scripts read the job IDs (tokens) from it. */
export function printDeadLetters(letters: readonly JobRow[]): void {
  const now = Date.now()
  const rows = letters.map((job) => {
    return [
      job.token,
      formatAge(job.enqueuedAt, now),
      String(job.attempts ?? '?'),
      formatValue(job, job.input),
      formatError(job) ?? '?',
    ]
  })
  printTable(['TOKEN', 'AGE', 'ATTEMPTS', 'INPUT', 'ERROR'], rows)
  const [first] = letters
  const stack = first && formatStack(first)
  if (first === undefined || stack === undefined) return
  warn(`stack trace of ${first.token} (use --job <token> for any other job):`)
  process.stderr.write(`${stack}\n`)
}

export function printJob(job: JobStatusRow): void {
  const { token, name, state, attempts, attemptsMax: maxAttempts, key, from, worker, progress } = job
  const time = (at: number | undefined): string | undefined => (at ? new Date(at).toJSON() : undefined)
  const fields = {
    token,
    name,
    state: state === 'unknown' ? 'unknown: RabbitMQ cannot look up waiting jobs' : state,
    attempts: attempts === undefined || maxAttempts === undefined ? attempts : `${attempts} of ${maxAttempts}`,
    key,
    from,
    enqueued: time(job.enqueuedAt),
    due: time(job.dueAt),
    finished: time(job.finishedAt),
    worker,
    progress: JSON.stringify(progress),
    [state === 'done' ? 'result' : 'input']:
      job.isLarge === undefined ? undefined : formatValue(job, job.result ?? job.input),
    error: formatError(job),
  }
  for (const [field, value] of Object.entries(fields))
    if (value !== undefined) print(sanitize(`${field.padEnd(10)}${value}`))
  const stack = formatStack(job)
  if (stack !== undefined) print(`stack\n${stack}`)
}

function formatValue({ isLarge }: Partial<JobRow>, text: string | undefined): string {
  return text ?? (isLarge ? '(large)' : '?')
}

function formatError({ error }: Partial<JobRow>): string | undefined {
  return error && `${error.code}: ${error.reason ?? error.message}`
}

/** Formats a handler's stack trace. Every line is indented, so that an error message can't be mistaken for a field. */
function formatStack({ error }: Partial<JobRow>): string | undefined {
  if (error?.code !== 'ERR_HANDLER') return undefined
  const stack = error.stack ?? "not stored: see the worker's logger, or set the stacks option on its Dispatcher"
  return escapeControlsInLines(stack).replaceAll(/^/gm, '  ')
}

/**
 * Formats a job's age, or `?` if the timestamp is 0. That happens when a job was written by a later release, whose
 * format this release can't decode.
 */
function formatAge(enqueuedAt: number, now: number): string {
  return enqueuedAt === 0 ? '?' : formatShortAge(now - enqueuedAt)
}
