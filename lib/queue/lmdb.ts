/**
 * The embedded engine: a folder on this machine, stored by LMDB. Every process that uses the queue opens the folder
 * itself. LMDB's writers take turns by a lock that survives their death. So no process owns the queue, and none has to
 * take over when another fails. Any other process returns the jobs of a dead one to the queue.
 *
 * - `ledger.ts` stores jobs and outcomes as entries of a sorted table; `writer.ts` groups changes into transactions
 * - `locktable.ts` has the locks, and `locallocks.ts` the requests of this process for them
 * - `recordtable.ts` has the schedules
 * - `environment.ts` is the LMDB folder that this process has open; `opening.ts` prevents commits while one opens it
 * - `neighbours.ts` connects the processes with each other, by the sockets in `sockets.ts`
 *
 * A transaction runs in the event loop, and LMDB takes the writers' lock before it. A handler that blocks the loop at
 * that moment, or a stopped process, therefore delays the writes of all other processes until it continues. Nothing is
 * lost by that. A thread for this engine would avoid it, at the cost of messages between threads for every job.
 */
import { unlink } from 'node:fs/promises'
import { createDebug } from '../common/debug.js'
import { TelepathineError } from '../gossip/errors.js'
import type {
  DeadLetter, Delivery, Depth, Engine, EngineBackup, EngineConsumer, EngineControl, EngineLists, EngineLocks,
  EngineRecord, EngineRecords, EngineSettings, NewJob, OutcomeListener,
} from './engine.js'
import { type Database, type Environment, type EnvironmentShare, folderAt, openEnvironment } from './environment.js'
import { type HeldJob, Ledger, priorityMax } from './ledger.js'
import { LocalLocks } from './locallocks.js'
import { LockTable } from './locktable.js'
import { RecordTable } from './recordtable.js'
import { lookLine, Neighbours } from './neighbours.js'
import { Gate } from './opening.js'
import { type Step, Writer } from './writer.js'

const log = createDebug('telepathine:queue')

/** Most processes that have a queue open. Each takes 64 bytes in the lock file, which is allocated at once. */
const processesMax = 4_096
/** Longest delay of a timer. */
const delayMsMax = 2 ** 31 - 1
/** Pause before a failed step is tried again. */
const againMs = 1_000

interface LocalConsumer {
  readonly service: string
  readonly deliver: (delivery: Delivery) => void
  /** How many more jobs it may hold. */
  free: number
  isTaking: boolean
  isStopped: boolean
  /** Whether a job was settled that the current take does not know of, so that another take must follow. */
  isTakeDue: boolean
  /** Called when the current take has ended. */
  readonly onIdle: (() => void)[]
}

interface LocalDelivery extends Delivery {
  readonly held: HeldJob
  consumer: LocalConsumer
  /** Whether it no longer counts against the consumer, as its settlement is committed or being committed. */
  isFree: boolean
}

/** Opens a queue in a folder. @throws TelepathineError `ERR_QUEUE` by rejection if it cannot be opened */
export async function open(path: string, { keepMs }: EngineSettings): Promise<Engine> {
  const gate = new Gate()
  let neighbours: Neighbours | undefined
  let share: EnvironmentShare | undefined
  try {
    const lmdb = await import('lmdb')
    const folder = await folderAt(path)
    neighbours = new Neighbours(folder, gate)
    const { opening } = neighbours
    await neighbours.listen()
    const options = {
      path: folder,
      noSubdir: false,
      encoding: 'msgpack',
      maxReaders: processesMax,
      // A commit must be on disk before anyone sees it. With overlapping syncs, other processes could report an outcome
      // that a power failure then takes back. Without any sync, the meta page could reach the disk before its pages.
      overlappingSync: false,
      // the writer groups steps itself
      eventTurnBatching: false,
    } as const
    share = await openEnvironment(folder, (): Database => lmdb.open(options), (act) => opening.alone(act))
    const engine = new LMDBEngine(share, neighbours, gate, keepMs)
    await engine.enter()
    return engine
  } catch (cause) {
    neighbours?.close()
    await share?.close().catch((error: unknown) => log('%O', error))
    if ((cause as NodeJS.ErrnoException).code === 'ERR_MODULE_NOT_FOUND') throw cause
    const why = cause instanceof TelepathineError ? cause.message : String(cause)
    throw new TelepathineError('ERR_QUEUE', `the queue in ${path} cannot be opened: ${why}`, { cause })
  }
}

/**
 * Notices to the neighbours, one a line: `job <service>` when jobs may be ready, with `*` for any service,
 * `out <token>` when a job has an outcome, and `lock <process> <id>` when a request has its lock.
 */
class LMDBEngine implements Engine {
  readonly priorityMax = priorityMax
  readonly locks: EngineLocks = { lock: (request) => this.#locks.lock(request) }
  readonly records: EngineRecords = {
    all: async () => this.#read(() => this.#records.all()),
    get: async (name) => this.#read(() => this.#records.get(name)),
    replace: (record, jobs) => this.#replace(record, jobs),
  }
  readonly control: EngineControl = {
    has: async (token) => this.#read(() => this.#ledger.has(token)),
    cancel: (token, outcome) => this.#cancel(token, outcome),
  }
  readonly lists: EngineLists = {
    page: async (...args) => this.#read(() => this.#ledger.list(...args)),
    held: async (service) => this.#read(() => this.#ledger.held(service)),
  }
  readonly backup: EngineBackup = { copyTo: (folder) => this.#backup(folder) }
  readonly #share: EnvironmentShare
  readonly #environment: Environment
  readonly #ledger: Ledger
  readonly #neighbours: Neighbours
  readonly #writer: Writer
  readonly #locks: LocalLocks
  readonly #records: RecordTable
  readonly #keepMs: number
  readonly #consumers = new Set<LocalConsumer>()
  readonly #held = new Map<number, LocalDelivery>()
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Jobs that this process stores or has just stored, without those whose outcomes it was notified of. */
  readonly #newTokens = new Set<string>()
  #storedTokens: string[] = []
  #ids = 0
  #timer: NodeJS.Timeout | undefined
  #closed: Promise<void> | undefined

  constructor(share: EnvironmentShare, neighbours: Neighbours, gate: Gate, keepMs: number) {
    const { environment } = share
    this.#share = share
    this.#environment = environment
    this.#ledger = new Ledger(environment)
    const transaction = async (act: () => void): Promise<void> => {
      await this.#reopen()
      return gate.pass(() => environment.transaction(act)).finally(() => void this.#reopen())
    }
    this.#writer = new Writer({ transaction }, this.#ledger, (notices) => this.#notify(notices))
    this.#keepMs = keepMs
    this.#neighbours = neighbours
    this.#records = new RecordTable(environment)
    this.#locks = new LocalLocks({
      table: new LockTable(environment),
      process: neighbours.id,
      read: (read) => this.#read(read),
      write: (step) => this.#writer.write(step),
      isClosed: () => this.#closed !== undefined,
    })
  }

  /** Registers this process, and connects it to the others. */
  async enter(): Promise<void> {
    this.#read(() => this.#ledger.check())
    await this.#writer.write((ledger) => ledger.enter(this.#neighbours.id))
    this.#neighbours.meet(this.#read(() => this.#ledger.processes()), {
      notified: (line) => this.#notified(line),
      died: (id) => void this.#reclaim(id),
    })
  }

  async join(): Promise<void> {
    // not needed: the operating system reports dead processes, and more reliably than membership
  }

  async add(job: NewJob): Promise<boolean> {
    const { token, service } = job
    try {
      for (;;) {
        const isNew = await this.#writer.write((ledger, now, notices) => {
          const isAdded = ledger.add(job, now)
          if (isAdded === true) {
            notices.add(`job ${service}`)
            // others may finish the job before this process knows that it is stored
            this.#newTokens.add(token)
          }
          return isAdded
        })
        if (isNew !== undefined) return isNew
      }
    } finally {
      this.#forget(token)
    }
  }

  async consume(
    service: string, concurrency: number, deliver: (delivery: Delivery) => void,
  ): Promise<EngineConsumer> {
    const consumer: LocalConsumer = {
      service, deliver, free: concurrency, isTaking: false, isStopped: false, isTakeDue: false, onIdle: [],
    }
    this.#consumers.add(consumer)
    // what a stopped consumer still holds, as after a pause, leaves less room for this one
    for (const delivery of this.#held.values()) {
      if (delivery.service !== service || !delivery.consumer.isStopped) continue
      delivery.consumer = consumer
      if (!delivery.isFree) consumer.free--
    }
    this.#look()
    return {
      stop: async () => {
        consumer.isStopped = true
        this.#consumers.delete(consumer)
        if (consumer.isTaking) await new Promise<void>((resolve) => consumer.onIdle.push(resolve))
      },
    }
  }

  async isCurrent(): Promise<boolean> {
    return true
  }

  finish(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#settle(delivery, (held, ledger, now, notices) => {
      if (ledger.finish(held, outcome, now + this.#keepMs)) notices.add(`out ${held.token}`)
    })
  }

  requeue(delivery: Delivery, delayMs: number, isCounted: boolean): Promise<void> {
    const attempt = delivery.attempt + (isCounted ? 1 : 0)
    return this.#settle(delivery, (held, ledger, now, notices) => {
      if (ledger.requeue(held, attempt, delayMs, now)) notices.add(`job ${held.service}`)
    })
  }

  bury(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#settle(delivery, (held, ledger, _, notices) => {
      if (ledger.bury(held, outcome)) notices.add(`out ${held.token}`)
    })
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    return this.#read(() => this.#ledger.outcome(token))
  }

  async watch(token: string, listener: OutcomeListener): Promise<() => void> {
    let listeners = this.#watches.get(token)
    if (listeners === undefined) this.#watches.set(token, (listeners = new Set()))
    listeners.add(listener)
    // most callers wait for a job as soon as it is stored
    const known = this.#newTokens.has(token) ? undefined : await this.outcome(token)
    if (known !== undefined) listener(known)
    return () => {
      listeners.delete(listener)
      if (listeners.size === 0 && this.#watches.get(token) === listeners) this.#watches.delete(token)
    }
  }

  async dead(service: string, limit: number): Promise<DeadLetter[]> {
    return this.#read(() => this.#ledger.dead(service, limit))
  }

  async revive(token: string): Promise<boolean> {
    return this.#writer.write((ledger, now, notices) => {
      const isRevived = ledger.revive(token, now)
      if (isRevived) notices.add('job *')
      return isRevived
    })
  }

  async discard(token: string, outcome: Uint8Array): Promise<Uint8Array | false> {
    return this.#writer.write((ledger, now, notices) => {
      const bytes = ledger.discard(token, outcome, now + this.#keepMs)
      if (bytes !== undefined) notices.add(`out ${token}`)
      return bytes ?? false
    })
  }

  async #cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined> {
    // outside the transaction, as it may take long
    const due = this.#read(() => this.#ledger.dueOf(token))
    return this.#writer.write((ledger, now, notices) => {
      const bytes = ledger.cancel(token, due, outcome, now + this.#keepMs)
      if (bytes !== undefined) notices.add(`out ${token}`)
      return bytes
    })
  }

  async depths(): Promise<Depth[]> {
    return this.#read(() => this.#ledger.depths())
  }

  async putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    await this.#writer.write((ledger, now) => ledger.putBlob(id, bytes, expires ? now + this.#keepMs : undefined))
  }

  async blob(id: string): Promise<Uint8Array | undefined> {
    return this.#read(() => this.#ledger.blob(id))
  }

  async dropBlob(id: string): Promise<void> {
    await this.#writer.write((ledger) => ledger.dropBlob(id))
  }

  #replace(record: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined> {
    return this.#writer.write((ledger, now, notices) => {
      const revision = this.#records.replace(record)
      if (revision === undefined) return undefined
      for (const job of jobs) if (ledger.add(job, now)) notices.add(`job ${job.service}`)
      return revision
    })
  }

  async #backup(folder: string): Promise<void> {
    if (this.#closed !== undefined) throw new TelepathineError('ERR_QUEUE', 'the queue was closed')
    await this.#environment.backup(folder)
  }

  lost(): void {
    // as in join
  }

  close(): Promise<void> {
    return (this.#closed ??= this.#close())
  }

  async #close(): Promise<void> {
    for (const consumer of this.#consumers) consumer.isStopped = true
    this.#consumers.clear()
    clearTimeout(this.#timer)
    // if this fails, the neighbours return the held jobs to the queue once this process is gone
    await this.#writer.write((ledger, now, notices) => {
      for (const service of ledger.leave(this.#neighbours.id, false, now)) notices.add(`job ${service}`)
      this.#locks.passOrphans(now, notices)
    }).catch((error: unknown) => log('%O', error))
    // the writer ends before the socket: without it, an opening process could not ask this one to hold its commits
    await this.#writer.end()
    this.#neighbours.close()
    await this.#share.close()
  }

  /** Forgets a new token before the next event, so that its sender can watch it first. */
  #forget(token: string): void {
    if (this.#storedTokens.push(token) > 1) return
    process.nextTick(() => {
      for (const each of this.#storedTokens) this.#newTokens.delete(each)
      this.#storedTokens = []
    })
  }

  /** Reads the latest state, which other processes may have changed. */
  #read<T>(read: () => T): T {
    if (this.#closed !== undefined) throw new TelepathineError('ERR_QUEUE', 'the queue was closed')
    try {
      this.#environment.refresh()
      return read()
    } catch (error) {
      void this.#reopen()
      throw error
    }
  }

  /** Opens the folder again if LMDB has failed. If that fails, the next read or write tries it again. */
  async #reopen(): Promise<void> {
    try {
      await this.#environment.reopen((act) => this.#neighbours.opening.alone(act))
    } catch (error) {
      log('%O', error)
    }
  }

  /** Passes notices on to the neighbours and to this process. */
  #notify(notices: ReadonlySet<string>): void {
    const lines = [...notices]
    this.#neighbours.notify(`${lines.join('\n')}\n`)
    for (const line of lines) this.#notified(line)
  }

  #notified(line: string): void {
    if (line.startsWith('out ')) this.#settled(line.slice(4))
    else if (line.startsWith('job ')) this.#look()
    else if (line.startsWith('lock ')) this.#locks.notified(...(line.slice(5).split(' ') as [string, string]))
    else if (line === lookLine) this.#lookForAll()
  }

  #settled(token: string): void {
    this.#newTokens.delete(token)
    for (const listener of this.#watches.get(token) ?? []) listener()
  }

  /** Notices may have been missed: looks for jobs and locks, and has all watches look for their outcomes. */
  #lookForAll(): void {
    this.#newTokens.clear()
    this.#look()
    this.#locks.look()
    for (const listeners of this.#watches.values()) for (const listener of listeners) listener()
  }

  // ---- consumers

  /** Takes jobs that are ready, for consumers that may hold more. */
  #look(): void {
    if (this.#closed !== undefined || this.#consumers.size === 0) return
    try {
      this.#lookNow()
    } catch (error) {
      log('%O', error)
      this.#lookIn(againMs)
    }
  }

  #lookNow(): void {
    const due = this.#read(() => this.#ledger.nextDue())
    const isDue = due <= Date.now()
    for (const consumer of this.#consumers) {
      if (consumer.isTaking || consumer.free <= 0 || !(isDue || this.#ledger.isReady(consumer.service))) continue
      void this.#take(consumer)
    }
    // if the due jobs were not taken, a consumer looks again when it settles a job
    if (due !== Infinity && !isDue) this.#lookIn(due - Date.now() + 1)
  }

  #lookIn(ms: number): void {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#look(), Math.min(ms, delayMsMax)).unref()
  }

  async #take(consumer: LocalConsumer): Promise<void> {
    consumer.isTaking = true
    consumer.isTakeDue = false
    // last, so that jobs which are settled in the same transaction make room for new ones
    const taken = await this.#writer.writeLast((ledger, now, notices) => {
      // the jobs may belong to services of other processes
      if (ledger.ripen(now)) notices.add('job *')
      if (consumer.isStopped || consumer.free <= 0) return []
      return ledger.take(consumer.service, this.#neighbours.id, consumer.free)
    }).catch((error: unknown) => {
      log('%O', error)
      return undefined
    })
    for (const held of taken ?? []) {
      const { token, service, bytes, attempt } = held
      const id = ++this.#ids
      const delivery: LocalDelivery = {
        id, token, service, bytes, attempt, isDoubtful: false, held, consumer, isFree: false,
      }
      this.#held.set(id, delivery)
      consumer.free--
      consumer.deliver(delivery)
    }
    // only now, as jobs that were settled during their delivery set `isTakeDue`
    consumer.isTaking = false
    for (const resolve of consumer.onIdle.splice(0)) resolve()
    if (taken === undefined) this.#lookIn(againMs)
    else if (consumer.isTakeDue && !consumer.isStopped) void this.#take(consumer)
    else if (consumer.free > 0) this.#look()
  }

  #settle({ id }: Delivery, settle: (held: HeldJob, ...args: Parameters<Step<void>>) => void): Promise<void> {
    const delivery = this.#held.get(id)
    if (delivery === undefined) return Promise.resolve()
    const { consumer, held } = delivery
    const settled = this.#writer.write((...args) => {
      settle(held, ...args)
      if (!delivery.isFree) delivery.consumer.free++
      delivery.isFree = true
    })
    // takes the next job in the same transaction; if a take is being committed already, in the one after it
    if (consumer.isTaking) consumer.isTakeDue = true
    else if (!consumer.isStopped) void this.#take(consumer)
    return settled.then(() => {
      this.#held.delete(id)
      if (delivery.consumer !== consumer) this.#look()
    }, (error: unknown) => {
      if (delivery.isFree && this.#held.has(id)) {
        delivery.isFree = false
        delivery.consumer.free--
      }
      throw error
    })
  }

  // ---- neighbours

  /** Returns the jobs of a dead process to the queue, and passes on its locks. */
  async #reclaim(process: string): Promise<void> {
    if (this.#closed !== undefined) return
    try {
      // it may have been killed between a commit and its notices
      this.#lookForAll()
      if (!this.#read(() => this.#ledger.processes()).includes(process)) return await this.#locks.checkOrphans()
      await this.#writer.write((ledger, now, notices) => {
        for (const service of ledger.leave(process, true, now)) notices.add(`job ${service}`)
        this.#locks.passOrphans(now, notices)
      })
      await unlink(this.#neighbours.sockets.addressOf(process)).catch(() => undefined)
    } catch (error) {
      log('%s: %O', process, error)
      setTimeout(() => void this.#reclaim(process), againMs).unref()
    }
  }
}
