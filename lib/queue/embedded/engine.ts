/**
 * The engine for queues whose processes all change one sorted table: a folder (`lib/queue/lmdb/engine.ts`) and memory
 * (`memory/`). No process owns the queue, so none has to take over when another fails. Any other process returns the
 * jobs of a dead one to the queue.
 *
 * - `table.ts` lists the entries; `writer.ts` groups changes into transactions, whose `notices.ts` reach the others
 * - `job-store.ts` stores jobs and outcomes, with the tables for counts, held jobs, expiries, waits and ids of `dedupe`
 * - `local-consumers.ts` takes jobs for this process, by the pauses and limits in `lib/queue/job-controls.ts`
 * - `lock-table.ts` has the locks, and `local-locks.ts` the requests of this process for them
 * - `record-table.ts` has the schedules, and `value-table.ts` the values
 * - `item-table.ts` has the items of stores, and `local-stores.ts` the access of this process to them
 */
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import type {
  AddResult,
  Counting,
  DeadLetter,
  Delivery,
  Depth,
  DiscardResult,
  Engine,
  EngineConsumer,
  EngineControl,
  EngineDeduping,
  EngineLists,
  EngineLocks,
  EngineRecord,
  EngineRecords,
  EngineValues,
  FoundJob,
  JobPage,
  ListedJob,
  PageOptions,
  NewJob,
  OutcomeListener,
  JobDependencies,
  Readiness,
  JobCounts,
} from '../engine.js'
import { ItemTable } from './item-table.js'
import { EmbeddedJobStore, maxPriority } from './job-store.js'
import { LocalConsumers } from './local-consumers.js'
import { LocalLocks } from './local-locks.js'
import { LocalStores } from './local-stores.js'
import { LockTable } from './lock-table.js'
import { recheckNotice, type SiblingListener } from './notices.js'
import { recheckDelayMs } from '../dependencies.js'
import { RecordTable } from './record-table.js'
import { limitsRecordName, pausesRecordName, storeJobControl } from '../job-controls.js'
import type { Table } from './table.js'
import { ValueTable } from './value-table.js'
import { Writer } from './writer.js'

const log = createDebug('telepathine:queue')

/** The table of a queue as one process has it open, and its way to the other processes. */
export interface EmbeddedHost {
  readonly table: Table
  /** The id of this process. */
  readonly process: string
  readonly clock: Clock
  /** Calls `run` after the steps that are requested together with the current one. */
  soon(run: () => void): void
  /** Runs a function in a transaction. When it rejects, the transaction had no effect. */
  transaction(act: () => void): Promise<unknown>
  /** Makes later reads see what other processes have written by now. */
  refresh(): void
  /** A read has ended, and needs its snapshot no longer. */
  releaseSnapshot?(): void
  /** A read has failed. */
  onReadError?(): void
  /** Sends notices to all other processes. */
  notify(lines: readonly string[]): void
  /** A dead process was removed from the table. */
  cleanUpProcess?(process: string): Promise<void>
  /** Called after the last transaction. */
  close(): Promise<void>
}

/** Pause before a failed step is tried again. */
const retryDelayMs = 1_000
/** Most steps of a bounded page. */
const maxScansPerPage = 10
/** Most services whose first jobs a survey reads. */
const maxJobNamesInspected = 1_000

export class EmbeddedEngine implements Engine, SiblingListener {
  readonly maxPriority = maxPriority
  readonly locks: EngineLocks = { lock: (request) => this.#locks.lock(request) }
  readonly records: Required<EngineRecords> = {
    all: async () => this.#read(() => this.#records.all()),
    get: async (name) => this.#read(() => this.#records.get(name)),
    changes: async (mark) => this.#read(() => this.#records.changes(mark)),
    replace: (record, jobs) => this.#replace(record, jobs),
  }
  readonly values: EngineValues = {
    get: async (group, key) => this.#read(() => this.#values.get(group, key)),
    replace: (...args) => this.#writer.write(() => this.#values.replace(...args)),
    all: async (group) => this.#read(() => this.#values.all(group)),
    keys: async (...args) => this.#read(() => this.#values.keys(...args)),
  }
  readonly control: EngineControl = {
    has: async (token) => this.#read(() => this.#jobStore.has(token)),
    cancel: (token, outcome) => this.#cancel(token, outcome),
    onCancel: (listener) => {
      this.#consumers.cancelListeners.add(listener)
      return () => void this.#consumers.cancelListeners.delete(listener)
    },
    rules: async () => this.#read(() => this.#consumers.rules()),
    setRule: (service, change) => storeJobControl(this.records, service, change),
    park: (delivery) => this.#consumers.park(delivery),
    begin: (delivery) => this.#consumers.begin(delivery),
    refund: (delivery) => this.#consumers.refund(delivery),
    readiness: (delivery, after) => this.#readiness(delivery, after),
  }
  readonly deduping: EngineDeduping = { add: (job) => this.#writer.write((jobStore, now) => jobStore.dedupe(job, now)) }
  readonly lists: EngineLists = {
    page: (...args) => this.#page(...args),
    held: async (service) => this.#read(() => this.#jobStore.held(service)),
    survey: () => this.#countJobs(),
  }
  readonly stores: LocalStores
  readonly #host: EmbeddedHost
  readonly #jobStore: EmbeddedJobStore
  readonly #writer: Writer
  readonly #locks: LocalLocks
  readonly #records: RecordTable
  readonly #values: ValueTable
  readonly #keepMs: number
  readonly #consumers: LocalConsumers
  readonly #watches = new Map<string, Set<OutcomeListener>>()
  /** Jobs that this process stores or has just stored, without those whose outcomes it was notified of. */
  readonly #newTokens = new Set<string>()
  #storedTokens: string[] = []
  /** Watched jobs whose outcomes were announced and are not read yet. */
  #settledTokens: string[] = []
  #closed: Promise<void> | undefined

  constructor(host: EmbeddedHost, keepMs: number) {
    const { table, process, clock } = host
    this.#host = host
    this.#jobStore = new EmbeddedJobStore(table)
    const transactions = {
      transaction: (act: () => void) => host.transaction(act),
      wall: () => Math.floor(clock.wall()),
      soon: (run: () => void) => host.soon(run),
    }
    this.#writer = new Writer(transactions, this.#jobStore, (notices) => this.#notify(notices))
    this.#keepMs = keepMs
    this.#records = new RecordTable(table)
    this.#values = new ValueTable(table)
    this.#consumers = new LocalConsumers({
      jobStore: this.#jobStore,
      records: this.#records,
      writer: this.#writer,
      process,
      clock,
      read: (read) => this.#read(read),
    })
    this.stores = new LocalStores({
      table: new ItemTable(table),
      clock,
      read: (read) => this.#read(read),
      write: (step) => this.#writer.write((_, now) => step(now)),
    })
    this.#locks = new LocalLocks({
      table: new LockTable(table),
      process,
      clock,
      read: (read) => this.#read(read),
      write: (step) => this.#writer.write(step),
      isClosed: () => this.#closed !== undefined,
    })
  }

  /** Registers this process. Resolves to the ids of all processes that have the queue open. */
  async register(): Promise<string[]> {
    this.#read(() => this.#jobStore.checkFormat())
    await this.#writer.write((jobStore) => jobStore.registerProcess(this.#host.process))
    this.stores.scheduleNextSweep()
    return this.#read(() => this.#jobStore.processes())
  }

  async join(): Promise<void> {
    // Nothing to publish: the operating system reports dead processes, more reliably than membership does.
  }

  async add(job: NewJob): Promise<AddResult> {
    const { token } = job
    try {
      for (;;) {
        const result = await this.#writer.write((jobStore, now) => {
          const added = jobStore.add(job, now)
          // Another process may finish the job before this process learns of the commit.
          if (added !== 'dropped' && added !== 'again') this.#newTokens.add(token)
          return added
        })
        if (result !== 'again') return result
      }
    } finally {
      this.#untrackNewToken(token)
    }
  }

  async consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer> {
    this.checkOpen()
    return this.#consumers.add(service, concurrency, deliver)
  }

  async isCurrent(): Promise<boolean> {
    return true
  }

  finish(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#consumers.settle(delivery, (held, jobStore, now, notices) => {
      if (jobStore.finish(held, outcome, now + this.#keepMs)) notices.add(`out ${held.token}`)
    })
  }

  requeue(delivery: Delivery, delayMs: number, counting: Counting): Promise<void> {
    return this.#consumers.requeue(delivery, delayMs, counting)
  }

  bury(delivery: Delivery, outcome: Uint8Array): Promise<void> {
    return this.#consumers.settle(delivery, (held, jobStore, _, notices) => {
      if (jobStore.bury(held, outcome)) notices.add(`out ${held.token}`)
    })
  }

  async outcome(token: string): Promise<Uint8Array | undefined> {
    return this.#read(() => this.#jobStore.outcome(token))
  }

  async watch(token: string, listener: OutcomeListener): Promise<() => void> {
    let listeners = this.#watches.get(token)
    if (listeners === undefined) this.#watches.set(token, (listeners = new Set()))
    listeners.add(listener)
    // A job that was just stored has no outcome yet. Skipping that read helps most callers, which wait at once.
    const known = this.#newTokens.has(token) ? undefined : await this.outcome(token)
    if (known !== undefined) listener(known)
    return () => {
      listeners.delete(listener)
      if (listeners.size === 0 && this.#watches.get(token) === listeners) this.#watches.delete(token)
    }
  }

  async find(token: string): Promise<FoundJob | undefined> {
    return this.#read(() => this.#jobStore.find(token))
  }

  async dead(service: string, limit: number, options?: PageOptions): Promise<DeadLetter[]> {
    return this.#read(() => this.#jobStore.dead(service, limit, options))
  }

  async revive(token: string): Promise<boolean> {
    return this.#writer.write((jobStore, now) => jobStore.revive(token, now))
  }

  async discard(token: string, outcome: Uint8Array): Promise<DiscardResult> {
    return this.#writer.write((jobStore, now, notices) => {
      const bytes = jobStore.discard(token, outcome, now + this.#keepMs)
      if (bytes === undefined) return { kind: 'missing' }
      notices.add(`out ${token}`)
      return { kind: 'discarded', bytes }
    })
  }

  async #cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined> {
    // The due time is searched outside the transaction, because a long search would block all writers.
    const due = this.#read(() => this.#jobStore.findDueTime(token))
    return this.#writer.write((jobStore, now, notices) => {
      const bytes = jobStore.cancel(token, due, outcome, now + this.#keepMs)
      if (bytes !== undefined) notices.add(`cancel ${token}`).add(`out ${token}`)
      return bytes
    })
  }

  async #readiness(delivery: Delivery, after: JobDependencies): Promise<Readiness> {
    const held = this.#consumers.getHeldJob(delivery)
    if (held === undefined) return 'waits'
    if (this.#read(() => this.#jobStore.isHeld(held) && this.#jobStore.hasDependenciesMet(held.token))) return 'ready'
    const readiness = await this.#writer.write((jobStore, now) => jobStore.readiness(held, after, now))
    if (readiness !== 'waits') return readiness
    await this.#consumers.refund(delivery)
    // A process whose clock is past the job's expiry ends each delay at once, so only the holder can space the looks.
    const { clock } = this.#host
    if (this.#read(() => this.#jobStore.isBeforeRecheck(held.token, clock.wall())))
      await sleep(clock, recheckDelayMs(0))
    await this.#consumers.settle(delivery, (_, jobStore, now) => void jobStore.defer(held, now))
    return readiness
  }

  /** Reads a page in steps, with a turn of the event loop between them. */
  async #page(...[service, state, limit, start, options]: Parameters<EngineLists['page']>): Promise<JobPage> {
    const jobs: ListedJob[] = []
    for (let from = start, steps = 1; ; steps++) {
      const step = this.#read(() => this.#jobStore.list(service, state, limit - jobs.length, from, options))
      for (const job of step.jobs) jobs.push(job)
      if (!step.isTruncated || (options?.isBounded === true && steps === maxScansPerPage))
        return { jobs, next: step.next }
      from = step.next
      await new Promise<void>((resolve) => void this.#host.clock.soon(resolve))
    }
  }

  async depths(): Promise<Depth[]> {
    return this.#read(() => this.#jobStore.depths())
  }

  async #countJobs(): Promise<JobCounts[]> {
    const depths = await this.depths()
    return this.#read(() => {
      const overdue = this.#jobStore.overdue(this.#host.clock.wall())
      let left = maxJobNamesInspected
      return depths.map((depth) => {
        const { service, waiting, delayed = 0 } = depth
        const heads = waiting > 0 && left-- > 0 ? this.#jobStore.heads(service) : []
        const overdueJobs = overdue.get(service)
        if (overdueJobs === undefined) return { ...depth, heads }
        const count = Math.min(overdueJobs.count, delayed)
        return { ...depth, waiting: waiting + count, delayed: delayed - count, heads: [...heads, overdueJobs.dueAt] }
      })
    })
  }

  async putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void> {
    await this.#writer.write((jobStore, now) => jobStore.putBlob(id, bytes, expires ? now + this.#keepMs : undefined))
  }

  async blob(id: string): Promise<Uint8Array | undefined> {
    return this.#read(() => this.#jobStore.blob(id))
  }

  async dropBlob(id: string): Promise<void> {
    await this.#writer.write((jobStore) => jobStore.dropBlob(id))
  }

  #replace(record: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined> {
    return this.#writer.write((jobStore, now, notices) => {
      const revision = this.#records.replace(record)
      if (revision === undefined) return undefined
      if (record.name === pausesRecordName || record.name === limitsRecordName) notices.add('job *')
      for (const job of jobs) jobStore.add(job, now)
      return revision
    })
  }

  lost(): void {
    // Nothing to do: the operating system reports dead processes.
  }

  close(): Promise<void> {
    return (this.#closed ??= this.#close())
  }

  async #close(): Promise<void> {
    this.#consumers.stopAll()
    this.stores.close()
    // if this fails, the neighbours return the held jobs to the queue once this process is gone
    await this.#writer
      .write((jobStore, now, notices) => {
        this.#consumers.requeueParked(now)
        jobStore.removeProcess(this.#host.process, 'uncounted', now)
        this.#locks.handOffOrphans(now, notices)
      })
      .catch((error: unknown) => log('%O', error))
    await this.#writer.close()
    await this.#host.close()
  }

  /** Forgets a new token before the next event, so that its sender can watch it first. */
  #untrackNewToken(token: string): void {
    if (this.#storedTokens.push(token) > 1) return
    process.nextTick(() => {
      for (const each of this.#storedTokens) this.#newTokens.delete(each)
      this.#storedTokens = []
    })
  }

  protected checkOpen(): void {
    if (this.#closed !== undefined) throw new TelepathineError('ERR_QUEUE', 'the queue was closed')
  }

  /** Reads the latest state, which other processes may have changed. */
  #read<T>(read: () => T): T {
    this.checkOpen()
    try {
      this.#host.refresh()
      return read()
    } catch (error) {
      this.#host.onReadError?.()
      throw error
    } finally {
      this.#host.releaseSnapshot?.()
    }
  }

  /** Passes notices on to the neighbours and to this process. */
  #notify(notices: ReadonlySet<string>): void {
    const lines = [...notices]
    this.#host.notify(lines)
    for (const line of lines) this.onNotice(line)
  }

  onNotice(line: string): void {
    if (line.startsWith('out ')) this.#onSettled(line.slice(4))
    else if (line === 'job *') this.#consumers.poll()
    else if (line.startsWith('job ')) this.#consumers.poll(line.slice(4))
    else if (line.startsWith('cancel ')) this.#consumers.checkCancelled(line.slice(7))
    else if (line.startsWith('lock ')) this.#locks.handleNotice(...(line.slice(5).split(' ') as [string, string]))
    else if (line === recheckNotice) this.#recheckAll()
  }

  #onSettled(token: string): void {
    this.#newTokens.delete(token)
    if (this.#watches.has(token) && this.#settledTokens.push(token) === 1) queueMicrotask(() => this.#reportSettled())
  }

  /** Reads the outcomes of one batch of notices together: a refresh costs more than a read. */
  #reportSettled(): void {
    const tokens = this.#settledTokens
    this.#settledTokens = []
    let outcomes: (Uint8Array | undefined)[] = []
    try {
      outcomes = this.#read(() => tokens.map((token) => this.#jobStore.outcome(token)))
    } catch (error) {
      // each listener then reads its outcome itself
      log('%O', error)
    }
    tokens.forEach((token, at) => this.#watches.get(token)?.forEach((listener) => listener(outcomes[at])))
  }

  /** Notices may have been missed: looks for jobs and locks, and has all watches look for their outcomes. */
  #recheckAll(): void {
    this.#newTokens.clear()
    this.#consumers.checkCancelled()
    this.#consumers.poll()
    this.#locks.recheck()
    this.stores.scheduleNextSweep()
    for (const listeners of this.#watches.values()) for (const listener of listeners) listener()
  }

  // ---- neighbours

  onProcessDied(process: string): void {
    void this.#reclaim(process)
  }

  /** Returns the jobs of a dead process to the queue, and passes on its locks. */
  async #reclaim(process: string): Promise<void> {
    if (this.#closed !== undefined) return
    try {
      // The process may have been killed between a commit and its notices, so any change may have been missed.
      this.#recheckAll()
      if (!this.#read(() => this.#jobStore.processes()).includes(process)) return await this.#locks.checkOrphans()
      await this.#writer.write((jobStore, now, notices) => {
        jobStore.removeProcess(process, 'counted', now)
        this.#locks.handOffOrphans(now, notices)
      })
      await this.#host.cleanUpProcess?.(process)
    } catch (error) {
      log('%s: %O', process, error)
      this.#host.clock.after(retryDelayMs, () => this.onProcessDied(process))
    }
  }
}
