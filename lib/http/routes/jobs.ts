import { refSystemTimers } from '../../common/async/timers.js'
import { raceTimeout } from '../../common/async/wait.js'
import { TelepathineError } from '../../common/errors.js'
import type { CallOptions, Dispatcher, GatherOutcome } from '../../work/index.js'
import { HTTPError, toHTTPError } from '../errors.js'
import { sendJobOutcome, discardJob, enqueueTask, looksLikeJobId, progressParameter } from '../durable-tasks.js'
import type { Exchange } from '../exchange.js'
import { toJSON } from '../json.js'
import { MessageStream, ndjson } from '../message-stream.js'
import { AsyncResults } from '../results.js'
import type { Route } from '../routes.js'
import { getCallOptions, isDurableTask, isPush, taskHeaders } from '../task-headers.js'

/**
 * How long to wait for a task's first streamed value before sending the response headers anyway, because proxies close
 * inactive connections.
 */
const firstValueTimeoutMs = 15_000

/** The response body for an asynchronous task that is still in progress. */
const pendingBodySpec = {
  schema: { type: 'object', properties: { token: { type: 'string' }, done: { type: 'boolean' } }, required: ['token'] },
}
/** Fields shared by all routes that run a task. */
const commonTaskRouteFields = {
  headers: taskHeaders,
  // Webhook senders add their own query parameters, such as a signature.
  ignores: ['query'] as const,
  requestBody: {},
  responses: { 200: {}, 202: pendingBodySpec, 204: null },
}

/**
 * Returns whether a service that has no worker is likely to get one again soon. If `target` is given, only that peer is
 * considered.
 */
export type IsTemporarilyUnavailable = (service: string, target: string | undefined) => boolean

/**
 * Routes that call services. The client gets a single result, or a stream if it accepts NDJSON or server-sent events.
 * If the client disconnects while it is waiting for the result, its task is cancelled.
 */
export function jobRoutes(
  work: Dispatcher,
  isTemporarilyUnavailable: IsTemporarilyUnavailable,
  closing: AbortSignal,
  joining: () => Promise<unknown> | undefined,
): Route[] {
  const results = new AsyncResults()
  closing.addEventListener('abort', () => results.close())
  const handleTask = async (exchange: Exchange, name: string): Promise<void> => {
    if (isDurableTask(work, exchange, name)) return enqueueTask(work, exchange, name)
    const options = getCallOptions(exchange)
    const task = new Task(work, name, await exchange.body(), options, isTemporarilyUnavailable)
    // If no worker is known yet, wait until this peer has joined the cluster. A proxy without health checks sends
    // requests as soon as the TCP port is open.
    const joined = joining()
    if (joined !== undefined && work.workers(name).length === 0) {
      await raceTimeout(refSystemTimers, options.timeout ?? Infinity, joined, exchange.signal)
    }
    if (exchange.prefers('respond-async')) return respondAsync(task, results, exchange)
    try {
      if (isPush(exchange)) {
        await work.push(name, task.input, { ...options, signal: exchange.signal })
        return exchange.empty(204, { 'preference-applied': 'return=minimal' })
      }
      if (exchange.accepts(ndjson) || exchange.accepts('text/event-stream'))
        return await respondWithStream(task, exchange)
      exchange.json(200, await task.result(exchange.signal))
    } catch (error) {
      throw task.mapError(error)
    }
  }
  return [
    {
      method: 'POST',
      path: '/jobs/:name*',
      writes: true,
      summary:
        'Calls a service with the JSON body as input, and returns the result. X-Telepathine-Select: all calls ' +
        'every worker and returns { results, errors, missing, complete }. Prefer: respond-async returns 202 ' +
        'immediately, with a token for GET /jobs/{token}. X-Telepathine-Durable: true, X-Telepathine-Delay-Ms, ' +
        'X-Telepathine-Attempts and X-Telepathine-Group store the task in the queue, and return 202 with a token. ' +
        'Prefer: return=minimal returns 204 once a worker has accepted the task.',
      ...commonTaskRouteFields,
      handler: (exchange) => handleTask(exchange, exchange.parameter('name')),
    },
    {
      method: 'POST',
      path: '/apps/:dir/:worker',
      writes: true,
      summary: 'Calls a worker app. Otherwise the same as POST /jobs/{name}.',
      ...commonTaskRouteFields,
      handler: (exchange) => handleTask(exchange, `apps/${exchange.parameter('dir')}/${exchange.parameter('worker')}`),
    },
    {
      method: 'GET',
      path: '/jobs/:token',
      writes: true,
      summary:
        'Returns the result of a task that was accepted with 202, or 202 again while the task is in progress. For ' +
        'a task in the queue, ?progress=true adds the last value that its handler emitted.',
      query: [progressParameter],
      // A client may send the headers that started a task with every request about it.
      ignores: ['headers'],
      responses: { 200: {}, 202: pendingBodySpec },
      handler: async (exchange) => {
        const given = exchange.parameter('token')
        if (!results.has(given) && looksLikeJobId(work, given)) return sendJobOutcome(work, exchange, given)
        const { token, outcome } = results.find(given)
        if (outcome) exchange.send(outcome.status, 'application/json', outcome.text)
        else exchange.json(202, { token, done: false }, { 'retry-after': '1' })
      },
    },
    {
      method: 'DELETE',
      path: '/jobs/:token',
      writes: true,
      summary: 'Cancels a task or a stored job and drops its result, or discards a dead letter.',
      ignores: ['headers'],
      responses: { 204: null },
      handler: async (exchange) => {
        const token = exchange.parameter('token')
        if (!results.has(token) && looksLikeJobId(work, token)) return discardJob(work, exchange, token)
        const result = results.find(token)
        result.cancel()
        results.remove(result)
        exchange.empty(204)
      },
    },
  ]
}

/** A call made on behalf of an HTTP client, either to one worker or to all of them. */
class Task {
  readonly input: unknown
  readonly #work: Dispatcher
  readonly #name: string
  readonly #options: CallOptions
  readonly #isTemporarilyUnavailable: IsTemporarilyUnavailable

  constructor(
    work: Dispatcher,
    name: string,
    input: unknown,
    options: CallOptions,
    isTemporarilyUnavailable: IsTemporarilyUnavailable,
  ) {
    this.#work = work
    this.#name = name
    this.input = input
    this.#options = options
    this.#isTemporarilyUnavailable = isTemporarilyUnavailable
  }

  /**
   * Makes the call and resolves with its result. With `select: 'all'`, resolves with the results and errors of all
   * workers.
   */
  async result(signal: AbortSignal): Promise<unknown> {
    if (this.#options.select !== 'all') return this.#work.request(this.#name, this.input, { ...this.#options, signal })
    const { results, errors, missing, complete } = await this.#callAllWorkers(signal).result()
    const bodies = [...errors].map(([peer, error]) => [peer, toHTTPError(error).body])
    return { results: Object.fromEntries(results), errors: Object.fromEntries(bodies) as object, missing, complete }
  }

  /** Yields the fields of each stream message, and returns the fields of the final `end` message. */
  async *streamMessages(signal: AbortSignal): AsyncGenerator<object, object> {
    if (this.#options.select !== 'all') {
      const values = this.#work.stream(this.#name, this.input, { ...this.#options, signal })
      for await (const value of values) yield { value }
      return { ok: true }
    }
    const gathered = this.#callAllWorkers(signal)
    for await (const outcome of gathered) yield toStreamMessage(outcome)
    const { missing, complete } = await gathered.result()
    return { ok: true, complete, missing }
  }

  /** Turns a 404 error into a 503 if the missing worker is likely to return. Other errors are returned unchanged. */
  mapError(error: unknown): unknown {
    const { target } = this.#options
    if (!(error instanceof TelepathineError) || error.code !== 'ERR_NO_WORKER') return error
    if (toHTTPError(error).status !== 404 || !this.#isTemporarilyUnavailable(this.#name, target)) return error
    return new HTTPError(503, error.code, `${error.message} at the moment`, { 'retry-after': '1' })
  }

  #callAllWorkers(signal: AbortSignal): ReturnType<Dispatcher['gather']> {
    const { select, target, tags, timeout } = this.#options
    return this.#work.gather(this.#name, this.input, { select, target, tags, signal, ttl: timeout })
  }
}

function toStreamMessage({ peer, value, error }: GatherOutcome): object {
  return error === undefined ? { peer, value } : { peer, error: toHTTPError(error).body }
}

/**
 * Responds with a stream. An error sets the HTTP status if it occurs before the first value and within
 * `firstValueTimeoutMs`. A later error is reported in the last message.
 */
async function respondWithStream(task: Task, exchange: Exchange): Promise<void> {
  const messages = task.streamMessages(exchange.signal)
  const first = messages.next()
  await raceTimeout(refSystemTimers, firstValueTimeoutMs, first)
  const stream = new MessageStream(exchange)
  try {
    for (let next = await first; ; next = await messages.next()) {
      if (next.done === true) return stream.end({ ...next.value })
      stream.write('chunk', { ...next.value })
      await stream.drained()
    }
  } catch (error) {
    stream.end({ ok: false, error: toHTTPError(task.mapError(error)).body })
  }
}

/** Responds immediately with a task ID (token), and later stores the task's result under that ID. */
function respondAsync(task: Task, results: AsyncResults, exchange: Exchange): void {
  const cancelled = new AbortController()
  const result = results.add(() => cancelled.abort())
  task.result(cancelled.signal).then(
    (value) => results.storeResponse(result, 200, `${toJSON(value)}\n`),
    (error: unknown) => {
      const httpError = toHTTPError(task.mapError(error))
      results.storeResponse(result, httpError.status, `${toJSON({ error: httpError.body })}\n`)
    },
  )
  const { token } = result
  const headers = { location: `${exchange.root}/jobs/${token}`, 'preference-applied': 'respond-async' }
  exchange.json(202, { token, done: false }, headers)
}
