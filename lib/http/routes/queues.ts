import type { DeadJob, Dispatcher, JobStatus, RemoteError } from '../../work/index.js'
import { beginSettings } from '../../work/options.js'
import { refusalAfterChange, refusalOf, Refusal } from '../errors.js'
import { integer, type Exchange } from '../exchange.js'
import { preview } from '../live/preview.js'
import { listPieces } from '../json-pieces.js'
import type { Route } from '../routes.js'
import { listedError } from './job-error.js'

const previewMax = 100_000
/** Dead letters in a list without pages. */
const lettersMax = 100
const discardSchema = {
  type: 'object',
  properties: { name: { type: 'string' }, before: { type: ['string', 'number'] }, dryRun: { type: 'boolean' } },
  required: ['name'],
}
const changeSchema = {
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
      answer: async (exchange) => {
        const read = () => (exchange.query('overview') === 'true' ? work.overview() : work.queues())
        await exchange.jsonInPieces(listPieces(work.hasQueue ? await read() : []))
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
      answer: async (exchange) => {
        const lengthMax = previewIn(exchange)
        if (exchange.query('state') !== undefined) return exchange.json(200, await jobsIn(work, exchange, lengthMax))
        const letters = await dead(work, exchange)
        if (letters.length > lettersMax) exchange.response.setHeader('x-telepathine-more', 'true')
        await exchange.jsonInPieces(listPieces(letters.slice(0, lettersMax).map((job) => letterOf(job, lengthMax))))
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
      answer: async (exchange) => {
        const lengthMax = previewIn(exchange)
        const job = await work.job(exchange.parameter('token'))
        if (job === undefined) throw new Refusal(404, 'ERR_KEY', 'no job has this token, or its outcome has expired')
        exchange.json(200, rowOf(job, lengthMax))
      },
    },
    {
      method: 'POST',
      path: '/discards',
      writes: true,
      summary:
        'Discards all dead letters for the job name in the body, or only those enqueued before a given time (ISO ' +
        '8601 or Unix milliseconds). With dryRun, only counts them. Returns { count, isCut }.',
      takes: { schema: discardSchema },
      answer: async (exchange) => {
        // Ignoring ?before= or ?dryRun= would discard everything.
        if (exchange.request.url?.includes('?') === true) {
          throw new Refusal(400, 'ERR_OPTION', 'the options of /discards must be in the body, got a query string')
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
      takes: { schema: changeSchema },
      gives: { 204: null },
      answer: async (exchange) => {
        const name = exchange.parameter('name')
        const { isPaused, perSecond } = beginSettings((await exchange.body()) as object)
        if (perSecond !== undefined) await work.limit(name, perSecond)
        try {
          if (isPaused !== undefined) await (isPaused ? work.pause(name) : work.resume(name))
        } catch (error) {
          throw perSecond === undefined ? error : refusalAfterChange(error)
        }
        exchange.empty(204)
      },
    },
    {
      method: 'POST',
      path: '/retries',
      writes: true,
      summary: 'Requeues all dead letters for the job name in the body, and returns their count.',
      takes: { schema: { type: 'object', properties: { name: { type: 'string' } }, required: ['name'] } },
      gives: { 200: { schema: { type: 'object', properties: { retried: { type: 'integer' } } } } },
      answer: async (exchange) => {
        const { name } = ((await exchange.body()) ?? {}) as { name: string }
        exchange.json(200, { retried: await retryAll(work, name) })
      },
    },
    {
      method: 'POST',
      path: '/retries/:token',
      writes: true,
      summary: 'Requeues a dead letter with a fresh set of attempts.',
      gives: { 204: null },
      answer: async (exchange) => {
        const isFound = await work.retry(exchange.parameter('token'))
        if (!isFound) throw new Refusal(404, 'ERR_KEY', 'no dead letter has this token')
        exchange.empty(204)
      },
    },
  ]
}

function previewIn(exchange: Exchange): number | undefined {
  const cut = exchange.query('preview')
  return cut === undefined ? undefined : integer('preview', cut, 1, previewMax)
}

async function jobsIn(work: Dispatcher, exchange: Exchange, lengthMax: number | undefined): Promise<object> {
  const [state, limit, from, order] = ['state', 'limit', 'from', 'order'].map((name) => exchange.query(name))
  const name = exchange.parameter('name')
  const range = { from, limit: limit === undefined ? undefined : Number(limit) }
  const page = await (state === 'finished'
    ? work.finished(name, range)
    : work.jobs(name, {
        ...range,
        state: state as 'waiting',
        order: order as 'oldest' | undefined,
        details: lengthMax !== undefined,
        bounded: exchange.query('bounded') === 'true',
      }))
  return { ...page, jobs: page.jobs.map((job) => rowOf(job, lengthMax)) }
}

/** Reads one letter more than the answer has, to learn whether the list is cut. */
async function dead(work: Dispatcher, exchange: Exchange): Promise<DeadJob[]> {
  const order = exchange.query('order') as 'oldest' | undefined
  return work.hasQueue ? work.dead(exchange.parameter('name'), { large: false, limit: lettersMax + 1, order }) : []
}

function letterOf(job: DeadJob, lengthMax?: number): object {
  return lengthMax === undefined ? { ...job, error: refusalOf(job.error).body } : rowOf(job, lengthMax)
}

/** A job with the stack of its handler's error. With `lengthMax`, its input or result is a short text. */
function rowOf({ input, result, error, ...rest }: Partial<JobStatus>, lengthMax: number | undefined): object {
  const shown = (value: unknown): unknown => (lengthMax === undefined ? value : preview(value, lengthMax))
  const thrown = error?.cause as Partial<RemoteError> | undefined
  // without the option `stacks`, a stack only names the peer
  const stack = thrown?.stack?.endsWith(`at ${thrown.peer}`) === false ? thrown.stack : undefined
  return {
    ...rest,
    ...(rest.isLarge === false && (rest.state === 'done' ? { result: shown(result) } : { input: shown(input) })),
    ...(error !== undefined && { error: { ...listedError(error), stack } }),
  }
}

/** Retries each dead letter of a name once, also if it fails again meanwhile. Resolves to their number. */
async function retryAll(work: Dispatcher, name: string): Promise<number> {
  const tried = new Set<string>()
  let letters = await work.dead(name, { large: false })
  // jobs that keep failing must not prolong it
  const most = (await work.queues()).find((each) => each.name === name)?.dead ?? Infinity
  let count = 0
  for (;;) {
    const tokens = letters.map(({ token }) => token).filter((token) => !tried.has(token))
    if (tokens.length === 0) return count
    for (const token of tokens) tried.add(token)
    try {
      count += (await Promise.all(tokens.map((token) => work.retry(token)))).filter(Boolean).length
      if (tried.size >= most) return count
      letters = await work.dead(name, { large: false })
    } catch (error) {
      throw refusalAfterChange(error)
    }
  }
}
