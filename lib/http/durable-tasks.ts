import { describeValue } from '../common/arguments.js'
import { warnOnce } from '../common/warnings.js'
import type { Dispatcher, EnqueueOptions } from '../work/index.js'
import { HTTPError, toHTTPError } from './errors.js'
import { parseInteger, type Exchange } from './exchange.js'
import { unknownTaskError } from './results.js'

const maxDelayMs = 365 * 86_400_000
const maxAttempts = 1_000

const durable = 'x-telepathine-durable'
/** Headers that only apply to jobs stored in the queue. */
const queueHeaders = ['x-telepathine-delay-ms', 'x-telepathine-attempts']
/**
 * Headers that select a worker. They can't be used for a queued job, because any worker can take a job from the queue.
 */
const selectionHeaders = ['x-telepathine-target', 'x-telepathine-tags', 'x-telepathine-select']

/**
 * Whether a task should be stored in the queue instead of being sent directly to a worker. If the headers only ask for
 * one of the two, they decide. If they ask for neither, the task is stored if the client sent `Prefer: respond-async`
 * and the service has durable workers.
 *
 * If the headers ask for both, this emits a process warning. Such a task can only be stored if the client also sent
 * `Prefer: respond-async`.
 */
export function isDurableTask(work: Dispatcher, exchange: Exchange, name: string): boolean {
  const given = (headers: readonly string[]): string | undefined => headers.find((each) => exchange.header(each))
  const isDurable = parseBooleanHeader(exchange, durable)
  const queueHeader = given(queueHeaders) ?? (isDurable === true ? durable : undefined)
  const directHeader = given(selectionHeaders) ?? (isDurable === false ? `${durable}: false` : undefined)
  if (queueHeader === undefined && directHeader !== undefined) return false
  if (queueHeader !== undefined) {
    if (directHeader === undefined) return true
    const conflict = `${directHeader} cannot be combined with ${queueHeader}; one of them is ignored`
    warnOnce(conflict, conflict)
  }
  return exchange.prefers('respond-async') && (isDurable === true || (work.hasQueue && work.isDurable(name)))
}

/**
 * Parses a header whose value is `true` or `false`. Returns undefined if the header is absent or invalid, and emits a
 * process warning if it is invalid.
 */
export function parseBooleanHeader(exchange: Exchange, header: string): boolean | undefined {
  const text = exchange.header(header)
  if (text === undefined) return undefined
  const value = text.toLowerCase()
  if (value === 'true' || value === 'false') return value === 'true'
  warnOnce(header, `${header} must be true or false, got ${describeValue(text)}; it is ignored`)
  return undefined
}

function hasQueryFlag(exchange: Exchange, name: string): boolean {
  return exchange.query(name) === 'true'
}

/** Stores a task in the queue and responds with its job ID (token). The ID remains valid after this peer shuts down. */
export async function enqueueTask(work: Dispatcher, exchange: Exchange, name: string, input: unknown): Promise<void> {
  const token = await work.enqueue(name, input, parseEnqueueOptions(exchange))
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
    const progress = hasQueryFlag(exchange, 'progress') ? await work.progress(token) : undefined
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

function parseEnqueueOptions(exchange: Exchange): EnqueueOptions {
  const key = exchange.header('idempotency-key')
  const delay = exchange.header('x-telepathine-delay-ms')
  const attempts = exchange.header('x-telepathine-attempts')
  return {
    ...(key !== undefined && { key }),
    ...(delay !== undefined && { delay: parseInteger('x-telepathine-delay-ms', delay, 0, maxDelayMs) }),
    ...(attempts !== undefined && { attempts: parseInteger('x-telepathine-attempts', attempts, 1, maxAttempts) }),
  }
}
