import { Worker, type WorkerOptions } from 'node:worker_threads'
import { retry, type RetryPolicy } from '../../common/async/retry.js'
import { sleep } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError, type ErrorCode } from '../../common/errors.js'
import { packagedProgram } from '../../common/packaged.js'
import { systemClock } from '../../common/time/clock.js'
import type {
  AddResult,
  CancelListener,
  Capability,
  Counting,
  DeadLetter,
  Delivery,
  Depth,
  DiscardResult,
  Engine,
  EngineConsumer,
  EngineControl,
  EngineDeduping,
  EngineDirectory,
  EngineLists,
  EngineLock,
  EngineLocks,
  EngineNotices,
  EngineRecord,
  EngineRecords,
  EngineStores,
  EngineValues,
  LockRequest,
  NewJob,
  OutcomeListener,
  QueueNotice,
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

const log = createDebug('telepathine:queue')

interface PendingRequest {
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

/** A consumer or a watch, which a new thread has to begin again. */
interface Subscription<T> {
  /** Sends the request that begins it. */
  readonly begin: () => Promise<void>
  readonly listener: T
  /** The serial of the last request that began it; 0 before the first. */
  serial: number
}

/** How a failed thread is replaced. The pauses do not keep the process alive, as all pending requests were rejected. */
const recovery: RetryPolicy = {
  timers: systemClock,
  pauseMs: 100,
  pauseMsMax: 5_000,
  failed: (error) => log('%O', error),
}

/** Opens an engine in a thread. Rejects with the error of the engine's own `open`. */
export async function openThread(data: ThreadData): Promise<Engine> {
  const engine = new ThreadEngine(() => newWorker({ workerData: data, name: `telepathine ${data.kind}` }))
  try {
    await engine.opened
    return engine
  } catch (error) {
    await engine.close()
    throw error
  }
}

/**
 * The thread imports its program, as it may inherit `--input-type`, which allows no file. It does not inherit a loader
 * for TypeScript, so one is loaded first when the sources are not compiled.
 */
function newWorker(options: WorkerOptions): Worker {
  const program = packagedProgram('queue/thread/main.js')
  let load = `import(${JSON.stringify(program.href)})`
  if (program.pathname.endsWith('.ts')) {
    // webpack would look for a literal name, and refuse the package without it
    const loader = JSON.stringify(import.meta.resolve(['tsx', 'esm/api'].join('/')))
    load = `import(${loader}).then(({ register }) => { register(); return ${load} })`
  }
  return new Worker(load, { ...options, eval: true })
}

/**
 * An engine in a thread of its own, for engines that talk to a server. The thread answers heartbeats and extends
 * leases even while a handler blocks the event loop of the peer.
 *
 * If the thread fails, pending requests are rejected and another thread takes over. It begins the consumers and watches
 * again. The server delivers again what the failed thread held.
 */
export class ThreadEngine implements Engine {
  priorityMax = 0
  setup: unknown
  // missing until the thread reports that its engine has them
  locks?: EngineLocks
  records?: EngineRecords
  values?: EngineValues
  stores?: EngineStores
  control?: EngineControl
  deduping?: EngineDeduping
  lists?: EngineLists
  directory?: EngineDirectory
  notices?: EngineNotices
  readonly opened: Promise<void>
  readonly #start: () => Worker
  /** Requests without an answer, by serial; 0 is the opening. Bounded by what the peer requests at a time. */
  readonly #pending = new Map<number, PendingRequest>()
  readonly #consumers = new Map<number, Subscription<(delivery: Delivery) => void>>()
  readonly #watches = new Map<number, Subscription<OutcomeListener>>()
  /** Called when the lock with that serial is lost. */
  readonly #locks = new Map<number, LockRequest['lost']>()
  readonly #cancelListeners = new Set<CancelListener>()
  readonly #noticeListeners = new Set<(notice: QueueNotice) => void>()
  /** The peers in the directory, which a new thread has to announce again. */
  readonly #announced = new Set<string>()
  #worker: Worker
  #mailbox: Mailbox<ThreadRequest>
  /** Deliveries of the current thread, as another one does not know them. */
  #deliveries = new WeakSet<Delivery>()
  #peer: string | undefined
  /** See {@link EngineNotices.process}. */
  #process = ''
  #serials = 0
  /** Why requests are rejected; undefined while the thread works. */
  #fault: TelepathineError | undefined
  #isOpened = false
  #isClosed = false

  constructor(start: () => Worker) {
    this.#start = start
    this.#worker = start()
    this.#mailbox = new Mailbox(this.#worker)
    this.opened = this.#listen(this.#worker)
  }

  join(peer: string): Promise<void> {
    this.#peer = peer
    return this.#request('join', peer)
  }

  add(job: NewJob): Promise<AddResult> {
    return this.#request('add', { ...job, bytes: detached(job.bytes) })
  }

  async consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    const consumer = { begin: () => this.#request('consume', service, concurrency), listener: deliver, serial: 0 }
    await this.#subscribe(this.#consumers, consumer)
    return {
      stop: async () => {
        await this.#request('stopConsuming', consumer.serial).catch(() => undefined)
        this.#consumers.delete(consumer.serial)
      },
    }
  }

  async isCurrent(delivery: Delivery): Promise<boolean> {
    return this.#holds(delivery) && this.#request('isCurrent', delivery.id)
  }

  async finish(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    if (!this.#holds(delivery)) throw this.#lostError(delivery)
    return this.#request('finish', delivery.id, detached(outcome))
  }

  async requeue(delivery: Delivery, delayMs: number, counting: Counting): Promise<void> {
    if (this.#holds(delivery)) return this.#request('requeue', delivery.id, delayMs, counting)
  }

  async bury(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    if (!this.#holds(delivery)) throw this.#lostError(delivery)
    return this.#request('bury', delivery.id, detached(outcome))
  }

  outcome(token: string): Promise<Uint8Array | undefined> {
    return this.#request('outcome', token)
  }

  async watch(token: string, listener: OutcomeListener): Promise<() => void> {
    const watch = { begin: () => this.#request('watch', token), listener, serial: 0 }
    await this.#subscribe(this.#watches, watch)
    return () => {
      this.#watches.delete(watch.serial)
      this.#request('stopWatching', watch.serial).catch(() => undefined)
    }
  }

  dead(service: string, limit: number): Promise<DeadLetter[]> {
    return this.#request('dead', service, limit)
  }

  revive(token: string): Promise<boolean> {
    return this.#request('revive', token)
  }

  discard(token: string, outcome: Uint8Array): Promise<DiscardResult> {
    return this.#request('discard', token, detached(outcome))
  }

  depths(): Promise<Depth[]> {
    return this.#request('depths')
  }

  putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    return this.#request('putBlob', id, detached(bytes), expires)
  }

  blob(id: string): Promise<Uint8Array | undefined> {
    return this.#request('blob', id)
  }

  dropBlob(id: string): Promise<void> {
    return this.#request('dropBlob', id)
  }

  async #lock({ name, signal, lost }: LockRequest): Promise<EngineLock | undefined> {
    const serial = this.#serials + 1
    const stopWaiting = (): void => void this.#request('stopLocking', serial).catch(() => undefined)
    this.#locks.set(serial, lost)
    let token: number | undefined
    try {
      const requested = this.#request('lock', name)
      if (signal.aborted) stopWaiting()
      else signal.addEventListener('abort', stopWaiting)
      token = await requested
    } finally {
      signal.removeEventListener('abort', stopWaiting)
      if (token === undefined) this.#locks.delete(serial)
    }
    if (token === undefined) return undefined
    return {
      token,
      release: async () => {
        // a failed thread's locks pass on by themselves
        if (this.#locks.delete(serial)) await this.#request('unlock', serial).catch(() => undefined)
      },
    }
  }

  #replace(record: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined> {
    const { bytes } = record
    const detachedJobs = jobs.map((job) => ({ ...job, bytes: detached(job.bytes) }))
    return this.#request('records.replace', { ...record, bytes: bytes && detached(bytes) }, detachedJobs)
  }

  lost(peer: string): void {
    this.#request('lost', peer).catch(() => undefined)
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    // before it has opened the engine, the thread reads no requests
    if (this.#isOpened) await this.#request('close').catch(() => undefined)
    await this.#worker.terminate()
    this.#threadEnded(this.#worker, 'the queue was closed')
  }

  // ---- the thread

  /** Resolves when the thread has opened its engine. */
  #listen(worker: Worker): Promise<void> {
    worker.on('message', (reports: readonly ThreadReport[]) => {
      if (worker === this.#worker) for (const report of reports) this.#receive(report)
    })
    worker.on('error', (error) => this.#threadEnded(worker, `the queue's thread failed: ${error.message}`))
    worker.on('exit', () => this.#threadEnded(worker, `the queue's thread ended`))
    return new Promise((resolve, reject) => {
      this.#pending.set(0, {
        resolve: () => {
          this.#isOpened = true
          this.#fault = undefined
          resolve()
        },
        reject,
      })
    })
  }

  #threadEnded(worker: Worker, why: string): void {
    if (worker !== this.#worker) return
    const isFirst = this.#fault === undefined
    if (isFirst || this.#isClosed) {
      this.#fault = new TelepathineError('ERR_QUEUE', this.#isClosed ? 'the queue was closed' : why)
    }
    for (const { reject } of this.#pending.values()) reject(this.#fault)
    this.#pending.clear()
    this.#deliveries = new WeakSet()
    for (const lost of this.#locks.values()) lost((this.#fault as TelepathineError).message)
    this.#locks.clear()
    if (isFirst && this.#isOpened && !this.#isClosed) void this.#replaceThread()
  }

  async #replaceThread(): Promise<void> {
    await sleep(recovery.timers, recovery.pauseMs)
    await retry(() => this.#startThread(), { ...recovery, pauseMs: 2 * recovery.pauseMs })
    if (this.#isClosed) return
    const worker = this.#worker
    const peer = this.#peer
    // first `join`, which returns the failed thread's jobs to the queue; the consumers do not wait for its answer
    if (peer !== undefined) void this.#persist(worker, () => this.#request('join', peer))
    for (const name of this.#announced) void this.#persist(worker, () => this.#request('directory.announce', name))
    for (const [endMethod, all] of [
      ['stopConsuming', this.#consumers],
      ['stopWatching', this.#watches],
    ] as const) {
      // a copy, as each moves to a new serial
      const subscriptions = [...all.values()]
      for (const subscription of subscriptions) {
        void this.#persist(worker, async () => {
          if (all.get(subscription.serial) !== subscription) return
          await this.#subscribe(all, subscription)
          // it was ended meanwhile
          if (all.get(subscription.serial) !== subscription) {
            await this.#request(endMethod, subscription.serial)
          }
        })
      }
    }
  }

  async #startThread(): Promise<void> {
    if (this.#isClosed) return
    const worker = this.#start()
    worker.unref()
    this.#worker = worker
    this.#mailbox = new Mailbox(worker)
    try {
      await this.#listen(worker)
    } catch (error) {
      await worker.terminate()
      throw error
    }
  }

  /** Repeats a request until it succeeds, or the thread has ended. */
  #persist(worker: Worker, act: () => Promise<unknown>): Promise<void> {
    return retry(async () => {
      if (worker === this.#worker && this.#fault === undefined) await act()
    }, recovery)
  }

  #request<Method extends ThreadMethod>(method: Method, ...args: ArgsOf<Method>): Promise<ResultOf<Method>> {
    return new Promise((resolve, reject) => {
      if (this.#fault !== undefined) return reject(this.#fault)
      const serial = ++this.#serials
      // the thread keeps the process alive only while requests are pending
      if (this.#pending.size === 0) this.#worker.ref()
      this.#pending.set(serial, { resolve: resolve as (result: unknown) => void, reject })
      this.#mailbox.send({ serial, method, args })
    })
  }

  /** Offers the capabilities of the thread's engine. */
  #offer(capabilities: readonly Capability[]): void {
    if (capabilities.includes('locks')) this.locks = { lock: (request) => this.#lock(request) }
    if (capabilities.includes('records')) {
      this.records = {
        all: () => this.#request('records.all'),
        changes: (mark) => this.#request('records.changes', mark),
        get: (name) => this.#request('records.get', name),
        replace: (record, jobs) => this.#replace(record, jobs),
      }
    }
    if (capabilities.includes('values')) {
      this.values = {
        get: (group, key) => this.#request('values.get', group, key),
        replace: (group, key, revision, bytes) =>
          this.#request('values.replace', group, key, revision, bytes && detached(bytes)),
        all: (group) => this.#request('values.all', group),
        keys: (group, after, limit) => this.#request('values.keys', group, after, limit),
        place: () => this.#request('values.place'),
      }
    }
    if (capabilities.includes('stores')) {
      this.stores = {
        get: (store, key) => this.#request('stores.get', store, key),
        change: (store, key, { value, ...rest }) =>
          this.#request('stores.change', store, key, {
            ...rest,
            value: value && { ...value, bytes: detached(value.bytes) },
          }),
        keys: (range) => this.#request('stores.keys', range),
        clear: (range) => this.#request('stores.clear', range),
      }
    }
    if (capabilities.includes('deduping')) {
      this.deduping = { add: (job) => this.#request('deduping.add', { ...job, bytes: detached(job.bytes) }) }
    }
    if (capabilities.includes('lists')) {
      this.lists = {
        page: (...args) => this.#request('lists.page', ...args),
        held: (service) => this.#request('lists.held', service),
      }
    }
    if (capabilities.includes('directory')) {
      this.directory = {
        announce: (peer) => {
          this.#announced.add(peer)
          return this.#request('directory.announce', peer)
        },
        peers: () => this.#request('directory.peers'),
        localAddress: () => this.#request('directory.localAddress'),
      }
    }
    if (capabilities.includes('notices')) {
      const processOf = (): string => this.#process
      this.notices = {
        get process() {
          return processOf()
        },
        listen: (listener) => {
          this.#noticeListeners.add(listener)
          return () => void this.#noticeListeners.delete(listener)
        },
        receive: (notice) => void this.#request('notices.receive', notice).catch(() => undefined),
        refused: (process) => void this.#request('notices.refused', process).catch(() => undefined),
      }
    }
    if (capabilities.includes('control')) {
      this.control = {
        has: (token) => this.#request('control.has', token),
        cancel: (token, outcome) => this.#request('control.cancel', token, detached(outcome)),
        onCancel: (listener) => {
          this.#cancelListeners.add(listener)
          return () => void this.#cancelListeners.delete(listener)
        },
        rules: () => this.#request('control.rules'),
        setRule: (service, change) => this.#request('control.setRule', service, change),
        park: async (delivery) => (this.#holds(delivery) ? this.#request('control.park', delivery.id) : undefined),
        begin: async (delivery) => this.#holds(delivery) && this.#request('control.begin', delivery.id),
        refund: async (delivery) => (this.#holds(delivery) ? this.#request('control.refund', delivery.id) : undefined),
        readiness: async (delivery, after) =>
          this.#holds(delivery) ? this.#request('control.readiness', delivery.id, after) : 'waits',
      }
    }
  }

  /** False once the thread that delivered a job has failed: the job is back in the queue then. */
  #holds(delivery: Delivery): boolean {
    return this.#deliveries.has(delivery)
  }

  #receive(report: ThreadReport): void {
    switch (report.kind) {
      case 'open':
        this.priorityMax = report.priorityMax
        this.setup = report.setup
        this.#process = report.process ?? ''
        this.#offer(report.capabilities)
        return this.#settle(0)?.resolve(undefined)
      case 'done':
        return this.#settle(report.serial)?.resolve(report.result)
      case 'failed':
        return this.#settle(report.serial)?.reject(decodeError(report.error))
      case 'deliver': {
        const { delivery } = report
        this.#deliveries.add(delivery)
        const consumer = this.#consumers.get(report.consumer)
        if (consumer !== undefined) return consumer.listener(delivery)
        // the consumer was stopped while the message was on its way
        return void this.requeue(delivery, 0, 'uncounted').catch(() => undefined)
      }
      case 'outcome':
        return this.#watches.get(report.watch)?.listener(report.outcome)
      case 'cancelled':
        // after the callers have acted on earlier answers about the job
        return void setImmediate(() => {
          for (const listener of this.#cancelListeners) listener(report.delivery)
        })
      case 'notice':
        return this.#noticeListeners.forEach((listener) => listener(report.notice))
      case 'lost':
        return this.#locks.get(report.lock)?.(report.why)
      default:
    }
  }

  /**
   * Begins a subscription. It is registered first, as deliveries may arrive before the answer. If the request fails, a
   * new subscription is removed; an older one stays, to be begun again.
   */
  async #subscribe(all: Map<number, Subscription<unknown>>, subscription: Subscription<unknown>): Promise<void> {
    const { serial: before } = subscription
    all.delete(before)
    subscription.serial = this.#serials + 1
    all.set(subscription.serial, subscription)
    try {
      await subscription.begin()
    } catch (error) {
      if (before === 0) all.delete(subscription.serial)
      throw error
    }
  }

  #settle(serial: number): PendingRequest | undefined {
    const request = this.#pending.get(serial)
    this.#pending.delete(serial)
    if (this.#pending.size === 0) this.#worker.unref()
    return request
  }

  /** Why an outcome cannot be stored. The dispatcher retries after `ERR_QUEUE`, but not after this error. */
  #lostError({ token }: Delivery): TelepathineError {
    if (this.#isClosed && this.#fault !== undefined) return this.#fault
    return new TelepathineError('ERR_PEER_LOST', `the queue's thread that held ${token} failed: it is delivered again`)
  }
}

function decodeError({ code, message }: ThreadError): Error {
  if (code === 'ERR_MODULE_NOT_FOUND') return Object.assign(new Error(message), { code })
  return new TelepathineError(code as ErrorCode, message)
}
