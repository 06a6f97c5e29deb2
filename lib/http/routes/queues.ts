import { checkFlag } from '../../common/options.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { DeadJob, DiscardOptions, Dispatcher, JobLimits, JobStatus, RemoteError } from '../../work/index.js'
import { toNonRetryableError, toHTTPError, HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { preview } from '../live/preview.js'
import { arrayChunks } from '../json-chunks.js'
import { optionsBody } from '../options-body.js'
import { booleanParameter, choiceParameter, integerParameter, rawParameter } from '../parameters.js'
import type { Route } from '../routes.js'
import { ineffectiveParameter } from '../validation.js'
import { serializeJobError } from './job-error.js'

/** Maximum number of dead letters in an unpaginated list. */
const maxDeadLetters = 100

const overview = booleanParameter('overview')
const previewLength = integerParameter('preview', 1, 100_000)
const jobState = choiceParameter('state', ['waiting', 'delayed', 'running', 'dead', 'finished'])
const limit = integerParameter('limit', 1, 1_000)
const from = rawParameter('from')
const order = choiceParameter('order', ['oldest', 'newest'])
const bounded = booleanParameter('bounded')

const discardBody = optionsBody<{ name: string } & DiscardOptions>(
  { name: { type: 'string' }, before: { type: ['string', 'number'] }, dryRun: { type: 'boolean' } },
  ['name'],
)
const retryBody = optionsBody<{ name: string }>({ name: { type: 'string' } }, ['name'])
const concurrencySchema = { type: ['integer', 'null'], minimum: 1, maximum: 1_000_000 }
const jobControlBody = optionsBody<{ isPaused?: unknown } & { [Name in keyof JobLimits]?: number | null }>({
  isPaused: { type: 'boolean' },
  perSecond: { type: ['number', 'null'] },
  concurrency: concurrencySchema,
  groupConcurrency: concurrencySchema,
})
/** On a route that acts on all dead letters, `?token=` could be an attempt to select only one of them. */
const jobSelection = { query: ['token'] }

/** Routes for the jobs and the dead letters of this peer's queue. */
export function queueRoutes(work: Dispatcher): Route[] {
  return [
    {
      method: 'GET',
      path: '/queues',
      writes: false,
      summary:
        'Lists the number of waiting, running and dead jobs by name, or an empty list if there is no queue. ' +
        '?overview=true adds workers, the time of the oldest due job, and served names that are idle; large counts ' +
        'may be lower bounds.',
      query: [overview],
      handler: async (exchange) => {
        const read = () => (exchange.get(overview) ? work.overview() : work.queues())
        await exchange.streamJSON(arrayChunks(work.hasQueue ? await read() : []))
      },
    },
    {
      method: 'GET',
      path: '/queues/:name*',
      writes: true,
      summary:
        'Lists the oldest 100 dead letters for a job name, with tokens, inputs up to 256 KiB, and errors. ' +
        '?preview=1000 returns the inputs as text, truncated to that many characters. With ?state=waiting, ' +
        'delayed, running or dead, returns a page of the jobs in that state: { jobs, next }. Set ?from= to the ' +
        "previous page's next cursor, and ?limit= to the page size (default: 100). In a page, ?preview= adds the " +
        'input as text, attempts, worker, and error with its stack. ?order=newest reverses both lists of dead ' +
        'letters. On PostgreSQL, ?state=finished lists recent outcomes.',
      query: [previewLength, jobState, limit, from, order, bounded],
      handler: async (exchange) => {
        const maxLength = exchange.get(previewLength)
        if (exchange.get(jobState) !== undefined) return exchange.json(200, await listJobs(work, exchange, maxLength))
        const letters = await listDeadLetters(work, exchange)
        if (letters.length > maxDeadLetters) exchange.response.setHeader('x-telepathine-more', 'true')
        await exchange.streamJSON(
          arrayChunks(letters.slice(0, maxDeadLetters).map((job) => toDeadLetterRow(job, maxLength))),
        )
      },
    },
    {
      method: 'GET',
      path: '/jobs/:token/status',
      writes: true,
      summary:
        'Returns the status of a job in the queue: state, attempts, input, and result or error with its stack. ' +
        '?preview=1000 returns the input and result as text, truncated to that many characters.',
      query: [previewLength],
      ignores: ['headers'],
      handler: async (exchange) => {
        const maxLength = exchange.get(previewLength)
        const job = await work.job(exchange.parameter('token'))
        if (job === undefined) throw new HTTPError(404, 'ERR_KEY', 'no job has this token, or its outcome has expired')
        exchange.json(200, toJobRow(job, maxLength))
      },
    },
    {
      method: 'POST',
      path: '/discards',
      writes: true,
      summary:
        'Discards all dead letters for the job name in the body, or only those enqueued before a given time (ISO ' +
        '8601 or Unix milliseconds). With dryRun, only counts them. Returns { count, isCut }.',
      rejects: jobSelection,
      requestBody: discardBody,
      handler: async (exchange) => {
        const { name, ...options } = discardBody.read(await exchange.body())
        exchange.json(200, await work.discardAll(name, options))
      },
    },
    {
      method: 'PUT',
      path: '/queues/:name*',
      writes: true,
      summary:
        'Pauses, resumes or limits a job name. isPaused sets whether its jobs are paused. Across all workers, ' +
        'perSecond limits how many start per second, concurrency how many run at a time, and groupConcurrency how ' +
        'many run in each group; null removes a limit. Omitted fields are unchanged. GET /queues returns these ' +
        'settings.',
      requestBody: jobControlBody,
      responses: { 204: null },
      handler: async (exchange) => {
        const name = exchange.parameter('name')
        const { isPaused = null, ...given } = jobControlBody.read(await exchange.body())
        if (isPaused !== null) checkFlag('option isPaused', isPaused)
        // JSON has no Infinity, so null means no limit.
        const limits = Object.entries(given).map(([field, value]) => [field, value ?? Infinity] as const)
        if (limits.length > 0) await work.limit(name, Object.fromEntries(limits))
        try {
          if (isPaused !== null) await (isPaused ? work.pause(name) : work.resume(name))
        } catch (error) {
          throw limits.length === 0 ? error : toNonRetryableError(error)
        }
        exchange.empty(204)
      },
    },
    {
      method: 'POST',
      path: '/retries',
      writes: true,
      summary: 'Requeues all dead letters for the job name in the body, and returns their count.',
      rejects: jobSelection,
      requestBody: retryBody,
      responses: { 200: { schema: { type: 'object', properties: { retried: { type: 'integer' } } } } },
      handler: async (exchange) => {
        const { name } = retryBody.read(await exchange.body())
        exchange.json(200, { retried: await retryAll(work, name) })
      },
    },
    {
      method: 'POST',
      path: '/retries/:token',
      writes: true,
      summary: 'Requeues a dead letter with a fresh set of attempts.',
      responses: { 204: null },
      handler: async (exchange) => {
        const isFound = await work.retry(exchange.parameter('token'))
        if (!isFound) throw new HTTPError(404, 'ERR_KEY', 'no dead letter has this token')
        exchange.empty(204)
      },
    },
  ]
}

async function listJobs(work: Dispatcher, exchange: Exchange, maxLength: number | undefined): Promise<object> {
  const state = exchange.get(jobState)
  if (state === 'finished' && exchange.get(order) === 'oldest') {
    throw ineffectiveParameter(order, 'with state=finished, which always lists the newest first')
  }
  const name = exchange.parameter('name')
  const range = { from: exchange.get(from), limit: exchange.get(limit) }
  const page = await (state === 'finished'
    ? work.finished(name, range)
    : work.jobs(name, {
        ...range,
        state,
        order: exchange.get(order),
        details: maxLength !== undefined,
        bounded: exchange.get(bounded),
      }))
  return { ...page, jobs: page.jobs.map((job) => toJobRow(job, maxLength)) }
}

/** Reads up to `maxDeadLetters + 1` dead letters. The extra one tells the caller that the list is truncated. */
async function listDeadLetters(work: Dispatcher, exchange: Exchange): Promise<DeadJob[]> {
  const paging = [limit, from].find((each) => exchange.get<unknown>(each) !== undefined)
  if (paging) throw ineffectiveParameter(paging, 'without state', 'add state=dead to get a page of dead letters')
  const options = { large: false, limit: maxDeadLetters + 1, order: exchange.get(order) }
  return work.hasQueue ? work.dead(exchange.parameter('name'), options) : []
}

function toDeadLetterRow(job: DeadJob, maxLength?: number): object {
  return maxLength === undefined ? { ...job, error: toHTTPError(job.error).body } : toJobRow(job, maxLength)
}

/**
 * Serializes a job, including the stack of its handler's error. If `maxLength` is given, the input or result is
 * replaced by a short preview.
 */
function toJobRow({ input, result, error, ...rest }: Partial<JobStatus>, maxLength: number | undefined): object {
  const shown = (value: unknown): unknown => (maxLength === undefined ? value : preview(value, maxLength))
  const thrown = error?.cause as Partial<RemoteError> | undefined
  // Omit a placeholder stack trace. Unless the worker enables the `stacks` option, the trace only contains the peer's
  // name.
  const stack = thrown?.stack?.endsWith(`at ${thrown.peer}`) === false ? thrown.stack : undefined
  return {
    ...rest,
    ...(rest.isLarge === false && (rest.state === 'done' ? { result: shown(result) } : { input: shown(input) })),
    ...(error !== undefined && { error: { ...serializeJobError(error), stack } }),
  }
}

/**
 * Retries all dead letters with this job name. Each is retried only once, even if it fails again during this call.
 * Resolves with the number of jobs retried.
 */
async function retryAll(work: Dispatcher, name: string): Promise<number> {
  // Stop after as many retries as there are dead letters now, so that newly failing jobs can't prolong the loop.
  const maxRetries = (await work.queues()).find((each) => each.name === name)?.dead ?? Infinity
  let [tried, count] = [0, 0]
  try {
    for await (const tokens of readDeadTokens(work, name)) {
      tried += tokens.length
      count += (await Promise.all(tokens.map((token) => work.retry(token)))).filter(Boolean).length
      if (tried >= maxRetries) break
    }
  } catch (error) {
    throw tried === 0 ? error : toNonRetryableError(error)
  }
  return count
}

/**
 * Yields the tokens of a job name's dead letters in batches, each token once. It uses a cursor where possible, because
 * a retried job that fails again returns to its old place in the list, and would hide those behind it.
 */
async function* readDeadTokens(work: Dispatcher, name: string): AsyncGenerator<string[]> {
  let page = await work.jobs(name, { state: 'dead' }).catch((error: unknown) => {
    if (errorCodeOf(error) !== 'ERR_OPTION') throw error
  })
  if (page === undefined) yield* readBrokerDeadTokens(work, name)
  while (page !== undefined) {
    yield page.jobs.map(({ token }) => token)
    page = page.next === undefined ? undefined : await work.jobs(name, { state: 'dead', from: page.next })
  }
}

/** Brokers don't support pagination, but they put a job that fails again at the end of the list. */
async function* readBrokerDeadTokens(work: Dispatcher, name: string): AsyncGenerator<string[]> {
  const seen = new Set<string>()
  for (;;) {
    const letters = await work.dead(name, { large: false })
    const tokens = letters.map(({ token }) => token).filter((token) => !seen.has(token))
    if (tokens.length === 0) return
    for (const token of tokens) seen.add(token)
    yield tokens
  }
}
