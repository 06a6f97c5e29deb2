import { invalidArgument } from '../common/arguments.js'
import type { CallOptions, Dispatcher, EnqueueOptions } from '../work/index.js'
import { parseCallSettings } from '../work/options.js'
import { HTTPError } from './errors.js'
import type { Exchange } from './exchange.js'
import {
  booleanParameter,
  choiceParameter,
  durationParameter,
  integerParameter,
  type Parameter,
  rawParameter,
  stringParameter,
} from './parameters.js'
import { ineffectiveParameter } from './validation.js'

const dayMs = 86_400_000

const key = stringParameter('Idempotency-Key')
const timeout = durationParameter('X-Telepathine-Timeout-Ms', 1, dayMs)
const target = stringParameter('X-Telepathine-Target')
const tags: Parameter<string[]> = {
  name: 'X-Telepathine-Tags',
  schema: { type: 'string' },
  parse(text) {
    const list = text.split(',').flatMap((tag) => tag.trim() || [])
    if (list.length === 0) throw invalidArgument(tags.name, text, 'omitted or a comma-separated list of tags')
    return list
  },
}
const select = choiceParameter('X-Telepathine-Select', ['p2c', 'least-loaded', 'random', 'round-robin', 'all'])
const idempotent = booleanParameter('X-Telepathine-Idempotent')
const durable = booleanParameter('X-Telepathine-Durable')
const delay = durationParameter('X-Telepathine-Delay-Ms', 0, 366 * dayMs)
const attempts = integerParameter('X-Telepathine-Attempts', 1, 1_000)
const group = stringParameter('X-Telepathine-Group')

/** The headers of the routes that run a task. */
export const taskHeaders: readonly Parameter[] = [
  rawParameter('Prefer'),
  key,
  timeout,
  target,
  tags,
  select,
  idempotent,
  durable,
  delay,
  attempts,
  group,
]

/**
 * Whether a task should be stored in the queue instead of being sent directly to a worker. If the headers ask for
 * neither, the task is stored if the client sent `Prefer: respond-async` and the service has durable workers.
 *
 * @throws HTTPError 400 if the headers ask for both
 */
export function isDurableTask(work: Dispatcher, exchange: Exchange, name: string): boolean {
  const firstGiven = (...headers: Parameter[]) => headers.find((each) => exchange.get(each) !== undefined)?.name
  const isDurable = exchange.get(durable)
  const queueHeader = isDurable === true ? `${durable.name}: true` : firstGiven(delay, attempts, group)
  // Any worker can take a job from the queue, so selecting a worker requires a direct call.
  const directHeader = isDurable === false ? `${durable.name}: false` : firstGiven(target, tags, select)
  if (queueHeader !== undefined && directHeader !== undefined) {
    const conflict = `${queueHeader} enqueues the task, but ${directHeader} requires a direct call`
    throw new HTTPError(400, 'ERR_OPTION', `${conflict}: remove one of them`)
  }
  if (directHeader !== undefined) return false
  return queueHeader !== undefined || (exchange.prefers('respond-async') && work.hasQueue && work.isDurable(name))
}

/** Returns the options for a task that is stored in the queue. */
export function getEnqueueOptions(exchange: Exchange): EnqueueOptions {
  if (exchange.get(timeout) !== undefined) {
    const remedy = `remove it, or make a direct call with ${durable.name}: false`
    throw ineffectiveParameter(timeout, 'on a task that is enqueued', remedy)
  }
  return {
    key: exchange.get(key),
    delay: exchange.get(delay),
    attempts: exchange.get(attempts),
    group: exchange.get(group),
  }
}

/**
 * Returns the options for a direct call. They are fully validated, because with `Prefer: respond-async` the response is
 * sent before the call can fail.
 */
export function getCallOptions(exchange: Exchange): CallOptions {
  const options = {
    timeout: exchange.get(timeout),
    target: exchange.get(target),
    tags: exchange.get(tags),
    select: exchange.get(select),
    idempotent: exchange.get(idempotent),
    key: exchange.get(key),
  }
  parseCallSettings(options)
  if (options.select === 'all' && !isPush(exchange)) {
    const unused = options.key === undefined ? options.idempotent && idempotent : key
    if (unused) throw ineffectiveParameter(unused, `with ${select.name}: all`)
  }
  return options
}

/** Whether the client only waits until a worker has accepted its direct call. */
export function isPush(exchange: Exchange): boolean {
  return exchange.prefers('return=minimal') && !exchange.prefers('respond-async')
}
