/** The program of an engine's thread; see `client.ts`. */
import { parentPort, workerData } from 'node:worker_threads'
import { TelepathineError } from '../../common/errors.js'
import { capabilitiesOf } from '../capabilities.js'
import type { Delivery, Engine, EngineConsumer, EngineLock } from '../engine.js'
import {
  detached,
  Mailbox,
  type ThreadData,
  type ThreadError,
  type ThreadReport,
  type ThreadRequest,
} from './messages.js'

const port = parentPort
if (port === null) throw new Error('must run in a worker thread')

const consumers = new Map<number, EngineConsumer>()
/** Functions that end watches. */
const watches = new Map<number, () => void>()
const held = new Map<number, Delivery>()
/** Locks that are held, and functions that end the wait for others. */
const locks = new Map<number, EngineLock>()
const lockWaits = new Map<number, AbortController>()

const mailbox = new Mailbox<ThreadReport>(port)
const report = (what: ThreadReport): void => mailbox.send(what)

const detachedIfAny = (bytes: Uint8Array | undefined): Uint8Array | undefined => bytes && detached(bytes)

/** Ends the thread by an uncaught error, so that the peer replaces it. */
function fail(why: Error): void {
  setImmediate(() => {
    throw why
  })
}

async function openEngine({ kind, url, settings }: ThreadData): Promise<Engine> {
  if (kind === 'jetstream') return (await import('../jetstream/engine.js')).open(url, settings, fail)
  return (await import('../amqp/engine.js')).open(url, settings)
}

/** Settles a delivery, unless it has been settled already. */
async function settle(id: number, act: (delivery: Delivery) => Promise<void>): Promise<void> {
  const delivery = held.get(id)
  if (delivery === undefined) return
  await act(delivery)
  held.delete(id)
}

/** Asks about a delivery. `over` is the answer that ends it, and the one for a delivery that has ended. */
async function ask<T>(id: number, over: T, act: (delivery: Delivery) => Promise<T> | undefined): Promise<T> {
  const delivery = held.get(id)
  const result = (delivery && (await act(delivery))) ?? over
  if (result === over) held.delete(id)
  return result
}

/** Resolves to the token; undefined if the wait was ended. */
async function lock(engine: Engine, serial: number, name: string): Promise<number | undefined> {
  const wait = new AbortController()
  lockWaits.set(serial, wait)
  try {
    const lost = (why: string): void => report({ kind: 'lost', lock: serial, why })
    const found = await engine.locks?.lock({ name, signal: wait.signal, lost })
    if (found !== undefined) locks.set(serial, found)
    return found?.token
  } finally {
    lockWaits.delete(serial)
  }
}

async function answer(engine: Engine, { serial, method, args }: ThreadRequest): Promise<unknown> {
  const [first, second, third] = args as [never, never, never]
  switch (method) {
    case 'join':
      return engine.join(first)
    case 'add':
      return engine.add(first)
    case 'consume': {
      const consumer = await engine.consume(first, second, (delivery) => {
        held.set(delivery.id, delivery)
        report({ kind: 'deliver', consumer: serial, delivery: { ...delivery, bytes: detached(delivery.bytes) } })
      })
      return void consumers.set(serial, consumer)
    }
    case 'stopConsuming':
      await consumers.get(first)?.stop()
      return void consumers.delete(first)
    case 'isCurrent':
      return ask(first, false, (delivery) => engine.isCurrent(delivery))
    case 'finish':
      return settle(first, (delivery) => engine.finish(delivery, second))
    case 'requeue':
      return settle(first, (delivery) => engine.requeue(delivery, second, third))
    case 'bury':
      return settle(first, (delivery) => engine.bury(delivery, second))
    case 'outcome':
      return detachedIfAny(await engine.outcome(first))
    case 'rules':
      return engine.control?.rules()
    case 'setRule':
      return engine.control?.setRule(first, second)
    case 'park':
    case 'refund': {
      const delivery = held.get(first)
      return delivery && engine.control?.[method](delivery)
    }
    case 'begin':
      return ask(first, false, (delivery) => engine.control?.begin(delivery))
    case 'readiness':
      return ask(first, 'waits', (delivery) => engine.control?.readiness(delivery, second))
    case 'has':
      return engine.control?.has(first)
    case 'watch':
      return void watches.set(
        serial,
        await engine.watch(first, (outcome) => {
          report({ kind: 'outcome', watch: serial, outcome: detachedIfAny(outcome) })
        }),
      )
    case 'stopWatching':
      watches.get(first)?.()
      return void watches.delete(first)
    case 'lock':
      return lock(engine, serial, first)
    case 'stopLocking':
      return lockWaits.get(first)?.abort()
    case 'unlock':
      await locks.get(first)?.release()
      return void locks.delete(first)
    case 'cancel':
      return detachedIfAny(await engine.control?.cancel(first, second))
    case 'records':
      return engine.records?.all()
    case 'record':
      return engine.records?.get(first)
    case 'replace':
      return engine.records?.replace(first, second)
    case 'dead':
      return engine.dead(first, second)
    case 'revive':
      return engine.revive(first)
    case 'discard':
      return engine.discard(first, second)
    case 'depths':
      return engine.depths()
    case 'putBlob':
      return engine.putBlob(first, second, third)
    case 'blob':
      return detachedIfAny(await engine.blob(first))
    case 'dropBlob':
      return engine.dropBlob(first)
    case 'lost':
      return engine.lost(first)
    case 'close':
      return engine.close()
    default:
      throw new TelepathineError('ERR_QUEUE', `the queue's thread has no method ${method}`)
  }
}

function encodeError(error: unknown): ThreadError {
  const { code, message } = error as Partial<NodeJS.ErrnoException>
  const isKnown = error instanceof TelepathineError || code === 'ERR_MODULE_NOT_FOUND'
  return { code: isKnown ? String(code) : 'ERR_QUEUE', message: message ?? String(error) }
}

try {
  const engine = await openEngine(workerData as ThreadData)
  engine.control?.onCancel((delivery) => report({ kind: 'cancelled', delivery }))
  port.on('message', (requests: readonly ThreadRequest[]) => {
    for (const request of requests) {
      const { serial } = request
      answer(engine, request).then(
        (result) => report({ kind: 'done', serial, result }),
        (error: unknown) => report({ kind: 'failed', serial, error: encodeError(error) }),
      )
    }
  })
  report({ kind: 'open', priorityMax: engine.priorityMax, capabilities: capabilitiesOf(engine) })
} catch (error) {
  report({ kind: 'failed', serial: 0, error: encodeError(error) })
}
