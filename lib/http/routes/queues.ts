import type { DeadJob, Dispatcher, JobStatus, RemoteError } from '../../work/index.js'
import { parseJobControlOptions } from '../../work/options.js'
import { toNonRetryableError, toHTTPError, HTTPError } from '../errors.js'
import { parseInteger, type Exchange } from '../exchange.js'
import { preview } from '../live/preview.js'
import { arrayChunks } from '../json-chunks.js'
import type { Route } from '../routes.js'
import { serializeJobError } from './job-error.js'

const maxPreviewLength = 100_000
/** Maximum number of dead letters in an unpaginated list. */
const maxDeadLetters = 100
const discardSchema = {
  type: 'object',
  properties: { name: { type: 'string' }, before: { type: ['string', 'number'] }, dryRun: { type: 'boolean' } },
  required: ['name'],
}
const jobControlSchema = {
  type: 'object',
  properties: { isPaused: { type: 'boolean' }, perSecond: { type: ['number', 'null'] } },
}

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
      query: ['overview'],
      handler: async (exchange) => {
        const read = () => (exchange.query('overview') === 'true' ? work.overview() : work.queues())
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
      query: ['preview', 'state', 'limit', 'from', 'order', 'bounded'],
      handler: async (exchange) => {
        const maxLength = parsePreviewLength(exchange)
        if (exchange.query('state') !== undefined) return exchange.json(200, await listJobs(work, exchange, maxLength))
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
      query: ['preview'],
      handler: async (exchange) => {
        const maxLength = parsePreviewLength(exchange)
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
      requestBody: { schema: discardSchema },
      handler: async (exchange) => {
        // Reject a query string, because silently ignoring `?before=` or `?dryRun=` would discard all dead letters.
        if (exchange.request.url?.includes('?') === true) {
          throw new HTTPError(400, 'ERR_OPTION', 'the options of /discards must be in the body, got a query string')
        }
        const { name, ...options } = ((await exchange.body()) ?? {}) as { name: string }
        exchange.json(200, await work.discardAll(name, options))
      },
    },
    {
      method: 'PUT',
      path: '/queues/:name*',
      writes: true,
      summary:
        'Pauses, resumes or rate-limits a job name. isPaused sets whether its jobs are paused. perSecond sets how ' +
        'many start per second across all workers; null removes the limit. Omitted fields are unchanged. GET ' +
        '/queues returns both settings.',
      requestBody: { schema: jobControlSchema },
      responses: { 204: null },
      handler: async (exchange) => {
        const name = exchange.parameter('name')
        const { isPaused, perSecond } = parseJobControlOptions((await exchange.body()) as object)
        if (perSecond !== undefined) await work.limit(name, perSecond)
        try {
          if (isPaused !== undefined) await (isPaused ? work.pause(name) : work.resume(name))
        } catch (error) {
          throw perSecond === undefined ? error : toNonRetryableError(error)
        }
        exchange.empty(204)
      },
    },
    {
      method: 'POST',
      path: '/retries',
      writes: true,
      summary: 'Requeues all dead letters for the job name in the body, and returns their count.',
      requestBody: { schema: { type: 'object', properties: { name: { type: 'string' } }, required: ['name'] } },
      responses: { 200: { schema: { type: 'object', properties: { retried: { type: 'integer' } } } } },
      handler: async (exchange) => {
        const { name } = ((await exchange.body()) ?? {}) as { name: string }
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

function parsePreviewLength(exchange: Exchange): number | undefined {
  const cut = exchange.query('preview')
  return cut === undefined ? undefined : parseInteger('preview', cut, 1, maxPreviewLength)
}

async function listJobs(work: Dispatcher, exchange: Exchange, maxLength: number | undefined): Promise<object> {
  const [state, limit, from, order] = ['state', 'limit', 'from', 'order'].map((name) => exchange.query(name))
  const name = exchange.parameter('name')
  const range = { from, limit: limit === undefined ? undefined : Number(limit) }
  const page = await (state === 'finished'
    ? work.finished(name, range)
    : work.jobs(name, {
        ...range,
        state: state as 'waiting',
        order: order as 'oldest' | undefined,
        details: maxLength !== undefined,
        bounded: exchange.query('bounded') === 'true',
      }))
  return { ...page, jobs: page.jobs.map((job) => toJobRow(job, maxLength)) }
}

/** Reads up to `maxDeadLetters + 1` dead letters. The extra one tells the caller that the list is truncated. */
async function listDeadLetters(work: Dispatcher, exchange: Exchange): Promise<DeadJob[]> {
  const order = exchange.query('order') as 'oldest' | undefined
  return work.hasQueue ? work.dead(exchange.parameter('name'), { large: false, limit: maxDeadLetters + 1, order }) : []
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
  const tried = new Set<string>()
  let letters = await work.dead(name, { large: false })
  // Stop after as many retries as there are dead letters now, so that newly failing jobs can't prolong the loop.
  const maxRetries = (await work.queues()).find((each) => each.name === name)?.dead ?? Infinity
  let count = 0
  for (;;) {
    const tokens = letters.map(({ token }) => token).filter((token) => !tried.has(token))
    if (tokens.length === 0) return count
    for (const token of tokens) tried.add(token)
    try {
      count += (await Promise.all(tokens.map((token) => work.retry(token)))).filter(Boolean).length
      if (tried.size >= maxRetries) return count
      letters = await work.dead(name, { large: false })
    } catch (error) {
      throw toNonRetryableError(error)
    }
  }
}
