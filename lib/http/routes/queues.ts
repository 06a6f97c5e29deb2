import type { DeadJob, Dispatcher, JobInfo, RemoteError } from '../../work/index.js'
import { beginSettings } from '../../work/options.js'
import { refusalAfterChange, refusalOf, Refusal } from '../errors.js'
import { integer, type Exchange } from '../exchange.js'
import { preview } from '../live/preview.js'
import { listPieces } from '../json-pieces.js'
import type { Route } from '../routes.js'

const previewMax = 100_000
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
      summary: 'The number of waiting, running and dead jobs by name. An empty list without a queue.',
      answer: async (exchange) => exchange.jsonInPieces(listPieces(work.hasQueue ? await work.queues() : [])),
    },
    {
      method: 'GET',
      path: '/queues/:name*',
      writes: true,
      summary:
        'The oldest 100 dead letters of a job name: tokens, inputs up to 256 KiB, and errors. ?preview=1000 returns ' +
        'the inputs as text, cut to that many characters. With ?state=waiting, delayed, running or dead, a page of ' +
        'the jobs in that state: { jobs, next }. ?from= takes the next of the page before, and ?limit= the number of ' +
        'jobs, 100 by default. There ?preview= adds the input as text, attempts, worker, and error with its stack.',
      query: ['preview', 'state', 'limit', 'from'],
      answer: async (exchange) => {
        const cut = exchange.query('preview')
        const lengthMax = cut === undefined ? undefined : integer('preview', cut, 1, previewMax)
        if (exchange.query('state') !== undefined) return exchange.json(200, await jobsIn(work, exchange, lengthMax))
        const letters = await dead(work, exchange)
        await exchange.jsonInPieces(listPieces(letters.map((job) => letterOf(job, lengthMax))))
      },
    },
    {
      method: 'PUT',
      path: '/queues/:name*',
      writes: true,
      summary:
        'Changes how the jobs of a name begin. isPaused: whether they wait. perSecond: how many begin in a second ' +
        'over all workers; null removes the limit. What is left out stays as it is. GET /queues has both.',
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
      summary: 'Returns all dead letters of the job name in the body to the queue. Answers with their number.',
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
      summary: 'Returns a dead letter to the queue, with all its attempts.',
      gives: { 204: null },
      answer: async (exchange) => {
        const isFound = await work.retry(exchange.parameter('token'))
        if (!isFound) throw new Refusal(404, 'ERR_KEY', 'no dead letter has this token')
        exchange.empty(204)
      },
    },
  ]
}

async function jobsIn(work: Dispatcher, exchange: Exchange, lengthMax: number | undefined): Promise<object> {
  const [state, limit, from] = ['state', 'limit', 'from'].map((name) => exchange.query(name))
  const { jobs, next } = await work.jobs(exchange.parameter('name'), {
    state: state as 'waiting',
    details: lengthMax !== undefined,
    ...(limit !== undefined && { limit: Number(limit) }),
    ...(from !== undefined && { from }),
  })
  return { jobs: lengthMax === undefined ? jobs : jobs.map((job) => previewOf(job, lengthMax)), next }
}

async function dead(work: Dispatcher, exchange: Exchange): Promise<DeadJob[]> {
  return work.hasQueue ? work.dead(exchange.parameter('name'), { large: false }) : []
}

function letterOf(job: DeadJob, lengthMax?: number): object {
  return lengthMax === undefined ? { ...job, error: refusalOf(job.error).body } : previewOf(job, lengthMax)
}

/** A job with its input as a short text, and with the stack of its handler's error. */
function previewOf({ input, error, ...rest }: JobInfo | DeadJob, lengthMax: number): object {
  const thrown = error?.cause as Partial<RemoteError> | undefined
  // without the option `stacks`, a stack only names the peer
  const stack = thrown?.stack?.endsWith(`at ${thrown.peer}`) === false ? thrown.stack : undefined
  return {
    ...rest,
    ...(rest.isLarge === false && { input: preview(input, lengthMax) }),
    ...(error !== undefined && { error: { ...refusalOf(error).body, stack } }),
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
