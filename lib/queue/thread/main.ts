/** The program of an engine's thread; see `client.ts`. */
import { parentPort, workerData } from 'node:worker_threads'
import { TelepathineError } from '../../common/errors.js'
import { codeOf, messageOf } from '../../common/thrown.js'
import { capabilitiesOf, need } from '../capabilities.js'
import type {
  Delivery,
  Engine,
  EngineConsumer,
  EngineControl,
  EngineDirectory,
  EngineLists,
  EngineLock,
  EngineRecords,
  EngineStores,
  EngineValues,
} from '../engine.js'
import {
  type ArgsOf,
  detached,
  Mailbox,
  type ResultOf,
  type ThreadData,
  type ThreadError,
  type ThreadMethod,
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

async function openEngine(data: ThreadData): Promise<Engine> {
  if (data.kind === 'postgres') return (await import('../postgres/own-pools.js')).open(data.config, data.settings)
  const { kind, url, settings } = data
  if (kind === 'jetstream') return (await import('../jetstream/engine.js')).open(url, settings, fail)
  return (await import('../amqp/engine.js')).open(url, settings)
}

async function ifHeld(id: number, act: (delivery: Delivery) => Promise<void>): Promise<void> {
  const delivery = held.get(id)
  if (delivery !== undefined) await act(delivery)
}

/** Settles a delivery, unless it has been settled already. */
async function settle(id: number, act: (delivery: Delivery) => Promise<void>): Promise<void> {
  const delivery = held.get(id)
  if (delivery === undefined) return
  await act(delivery)
  held.delete(id)
}

/** Asks about a delivery. `over` is the answer that ends it, and the one for a delivery that has ended. */
async function ask<T>(id: number, over: T, act: (delivery: Delivery) => Promise<T>): Promise<T> {
  const delivery = held.get(id)
  const result = delivery === undefined ? over : await act(delivery)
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

type Answers = {
  readonly [Method in ThreadMethod]: (args: ArgsOf<Method>, serial: number) => Promise<ResultOf<Method>>
}

function answersOf(engine: Engine): Answers {
  const records = (): EngineRecords => need(engine, 'records', 'the request')
  const values = (): EngineValues => need(engine, 'values', 'the request')
  const stores = (): EngineStores => need(engine, 'stores', 'the request')
  const lists = (): EngineLists => need(engine, 'lists', 'the request')
  const directory = (): EngineDirectory => need(engine, 'directory', 'the request')
  const control = (): EngineControl => need(engine, 'control', 'the request')
  return {
    join: (args) => engine.join(...args),
    add: (args) => engine.add(...args),
    consume: async ([service, concurrency], serial) => {
      const consumer = await engine.consume(service, concurrency, (delivery) => {
        held.set(delivery.id, delivery)
        report({ kind: 'deliver', consumer: serial, delivery: { ...delivery, bytes: detached(delivery.bytes) } })
      })
      consumers.set(serial, consumer)
    },
    stopConsuming: async ([serial]) => {
      await consumers.get(serial)?.stop()
      consumers.delete(serial)
    },
    isCurrent: ([id]) => ask(id, false, (delivery) => engine.isCurrent(delivery)),
    finish: ([id, outcome]) => settle(id, (delivery) => engine.finish(delivery, outcome)),
    requeue: ([id, ...args]) => settle(id, (delivery) => engine.requeue(delivery, ...args)),
    bury: ([id, outcome]) => settle(id, (delivery) => engine.bury(delivery, outcome)),
    outcome: async (args) => detachedIfAny(await engine.outcome(...args)),
    watch: async ([token], serial) => {
      const end = await engine.watch(token, (outcome) => {
        report({ kind: 'outcome', watch: serial, outcome: detachedIfAny(outcome) })
      })
      watches.set(serial, end)
    },
    stopWatching: async ([serial]) => {
      watches.get(serial)?.()
      watches.delete(serial)
    },
    dead: (args) => engine.dead(...args),
    revive: (args) => engine.revive(...args),
    discard: (args) => engine.discard(...args),
    depths: () => engine.depths(),
    putBlob: (args) => engine.putBlob(...args),
    blob: async (args) => detachedIfAny(await engine.blob(...args)),
    dropBlob: (args) => engine.dropBlob(...args),
    lost: async (args) => engine.lost(...args),
    close: () => engine.close(),

    lock: ([name], serial) => lock(engine, serial, name),
    stopLocking: async ([serial]) => lockWaits.get(serial)?.abort(),
    unlock: async ([serial]) => {
      await locks.get(serial)?.release()
      locks.delete(serial)
    },

    'records.all': () => records().all(),
    'records.changes': async (args) => (await records().changes?.(...args)) ?? { mark: '', names: undefined },
    'records.get': (args) => records().get(...args),
    'records.replace': (args) => records().replace(...args),

    'values.get': (args) => values().get(...args),
    'values.replace': (args) => values().replace(...args),
    'values.all': (args) => values().all(...args),
    'values.keys': (args) => values().keys(...args),
    'values.place': async () => (await values().place?.()) ?? '',

    'stores.get': (args) => stores().get(...args),
    'stores.change': (args) => stores().change(...args),
    'stores.keys': (args) => stores().keys(...args),
    'stores.clear': (args) => stores().clear(...args),

    'deduping.add': (args) => need(engine, 'deduping', 'the request').add(...args),

    'lists.page': (args) => lists().page(...args),
    'lists.held': (args) => lists().held(...args),

    'directory.announce': (args) => directory().announce(...args),
    'directory.peers': () => directory().peers(),
    'directory.localAddress': () => directory().localAddress(),

    'notices.receive': async (args) => engine.notices?.receive(...args),
    'notices.refused': async (args) => engine.notices?.refused(...args),

    'control.has': (args) => control().has(...args),
    'control.cancel': async (args) => detachedIfAny(await control().cancel(...args)),
    'control.rules': () => control().rules(),
    'control.setRule': (args) => control().setRule(...args),
    'control.park': ([id]) => ifHeld(id, (delivery) => control().park(delivery)),
    'control.begin': ([id]) => ask(id, false, (delivery) => control().begin(delivery)),
    'control.refund': ([id]) => ifHeld(id, (delivery) => control().refund(delivery)),
    'control.readiness': ([id, after]) => ask(id, 'waits', (delivery) => control().readiness(delivery, after)),
  }
}

/** Answers a request. Never rejects. */
async function answer<Method extends ThreadMethod>(answers: Answers, request: ThreadRequest<Method>): Promise<void> {
  const { serial, method, args } = request
  try {
    report({ kind: 'done', serial, result: await answers[method](args, serial) })
  } catch (error) {
    report({ kind: 'failed', serial, error: encodeError(error) })
  }
}

function encodeError(error: unknown): ThreadError {
  const code = codeOf(error)
  const isKnown = error instanceof TelepathineError || code === 'ERR_MODULE_NOT_FOUND'
  return { code: isKnown ? String(code) : 'ERR_QUEUE', message: messageOf(error) }
}

try {
  const engine = await openEngine(workerData as ThreadData)
  engine.control?.onCancel((delivery) => report({ kind: 'cancelled', delivery }))
  engine.notices?.listen((notice) => report({ kind: 'notice', notice }))
  const answers = answersOf(engine)
  port.on('message', (requests: readonly ThreadRequest[]) => {
    for (const request of requests) void answer(answers, request)
  })
  const { priorityMax, notices, setup } = engine
  report({ kind: 'open', priorityMax, capabilities: capabilitiesOf(engine), process: notices?.process, setup })
} catch (error) {
  report({ kind: 'failed', serial: 0, error: encodeError(error) })
}
