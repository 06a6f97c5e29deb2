/** The entry point of an engine's worker thread; see `client.ts`. */
import { parentPort, workerData } from 'node:worker_threads'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import type { Delivery, Engine, EngineConsumer, EngineLock } from '../engine.js'
import { getFailureInfo } from '../failures.js'
import {
  type CallbackMethods,
  MessageBatcher,
  type ThreadData,
  type ThreadError,
  type ThreadReport,
  type ThreadRequest,
} from './messages.js'
import { type AnyMethod, type DeliveryRule, deliveryRules, collectMethods } from './methods.js'
import { applyNetworkDefaults } from './network-defaults.js'

const port = parentPort
if (port === null) throw new Error('must run in a worker thread')

const consumers = new Map<number, EngineConsumer>()
/** The functions that stop each watch, by request serial number. */
const watches = new Map<number, () => void>()
const heldDeliveries = new Map<number, Delivery>()
/**
 * The held locks (`locks`) and the controllers that abort pending lock requests (`lockAbortControllers`), by request
 * serial number.
 */
const locks = new Map<number, EngineLock>()
const lockAbortControllers = new Map<number, AbortController>()

const reportBatcher = new MessageBatcher<ThreadReport>(port)
const report = (what: ThreadReport): void => reportBatcher.send(what)

/** Crashes this thread with an uncaught error, so that `ThreadClient` replaces it. */
function crashThread(why: Error): void {
  setImmediate(() => {
    throw why
  })
}

async function openEngine(data: ThreadData): Promise<Engine> {
  applyNetworkDefaults(data.network)
  // A lease keeper has none of an engine's methods that need special handling, so it can be proxied in the same way.
  if (data.kind === 'postgres') return (await import('../postgres/lease-thread.js')).open(data) as never
  const { kind, url, settings } = data
  if (kind === 'jetstream') return (await import('../jetstream/engine.js')).open(url, settings, crashThread)
  return (await import('../amqp/engine.js')).open(url, settings)
}

async function callWithDelivery(
  method: AnyMethod,
  rule: DeliveryRule,
  [id, ...args]: readonly unknown[],
): Promise<unknown> {
  const delivery = heldDeliveries.get(id as number)
  if (delivery === undefined) return rule.resultIfEnded
  const result = await method(delivery, ...args)
  if (rule.endsDelivery(result)) heldDeliveries.delete(delivery.id)
  return result
}

/** Waits for a lock. Resolves to its fencing token, or to undefined if the wait was aborted. */
async function lock(engine: Engine, serial: number, name: string): Promise<number | undefined> {
  const wait = new AbortController()
  lockAbortControllers.set(serial, wait)
  try {
    const lost = (why: string): void => report({ kind: 'lost', lock: serial, why })
    const found = await engine.locks?.lock({ name, signal: wait.signal, lost })
    if (found !== undefined) locks.set(serial, found)
    return found?.token
  } finally {
    lockAbortControllers.delete(serial)
  }
}

type RequestHandler<Args = readonly unknown[], Result = unknown> = (args: Args, serial: number) => Result
type CallbackHandlers = {
  readonly [Name in keyof CallbackMethods]: RequestHandler<
    Parameters<CallbackMethods[Name]>,
    Promise<ReturnType<CallbackMethods[Name]>>
  >
}

function createHandlers(engine: Engine, methods: ReadonlyMap<string, AnyMethod>): Record<string, RequestHandler> {
  const handlers: Record<string, RequestHandler> = {}
  for (const [path, method] of methods) {
    const rule = deliveryRules[path]
    handlers[path] = (args) => (rule === undefined ? method(...args) : callWithDelivery(method, rule, args))
  }
  return Object.assign(handlers, createCallbackHandlers(engine))
}

function createCallbackHandlers(engine: Engine): CallbackHandlers {
  return {
    consume: async ([service, concurrency], serial) => {
      const consumer = await engine.consume(service, concurrency, (delivery) => {
        heldDeliveries.set(delivery.id, delivery)
        report({ kind: 'deliver', consumer: serial, delivery })
      })
      consumers.set(serial, consumer)
    },
    stopConsuming: async ([serial]) => {
      await consumers.get(serial)?.stop()
      consumers.delete(serial)
    },
    watch: async ([token], serial) => {
      const end = await engine.watch(token, (outcome) => {
        report({ kind: 'outcome', watch: serial, outcome })
      })
      watches.set(serial, end)
    },
    stopWatching: async ([serial]) => {
      watches.get(serial)?.()
      watches.delete(serial)
    },
    lock: ([name], serial) => lock(engine, serial, name),
    stopLocking: async ([serial]) => lockAbortControllers.get(serial)?.abort(),
    unlock: async ([serial]) => {
      await locks.get(serial)?.release()
      locks.delete(serial)
    },
  }
}

/** Handles a request, and sends back its result or error. Never rejects. */
async function handleRequest(
  handlers: Record<string, RequestHandler>,
  { serial, method, args }: ThreadRequest,
): Promise<void> {
  try {
    report({ kind: 'done', serial, result: await (handlers[method] as RequestHandler)(args, serial) })
  } catch (error) {
    report({ kind: 'failed', serial, error: encodeError(error) })
  }
}

function encodeError(error: unknown): ThreadError {
  const code = errorCodeOf(error)
  const isKnown = error instanceof TelepathineError || code === 'ERR_MODULE_NOT_FOUND'
  return { code: isKnown ? String(code) : 'ERR_QUEUE', message: errorMessage(error), ...getFailureInfo(error) }
}

try {
  const engine = await openEngine(workerData as ThreadData)
  engine.control?.onCancel((delivery) => report({ kind: 'cancelled', delivery }))
  const methods = collectMethods(engine)
  const handlers = createHandlers(engine, methods)
  port.on('message', (requests: readonly ThreadRequest[]) => {
    for (const request of requests) void handleRequest(handlers, request)
  })
  report({ kind: 'open', maxPriority: engine.maxPriority, methods: [...methods.keys()] })
} catch (error) {
  report({ kind: 'failed', serial: 0, error: encodeError(error) })
}
