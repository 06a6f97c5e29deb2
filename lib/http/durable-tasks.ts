import type { Dispatcher } from '../work/index.js'
import { HTTPError, toHTTPError } from './errors.js'
import type { Exchange } from './exchange.js'
import { booleanParameter } from './parameters.js'
import { unknownTaskError } from './results.js'
import { getEnqueueOptions } from './task-headers.js'

/** The query parameter that adds a pending job's progress to the response. */
export const progressParameter = booleanParameter('progress')

/** Stores a task in the queue and responds with its job ID (token). The ID remains valid after this peer shuts down. */
export async function enqueueTask(work: Dispatcher, exchange: Exchange, name: string): Promise<void> {
  const options = getEnqueueOptions(exchange)
  const token = await work.enqueue(name, await exchange.body(), options)
  const headers = { location: `${exchange.root}/jobs/${token}`, 'preference-applied': 'respond-async' }
  exchange.json(202, { token, done: false, durable: true }, headers)
}

/**
 * Whether `token` could identify a job in this peer's queue, judging only by its format. False if there is no queue.
 */
export function looksLikeJobId(work: Dispatcher, token: string): boolean {
  return work.hasQueue && /^[\w-]{24}$/.test(token)
}

/**
 * Responds with the outcome of a stored job, with 202 if it is still pending, or with 404 if the queue doesn't know the
 * token.
 */
export async function sendJobOutcome(work: Dispatcher, exchange: Exchange, token: string): Promise<void> {
  const outcome = await work.peek(token)
  if (outcome === undefined) {
    if (!(await work.has(token))) throw unknownTaskError()
    const progress = exchange.get(progressParameter) ? await work.progress(token) : undefined
    exchange.json(202, { token, done: false, durable: true, progress }, { 'retry-after': '1' })
  } else if (outcome.error !== undefined) {
    const { status, body } = toHTTPError(outcome.error)
    exchange.json(status, { error: body })
  } else {
    exchange.json(200, outcome.value)
  }
}

/** Cancels a job, or deletes a dead letter. */
export async function discardJob(work: Dispatcher, exchange: Exchange, token: string): Promise<void> {
  if (await work.cancel(token)) return exchange.empty(204)
  const why = 'this job has finished, is unknown, or is waiting in RabbitMQ, which cannot cancel it'
  throw new HTTPError(404, 'ERR_KEY', why)
}
