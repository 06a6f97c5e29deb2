/**
 * The jobs of an embedded queue, and how they change their state. `table.ts` lists the entries. Every method that
 * writes is a part of a transaction. Callers pass the time.
 *
 * Only one process can write at a time, so the time that a transaction takes limits the throughput. A job is therefore
 * written as few times as possible: its bytes once, a small entry while it waits, one entry for a batch of held jobs,
 * and its outcome. Tokens begin with the time, so the entries of new jobs share a few pages at the end of the table.
 */
import { TelepathineError } from '../../common/errors.js'
import { formatErrorMessage, currentFormat } from '../../common/disk/stored.js'
import { firstAttempt, nextAttempt } from '../attempts.js'
import type {
  AddResult,
  Counting,
  DeadLetter,
  DedupedJob,
  Depth,
  FoundJob,
  JobPage,
  ListedJob,
  PageOptions,
  NewJob,
  JobDependencies,
  Readiness,
} from '../engine.js'
import { type DependencyStatus, isSuccess, recheckDelayMs } from '../dependencies.js'
import { quarantineThreshold, quarantineRank } from '../quarantine.js'
import { CountTable, JobState } from './count-table.js'
import { DedupeTable } from './dedupe-table.js'
import { ExpiryTable } from './expiry-table.js'
import { maxBatchSize, type HeldJob, HeldTable } from './held-table.js'
import { type JobRow, type Key, type Table, type TableEntry, TypedTable, type WaitingRow } from './table.js'
import { type DependencyWait, WaitTable } from './wait-table.js'

/** The highest priority. */
export const maxPriority = 10

/** Most delayed jobs that become ready in one transaction. */
const maxPromotedJobs = 1_000
/** Most jobs of other services that one step of a list passes over. */
const maxSkippedJobs = 2_000
/** The wait of a successor never expires. This value distinguishes it from the wait of a job with `after`. */
const successorExpiry = Number.MAX_VALUE

/** A job that is not finished; see {@link JobRow}. */
type StoredJob = ReturnType<typeof parseJobRow>

export class EmbeddedJobStore {
  /** The services of the jobs that this transaction has made ready or delayed. */
  readonly queuedJobNames = new Set<string>()
  readonly #table: TypedTable
  readonly #counts: CountTable
  readonly #held: HeldTable
  readonly #expiries: ExpiryTable
  readonly #waits: WaitTable
  readonly #dedupes: DedupeTable
  /** The last sequence number, if this transaction has used one. */
  #seq: number | undefined

  constructor(table: Table) {
    this.#table = new TypedTable(table)
    this.#counts = new CountTable(this.#table)
    this.#held = new HeldTable(this.#table)
    this.#expiries = new ExpiryTable(this.#table, (token) => this.#removeOutcome(token))
    this.#waits = new WaitTable(this.#table, (token) => this.#dependencyStatus(token))
    this.#dedupes = new DedupeTable(this.#table, (token) => this.#getJob(token) !== undefined)
  }

  /**
   * Adds a job. `dropped` if a job with its key is known. `again` if only an outcome is known that may have expired:
   * the next transaction removes more expired outcomes, so the caller retries there.
   */
  add(added: NewJob, now: number): Exclude<AddResult, 'known'> | 'again' {
    const { token, isKeyed, after } = added
    if (isKeyed) {
      let known = this.#jobOrOutcome(token)
      if (known !== undefined && 'outcome' in known) {
        this.#expiries.sweep(now)
        known = this.#jobOrOutcome(token)
      }
      if (known !== undefined) return 'outcome' in known && this.#expiries.hasExpired(now) ? 'again' : 'dropped'
    }
    const unknown = after?.tokens.find((dependency) => !this.has(dependency))
    this.#store(added, this.#nextSeq(), now)
    return unknown === undefined ? 'stored' : { unknown }
  }

  /**
   * See {@link EngineDeduping.add}. A successor waits for the held job as for a predecessor, so workers of release
   * 1.2.0 free it too. Its record names no predecessor, so its worker runs it after a failure as well.
   */
  dedupe(added: DedupedJob, now: number): string {
    const latest = this.#dedupes.get(added.id)
    const job = latest && this.#getJob(latest.token)
    const queueKey = latest && job && this.#findQueueKey(latest.token, job)
    let { token } = added
    let earlier: string | undefined
    if (latest !== undefined && job !== undefined && queueKey !== undefined) {
      const [, attempt = firstAttempt] = this.#table.get(queueKey) ?? []
      const isKept = !added.replaces && attempt <= latest.attempts && latest.expiresAt > now
      const unused = isKept ? added.blob : latest.blob
      if (unused !== undefined) this.dropBlob(unused)
      if (isKept) return latest.token
      const [state] = queueKey
      this.#table.remove(queueKey)
      this.#counts.change(job.service, JobState[state], -1)
      ;({ token, earlier } = latest)
    } else {
      earlier = [latest?.token, latest?.earlier].find((it) => it !== undefined && this.#dependencyStatus(it) === 'open')
    }
    const after = earlier === undefined ? undefined : { tokens: [earlier], expiresAt: successorExpiry }
    this.#store({ ...added, token, after }, queueKey && job ? job.seq : this.#nextSeq(), now)
    this.#dedupes.put(added.id, { ...added, token, earlier })
    return token
  }

  #store({ token, service, bytes, delayMs, priority, after }: NewJob, seq: number, now: number): void {
    const rank = maxPriority - priority
    const row: JobRow = delayMs > 0 ? [service, rank, seq, bytes, now + delayMs] : [service, rank, seq, bytes]
    const job = this.#put(token, row)
    const wait = after && this.#waits.add(token, seq, after, now)
    if (wait === undefined || delayMs > 0) this.#enqueue([token, firstAttempt], job, delayMs, now)
    else this.#enqueueDependent([token, firstAttempt], job, wait, now)
  }

  /** Takes up to `limit` jobs of a service for a process, but no quarantined ones. */
  take(service: string, process: string, limit: number): HeldJob[] {
    return this.#hold([...this.#table.scan(['ready', service], ['ready', service, maxPriority], limit)], process)
  }

  /** Takes the first quarantined job of a service, parked. If an earlier release moved it, it is an ordinary job. */
  takeQuarantined(service: string, process: string): HeldJob[] {
    return this.#hold([...this.#table.scan(['ready', service, quarantineRank], ['ready', service], 1)], process)
  }

  #hold(entries: readonly TableEntry<'ready'>[], process: string): HeldJob[] {
    const taken: HeldJob[] = []
    let batch = 0
    for (const { key, value } of entries) {
      const [token, attempt, losses = 0] = value
      this.#table.remove(key)
      const job = this.#getJob(token)
      if (job === undefined) continue
      if (taken.length % maxBatchSize === 0) batch = this.#nextSeq()
      const { service, bytes } = job
      const held = { token, service, bytes, attempt, losses, process, batch }
      this.#held.put(held, losses >= quarantineThreshold ? 'parked' : 'begun')
      this.#counts.change(service, JobState.ready, -1)
      this.#counts.change(service, JobState.held, 1)
      taken.push(held)
    }
    return taken
  }

  /** Makes jobs ready whose delay has ended. */
  promoteDue(now: number): void {
    for (const { key, value } of Array.from(this.#table.scan(['later'], ['later', now], maxPromotedJobs))) {
      const [token] = value
      this.#table.remove(key)
      const job = this.#getJob(token)
      if (job === undefined) continue
      this.#counts.change(job.service, JobState.later, -1)
      const wait = this.#waits.isUsed ? this.#waits.get(token, job.seq) : undefined
      if (wait === undefined) this.#enqueue(value, job, 0, now)
      else this.#enqueueDependent(value, job, wait, now)
    }
  }

  /** A service's first ready job, from a rank on. */
  firstReady(service: string, fromRank = 0): { token: string; rank: number; seq: number } | undefined {
    const [head] = [...this.#table.scan(['ready', service, fromRank], ['ready', service], 1)]
    if (head === undefined) return undefined
    const [, , rank, seq] = head.key
    const [token] = head.value
    return { token, rank, seq }
  }

  /** When the next delay ends; Infinity if no job is delayed. */
  nextDue(): number {
    const [, due = Infinity] = this.#table.all(['later'], 1)[0]?.key ?? []
    return due
  }

  /** Replaces a job by its outcome. False if the job is not held any more. */
  finish(held: HeldJob, outcome: Uint8Array, expiresAt: number): boolean {
    if (!this.#release(held)) return false
    this.#settle(held.token, outcome, expiresAt)
    return true
  }

  /** Returns a job to the queue. False if it is not held any more. */
  requeue(held: HeldJob, attempt: number, delayMs: number, now: number): boolean {
    const job = this.#getJob(held.token)
    if (!this.#release(held) || job === undefined) return false
    // The due time is stored with the job, so that a cancellation finds it among the delayed jobs.
    if (delayMs > 0) this.#put(held.token, [job.service, job.rank, job.seq, job.bytes, now + delayMs])
    this.#enqueue(toWaitingRow(held.token, attempt, held.losses), job, delayMs, now)
    return true
  }

  /** Moves a job to the dead letters. False if it is not held any more. */
  bury(held: HeldJob, outcome: Uint8Array): boolean {
    const { token, service } = held
    const job = this.#getJob(token)
    if (!this.#release(held) || job === undefined) return false
    this.#table.put(['dead', service, job.seq], [token, outcome])
    // The rank is reset now, because an earlier release may be the one that retries the job.
    if (job.rank >= quarantineRank) this.#setRankTier(token, 0)
    this.#counts.change(service, JobState.dead, 1)
    if (this.#waits.isUsed) for (const waiter of this.#waits.getDependents(token)) this.#wake(waiter)
    return true
  }

  /** Stores that a held job has not begun. */
  park(held: HeldJob): void {
    if (this.#held.has(held)) this.#held.put(held, 'parked')
  }

  /** Stores that a parked job begins. False if it is not held any more. */
  unpark(held: HeldJob): boolean {
    if (!this.#held.has(held)) return false
    this.#held.put(held, 'begun')
    return true
  }

  /** Whether a job is still held, by the last commit. */
  isHeld(held: HeldJob): boolean {
    return this.#held.isCommitted(held)
  }

  /** The outcome of a finished job or a dead letter. */
  outcome(token: string): Uint8Array | undefined {
    const known = this.#jobOrOutcome(token)
    if (known === undefined || 'outcome' in known) return known?.outcome
    const [, outcome] = this.#table.get(['dead', known.service, known.seq]) ?? []
    return outcome
  }

  /** Whether the job or its outcome is stored. */
  has(token: string): boolean {
    return this.#table.has(['job', token])
  }

  /** See {@link Engine.find}. */
  find(token: string): FoundJob | undefined {
    const known = this.#jobOrOutcome(token)
    if (known === undefined) return undefined
    if ('outcome' in known) return { token, state: 'finished', dueAt: undefined, outcome: known.outcome }
    const job = { token, service: known.service, bytes: known.bytes, dueAt: undefined }
    const outcome = this.outcome(token)
    if (outcome !== undefined) return { ...job, state: 'dead', outcome }
    const queueKey = this.#findQueueKey(token, known)
    if (queueKey !== undefined) {
      const [, attempt = firstAttempt] = this.#table.get(queueKey) ?? []
      const dueAt = dueTimeFromKey(queueKey)
      return { ...job, state: dueAt === undefined ? 'waiting' : 'delayed', attempts: attempt - 1, dueAt }
    }
    const attempts = this.#held.attemptOf(token)
    // Releases up to 1.1.0 do not store the due time of a retry with the job.
    return attempts === undefined ? { ...job, state: 'delayed' } : { ...job, state: 'running', attempts }
  }

  dead(service: string, limit: number, options?: PageOptions): DeadLetter[] {
    const { jobs } = this.list(service, 'dead', limit, undefined, options)
    return jobs.map(({ token, bytes, outcome }) => ({ token, service, bytes, outcome: outcome as Uint8Array }))
  }

  /** Returns a dead letter to the queue, as its first attempt. False if there is none. */
  revive(token: string, now: number): boolean {
    const job = this.#removeDeadLetter(token)
    if (job === undefined) return false
    this.#enqueue([token, firstAttempt], job, 0, now)
    if (this.#waits.isUsed)
      for (const each of [token, ...this.#waits.getDependents(token)]) this.#delayIfBlocked(each, now)
    return true
  }

  /** Delays a ready job if a predecessor is open again. It would count as waiting until a worker took it. */
  #delayIfBlocked(token: string, now: number): void {
    const job = this.#getJob(token)
    const wait = job && this.#waits.get(token, job.seq)
    if (job === undefined || wait === undefined || wait.expiresAt === successorExpiry) return
    const row = this.#table.take(['ready', job.service, job.rank, job.seq])
    if (row === undefined) return
    this.#counts.change(job.service, JobState.ready, -1)
    this.#enqueueDependent(row, job, wait, now)
  }

  /** Replaces a dead letter by an outcome. Returns the job's bytes; undefined if there is no such dead letter. */
  discard(token: string, outcome: Uint8Array, expiresAt: number): Uint8Array | undefined {
    const job = this.#removeDeadLetter(token)
    if (job !== undefined) this.#settle(token, outcome, expiresAt)
    return job?.bytes
  }

  /** See {@link EngineLists.page}. `isCut`: it has passed over many jobs of others, and goes on at `next`. */
  list(
    service: string,
    state: 'waiting' | 'delayed' | 'dead',
    limit: number,
    from: string | undefined,
    { isNewestFirst = false }: PageOptions = {},
  ): JobPage & { readonly isTruncated?: true } {
    const prefix: ['ready' | 'later' | 'dead', ...string[]] =
      state === 'delayed' ? ['later'] : [state === 'dead' ? 'dead' : 'ready', service]
    const jobs: ListedJob[] = []
    let next = from
    let skipped = 0
    const after = from === undefined ? [] : [...from.split('-').map(Number), 0]
    const [lastSeq] = after
    const entries = isNewestFirst
      ? this.#table.scanReverse(prefix, lastSeq === undefined ? undefined : lastSeq - 1)
      : this.#table.scan([...prefix, ...after], prefix)
    for (const { key, value } of entries) {
      const [token, more] = value
      const job = this.#getJob(token)
      if (job?.service !== service) {
        if (++skipped === maxSkippedJobs) return { jobs, next: key.slice(prefix.length).join('-'), isTruncated: true }
        continue
      }
      if (jobs.length === limit) return { jobs, next }
      next = key.slice(prefix.length).join('-')
      const known = typeof more === 'number' ? { attempts: more - 1 } : { outcome: more }
      jobs.push({ token, bytes: job.bytes, dueAt: dueTimeFromKey(key), ...known })
    }
    return { jobs, next: undefined }
  }

  /** See {@link EngineLists.held}. */
  held(service: string): ListedJob[] {
    return this.#held.tokens().flatMap((token) => {
      const job = this.#getJob(token)
      return job?.service === service ? { token, bytes: job.bytes, dueAt: undefined } : []
    })
  }

  /**
   * When the delay of a job ends; undefined if it is not delayed. Takes long if many are delayed, and an earlier
   * release has delayed this one between two attempts.
   */
  findDueTime(token: string): number | undefined {
    const job = this.#getJob(token)
    if (job === undefined) return undefined
    const { service, rank, seq } = job
    const due = this.#getStoredDueTime(token, job)
    if (due !== undefined) return due
    if (this.#table.has(['ready', service, rank, seq]) || this.#table.has(['dead', service, seq])) return undefined
    if (this.#held.tokens().includes(token)) return undefined
    return this.#scanForDueTime(seq)
  }

  /**
   * Replaces a job that waits or is held by an outcome. Returns its bytes; undefined if there is no such job.
   *
   * @param due see {@link EmbeddedJobStore.dueOf}; the job may have moved since
   */
  cancel(token: string, due: number | undefined, outcome: Uint8Array, expiresAt: number): Uint8Array | undefined {
    const job = this.#getJob(token)
    if (job === undefined || this.#table.has(['dead', job.service, job.seq])) return undefined
    const state = this.#dequeue(token, job, due)
    if (state !== undefined) this.#counts.change(job.service, state, -1)
    this.#settle(token, outcome, expiresAt)
    return job.bytes
  }

  /** Removes a job from where it waits or is held, and returns that state. The quickest lookups come first. */
  #dequeue(token: string, job: StoredJob, due: number | undefined): JobState | undefined {
    const { service, rank, seq } = job
    if (this.#table.take(['ready', service, rank, seq])) return JobState.ready
    if (due !== undefined && this.#table.take(['later', due, seq])) return JobState.later
    const holder = this.#held.removeToken(token)
    if (holder !== undefined) {
      this.#blockSuccessor(token, holder)
      return JobState.held
    }
    const foundDue = this.#getStoredDueTime(token, job) ?? this.#scanForDueTime(seq)
    return foundDue !== undefined && this.#table.take(['later', foundDue, seq]) ? JobState.later : undefined
  }

  // ---- cancelled jobs whose handlers still run

  /** Holds the successor of a cancelled job back, until the process has settled that job or has left. */
  #blockSuccessor(token: string, process: string): void {
    if (!this.#waits.isUsed || this.#table.get(['life', process]) !== 2) return
    const successor = this.#waits
      .getDependents(token)
      .find((waiter) => this.#getWait(waiter)?.expiresAt === successorExpiry)
    if (successor !== undefined) this.#table.put(['lingers', token], [process, successor])
  }

  /** Frees the successor of a cancelled job, if it has one. */
  unblockSuccessor(token: string): void {
    const [, successor] = this.#table.take(['lingers', token]) ?? []
    if (successor !== undefined) this.#wake(successor)
  }

  #isBlockedByCancelled(token: string, { failed }: DependencyWait): boolean {
    if (failed === '') return false
    const [process = '', successor] = this.#table.get(['lingers', failed]) ?? []
    return successor === token && this.#table.has(['life', process])
  }

  // ---- jobs that wait for others

  /** Whether all predecessors of a job are known to have succeeded, by the last commit. */
  hasDependenciesMet(token: string): boolean {
    const wait = this.#getWait(token)
    return wait !== undefined && this.#waits.hasDependenciesMet(token, wait)
  }

  /** Whether a held job with an expiry has become ready before the next look at its predecessors was due. */
  isBeforeRecheck(token: string, now: number): boolean {
    const wait = this.#getWait(token)
    return wait !== undefined && wait.expiresAt < successorExpiry && now < wait.due
  }

  /** Looks at the predecessors of a held job. `waits` if it is not held any more. */
  readiness(held: HeldJob, after: JobDependencies, now: number): Readiness {
    const { token } = held
    const job = this.#getJob(token)
    if (job === undefined || !this.#held.has(held)) return 'waits'
    if (this.#waits.get(token, job.seq) === undefined) this.#waits.add(token, job.seq, after, now)
    return this.#waits.check(token)
  }

  /** Returns a held job to the queue, to wait for its predecessors. False if it is not held any more. */
  defer(held: HeldJob, now: number): boolean {
    const job = this.#getJob(held.token)
    const wait = job && this.#waits.get(held.token, job.seq)
    if (job === undefined || wait === undefined || !this.#release(held)) return false
    this.#enqueueDependent(toWaitingRow(held.token, held.attempt, held.losses), job, wait, now)
    return true
  }

  #getWait(token: string): DependencyWait | undefined {
    return this.#waits.get(token, this.#getJob(token)?.seq ?? 0)
  }

  /** Delays a job while it has to wait for its predecessors, and makes it ready otherwise. */
  #enqueueDependent(row: WaitingRow, job: StoredJob, wait: DependencyWait, now: number): void {
    const [token] = row
    const isOver =
      wait.expiresAt <= now || (this.#waits.check(token) !== 'waits' && !this.#isBlockedByCancelled(token, wait))
    const delayMs = isOver ? 0 : Math.min(recheckDelayMs(now - wait.since), Math.ceil(wait.expiresAt - now))
    if (!isOver) this.#waits.put(token, { ...wait, due: now + delayMs })
    this.#enqueue(row, job, delayMs, now)
  }

  /** Makes a job ready if only its predecessors delay it. */
  #wake(token: string): void {
    const job = this.#getJob(token)
    const wait = job && this.#waits.get(token, job.seq)
    const row = wait && this.#table.get(['later', wait.due, wait.seq])
    if (job === undefined || wait === undefined || row === undefined || this.#isBlockedByCancelled(token, wait)) return
    this.#table.remove(['later', wait.due, wait.seq])
    this.#counts.change(job.service, JobState.later, -1)
    this.#enqueue(row, job, 0, 0)
  }

  /** Passes a job's final outcome to the jobs that wait for it. */
  #notifyDependents(token: string, outcome: Uint8Array): void {
    this.#waits.remove(token)
    for (const waiter of this.#waits.propagateOutcome(token, isSuccess(outcome))) this.#wake(waiter)
  }

  #dependencyStatus(token: string): DependencyStatus {
    const known = this.#jobOrOutcome(token)
    if (known === undefined) return 'unknown'
    if ('outcome' in known) return isSuccess(known.outcome) ? 'done' : 'failed'
    return this.#table.has(['dead', known.service, known.seq]) ? 'dead' : 'open'
  }

  // ---- counts

  depths(): Depth[] {
    return this.#counts.depths()
  }

  /** See {@link Survey.heads}. */
  heads(service: string): (number | Uint8Array)[] {
    const heads: (number | Uint8Array)[] = []
    for (let head = this.firstReady(service); head !== undefined; head = this.firstReady(service, head.rank + 1)) {
      const job = this.#getJob(head.token)
      if (job === undefined) break
      heads.push(this.#waits.get(head.token, job.seq)?.due || (job.due ?? job.bytes))
    }
    return heads
  }

  /** The first jobs whose delay has ended, by service. They stay delayed while no process consumes jobs. */
  overdue(now: number): Map<string, { count: number; readonly dueAt: number }> {
    const overdue = new Map<string, { count: number; readonly dueAt: number }>()
    for (const { key, value } of this.#table.scan(['later'], ['later', now], maxPromotedJobs)) {
      const [, dueAt, seq] = key
      const [token] = value
      const service = this.#getJob(token)?.service
      if (service === undefined || this.#waits.get(token, seq) !== undefined) continue
      const known = overdue.get(service)
      if (known === undefined) overdue.set(service, { count: 1, dueAt })
      else known.count++
    }
    return overdue
  }

  // ---- blobs

  putBlob(id: string, bytes: Uint8Array, expiresAt: number | undefined): void {
    this.#table.put(['blob', id], bytes)
    if (expiresAt !== undefined) this.#expiries.addBlob(id, expiresAt)
  }

  blob(id: string): Uint8Array | undefined {
    return this.#table.get(['blob', id])
  }

  dropBlob(id: string): void {
    this.#table.remove(['blob', id])
  }

  // ---- processes

  /** MUST be called before the first write. @throws TelepathineError `ERR_QUEUE` if the queue has another format */
  checkFormat(): void {
    const format = this.#table.get(['format'])
    if (format === undefined && this.#table.get(['seq']) === undefined) return
    const formatError = formatErrorMessage('queue', { format: format ?? null, release: this.#table.get(['release']) })
    if (formatError !== undefined) throw new TelepathineError('ERR_QUEUE', `it ${formatError}`)
  }

  /** Registers a process that has the queue open. */
  registerProcess(process: string): void {
    const { format, release } = currentFormat('queue')
    this.#table.put(['format'], format)
    this.#table.put(['release'], release)
    this.#table.put(['life', process], 2)
    this.#held.registerProcess(process)
  }

  processes(): string[] {
    return this.#table.all(['life']).map(({ key: [, process] }) => process)
  }

  /** Removes a process, and returns the jobs it held to the queue. */
  removeProcess(process: string, counting: Counting, now: number): void {
    this.#table.remove(['life', process])
    const orphaned = this.#held.removeProcess(process)
    const quarantined = orphaned.filter(({ hasStarted, losses }) => hasStarted && losses >= quarantineThreshold)
    const lastBatch = Math.max(...quarantined.map(({ batch }) => batch))
    for (const { token, attempt, batch, hasStarted, losses: before } of orphaned) {
      let job = this.#getJob(token)
      if (job === undefined) continue
      const losses = counting === 'counted' && hasStarted ? before + 1 : before
      if (losses > before && losses >= quarantineThreshold) job = this.#setRankTier(token, batch === lastBatch ? 1 : 2)
      this.#counts.change(job.service, JobState.held, -1)
      this.#enqueue(toWaitingRow(token, Math.max(firstAttempt, nextAttempt(attempt, counting)), losses), job, 0, now)
    }
    for (const { key, value } of this.#table.all(['lingers'])) {
      const [[, token], [holder]] = [key, value]
      if (!this.#table.has(['life', holder])) this.unblockSuccessor(token)
    }
  }

  // ---- transactions

  /** Begins a transaction: drops what a failed transaction has left in memory, and removes expired outcomes. */
  beginTransaction(now: number): void {
    this.#seq = undefined
    this.queuedJobNames.clear()
    this.#counts.beginTransaction()
    this.#held.beginTransaction()
    this.#waits.beginTransaction()
    // Expiries come last, because removing them changes entries of the other tables.
    this.#expiries.beginTransaction(now)
  }

  /** Writes the entries that the whole transaction shares. */
  flush(): void {
    this.#counts.flush()
    this.#held.flush()
    this.#expiries.flush(() => this.#nextSeq())
    if (this.#seq !== undefined) this.#table.put(['seq'], this.#seq)
  }

  // ---- entries

  #getJob(token: string): StoredJob | undefined {
    const row = this.#table.get(['job', token])
    return row === undefined || row.length === 1 ? undefined : parseJobRow(row)
  }

  #jobOrOutcome(token: string): StoredJob | { readonly outcome: Uint8Array } | undefined {
    const row = this.#table.get(['job', token])
    if (row?.length !== 1) return row && parseJobRow(row)
    const [outcome] = row
    return { outcome }
  }

  #put(token: string, row: JobRow): StoredJob {
    this.#table.put(['job', token], row)
    return parseJobRow(row)
  }

  /** The key of a job that is ready or delayed. */
  #findQueueKey(token: string, job: StoredJob): Key<'ready' | 'later'> | undefined {
    const { service, rank, seq } = job
    if (this.#table.has(['ready', service, rank, seq])) return ['ready', service, rank, seq]
    const due = this.#getStoredDueTime(token, job)
    return due === undefined ? undefined : ['later', due, seq]
  }

  #getStoredDueTime(token: string, { seq, due: lastDue }: StoredJob): number | undefined {
    const dues = [lastDue, this.#waits.get(token, seq)?.due]
    return dues.find((due) => due !== undefined && this.#table.has(['later', due, seq]))
  }

  #scanForDueTime(seq: number): number | undefined {
    for (const { key } of this.#table.scan(['later'], ['later'])) {
      const [, due, delayedSeq] = key
      if (delayedSeq === seq) return due
    }
    return undefined
  }

  /** Moves a stored job that is not ready to a block of ranks; see {@link quarantineRank}. */
  #setRankTier(token: string, tier: 0 | 1 | 2): StoredJob {
    const [service, rank, ...rest] = this.#table.get(['job', token]) as JobRow
    return this.#put(token, [service, (rank % quarantineRank) + tier * quarantineRank, ...rest])
  }

  #enqueue(row: WaitingRow, job: StoredJob, delayMs: number, now: number): void {
    const [token, , losses = 0] = row
    const { service, rank, seq } =
      job.rank >= quarantineRank && losses < quarantineThreshold ? this.#setRankTier(token, 0) : job
    if (delayMs > 0) this.#table.put(['later', now + delayMs, seq], row)
    else this.#table.put(['ready', service, rank, seq], row)
    this.#counts.change(service, delayMs > 0 ? JobState.later : JobState.ready, 1)
    this.queuedJobNames.add(service)
  }

  #release(held: HeldJob): boolean {
    if (!this.#held.remove(held)) {
      this.unblockSuccessor(held.token)
      return false
    }
    this.#counts.change(held.service, JobState.held, -1)
    return true
  }

  #removeDeadLetter(token: string): StoredJob | undefined {
    const job = this.#getJob(token)
    if (job === undefined || !this.#table.take(['dead', job.service, job.seq])) return undefined
    this.#counts.change(job.service, JobState.dead, -1)
    return job
  }

  #settle(token: string, outcome: Uint8Array, expiresAt: number): void {
    this.#table.put(['job', token], [outcome])
    this.#expiries.addOutcome(token, expiresAt)
    if (this.#waits.isUsed) this.#notifyDependents(token, outcome)
  }

  #removeOutcome(token: string): void {
    // The waiters get the outcome before it is removed, because a worker of an earlier release does not pass it on.
    const known = this.#waits.isUsed ? this.#jobOrOutcome(token) : undefined
    if (known !== undefined && 'outcome' in known) this.#notifyDependents(token, known.outcome)
    this.#table.remove(['job', token])
  }

  #nextSeq(): number {
    this.#seq ??= this.#table.get(['seq']) ?? 0
    return ++this.#seq
  }
}

function toWaitingRow(token: string, attempt: number, losses: number): WaitingRow {
  return losses === 0 ? [token, attempt] : [token, attempt, losses]
}

function parseJobRow([service, rank, seq, bytes, due]: JobRow) {
  return { service, rank, seq, bytes, due }
}

/** When the job at this key is due; undefined if it is not delayed. */
function dueTimeFromKey([kind, due]: Key<'ready' | 'later' | 'dead'>): number | undefined {
  return kind === 'later' ? due : undefined
}
