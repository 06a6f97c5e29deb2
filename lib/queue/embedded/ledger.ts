/**
 * The embedded queue as entries of a sorted table. Every method is a part of a transaction. Callers pass the time.
 *
 * ```
 * job    token                    → service, rank, seq, bytes, due?  a job, until it is finished
 *                                 → outcome                          then its outcome, until it expires
 * ready  service, rank, seq       → token, attempt                   waits for a consumer; rank 0: highest priority
 * later  due, seq                 → token, attempt                   waits for its delay to end
 * held   process, batch           → token, attempt, token, …         jobs that a process took together
 * dead   service, seq             → token, outcome                   a dead letter
 * fade   expiry, seq              → tokens, blobs                    outcomes and blobs that expire then
 * blob   id                       → bytes
 * life   process                  → true                             a process that has the queue open
 * count  service                  → number of ready, later, held and dead jobs
 * seq                             → the last sequence number
 * format                          → version of this format
 * release                         → first release that reads this version
 * ```
 *
 * `wait-table.ts` has the entries of jobs that wait for others.
 *
 * Only one process can write at a time, so the time that a transaction takes limits the throughput. A job is therefore
 * written as few times as possible: its bytes once, a small entry while it waits, one entry for a batch of held jobs,
 * and its outcome. Tokens begin with the time, so the entries of new jobs share a few pages at the end of the table.
 */
import { TelepathineError } from '../../common/errors.js'
import { formatFault, formatOf } from '../../common/disk/stored.js'
import { firstAttempt, nextAttempt, parkedAttempt } from '../attempts.js'
import type { DeadLetter, Depth, JobPage, ListedJob, NewJob, Predecessors, Readiness } from '../engine.js'
import { type Fate, isSuccess, recheckMs } from '../predecessors.js'
import { type Wait, WaitTable } from './wait-table.js'

/** One part of an entry's key. */
export type KeyPart = string | number

/** A table whose entries are sorted by the parts of their keys. */
export interface Table {
  get(key: KeyPart[]): unknown
  put(key: KeyPart[], value: unknown): unknown
  remove(key: KeyPart[]): unknown
  getRange(range: { start: KeyPart[]; end: KeyPart[]; limit?: number }): Iterable<{ key: unknown; value: unknown }>
}

/** The highest priority. */
export const priorityMax = 10

/** A job that a process holds. */
export interface HeldJob {
  readonly token: string
  readonly service: string
  readonly bytes: Uint8Array
  readonly attempt: number
  /** The id of the process. */
  readonly process: string
  readonly batch: number
}

/** `due`: when its first delay ends, if it has one. */
type JobRow = readonly [service: string, rank: number, seq: number, bytes: Uint8Array, due?: number]
type OutcomeRow = readonly [outcome: Uint8Array]
type WaitingRow = readonly [token: string, attempt: number]
type DeadRow = readonly [token: string, outcome: Uint8Array]
type BatchRow = readonly (string | number)[]
type Counts = [ready: number, later: number, held: number, dead: number]
type ExpiryRow = readonly [tokens: readonly string[], blobs: readonly string[]]

/** Positions in {@link Counts}. */
const State = { ready: 0, later: 1, held: 2, dead: 3 } as const
type State = (typeof State)[keyof typeof State]

/** Jobs that were taken together, without those that have been settled. */
interface HeldBatch {
  readonly process: string
  /** Attempts by token. */
  readonly attempts: Map<string, number>
  isChanged: boolean
}

/** Most jobs in a batch, which is written again whenever some of them are settled. */
const batchMax = 64
/** Most delayed jobs that become ready in one transaction; and most outcomes and blobs that are removed. */
const sweepMax = 1_000
/** Pause before the next look for expired outcomes if there was none. */
const sweepPauseMs = 100
const numberMax = Number.MAX_SAFE_INTEGER
/** Sorts after every token, service and process id. */
const textMax = '\u{10ffff}'

/** The entries above, and what a job does to them. */
export class Ledger {
  /** Whether this transaction has ended the wait of a job for others. */
  hasWoken = false
  readonly #table: Table
  readonly #waits: WaitTable
  /** Changes of the counts, by service. These and the next three are written at the end of the transaction. */
  readonly #changes = new Map<string, Counts>()
  readonly #batches = new Map<number, HeldBatch>()
  #expiring: { at: number; tokens: string[]; blobs: string[] } | undefined
  #seq: number | undefined
  #sweepAt = 0

  constructor(table: Table) {
    this.#table = table
    this.#waits = new WaitTable(table, (token) => this.#fateOf(token))
  }

  /**
   * Adds a job. `dropped` if a job with its key is known. `again` if only an outcome is known that may have expired:
   * the next transaction removes more of those, so the caller tries again in it.
   */
  add(added: NewJob, now: number): 'stored' | 'dropped' | 'again' {
    const { token, service, bytes, delayMs, priority, isKeyed, after } = added
    if (isKeyed) {
      let known = this.#row(token)
      if (known !== undefined && isOutcome(known)) {
        this.#removeExpired(now)
        known = this.#row(token)
      }
      if (known !== undefined) return isOutcome(known) && this.#firstExpired(now) !== undefined ? 'again' : 'dropped'
    }
    const rank = priorityMax - priority
    const seq = this.#nextSeq()
    const job: JobRow = delayMs > 0 ? [service, rank, seq, bytes, now + delayMs] : [service, rank, seq, bytes]
    this.#table.put(['job', token], job)
    const wait = after && this.#waits.add(token, seq, after, now)
    if (wait === undefined || delayMs > 0) this.#wait(token, job, firstAttempt, delayMs, now)
    else this.#waitForOthers(token, job, firstAttempt, wait, now)
    return 'stored'
  }

  /** Takes up to `limit` jobs of a service for a process. */
  take(service: string, process: string, limit: number): HeldJob[] {
    const taken: HeldJob[] = []
    let batch = 0
    for (const { key, value } of this.#rows(['ready', service], limit)) {
      const [token, attempt] = value as WaitingRow
      this.#table.remove(key)
      const job = this.#job(token)
      if (job === undefined) continue
      if (taken.length % batchMax === 0) batch = this.#nextSeq()
      this.#hold(process, batch, token, attempt)
      this.#count(service, State.ready, -1)
      this.#count(service, State.held, 1)
      taken.push({ token, service, bytes: job[3], attempt, process, batch })
    }
    return taken
  }

  /** Makes jobs ready whose delay has ended. Returns whether there were any. */
  ripen(now: number): boolean {
    let isAny = false
    for (const { key, value } of this.#rows(['later'], sweepMax)) {
      if ((key[1] as number) > now) break
      isAny = true
      const [token, attempt] = value as WaitingRow
      this.#table.remove(key)
      const job = this.#job(token)
      if (job === undefined) continue
      this.#count(job[0], State.later, -1)
      const wait = this.#waits.isUsed ? this.#waits.get(token, job[2]) : undefined
      if (wait === undefined) this.#wait(token, job, attempt, 0, now)
      else this.#waitForOthers(token, job, attempt, wait, now)
    }
    return isAny
  }

  /** Whether {@link Ledger.take} would return a job of this service. */
  isReady(service: string): boolean {
    for (const _ of this.#rows(['ready', service], 1)) return true
    return false
  }

  /** When the next delay ends; Infinity if no job is delayed. */
  nextDue(): number {
    for (const { key } of this.#rows(['later'], 1)) return key[1] as number
    return Infinity
  }

  /** Replaces a job by its outcome. False if the job is not held any more. */
  finish(held: HeldJob, outcome: Uint8Array, expiresAt: number): boolean {
    if (!this.#letGo(held)) return false
    this.#settle(held.token, outcome, expiresAt)
    return true
  }

  /** Returns a job to the queue. False if it is not held any more. */
  requeue(held: HeldJob, attempt: number, delayMs: number, now: number): boolean {
    const job = this.#job(held.token)
    if (job === undefined || !this.#letGo(held)) return false
    this.#wait(held.token, job, attempt, delayMs, now)
    return true
  }

  /** Moves a job to the dead letters. False if it is not held any more. */
  bury(held: HeldJob, outcome: Uint8Array): boolean {
    const { token, service } = held
    const job = this.#job(token)
    if (job === undefined || !this.#letGo(held)) return false
    this.#table.put(['dead', service, job[2]], [token, outcome])
    this.#count(service, State.dead, 1)
    if (this.#waits.isUsed) for (const waiter of this.#waits.waitersOf(token)) this.#wake(waiter)
    return true
  }

  /** Stores whether a held job has not begun. False if it is not held any more. */
  park({ token, attempt, process, batch }: HeldJob, isParked: boolean): boolean {
    if (!this.#batch(process, batch).attempts.has(token)) return false
    this.#hold(process, batch, token, isParked ? parkedAttempt(attempt) : attempt)
    return true
  }

  /** Whether a job is still held, by the last commit. */
  isHeld({ token, process, batch }: HeldJob): boolean {
    return (this.#table.get(['held', process, batch]) as BatchRow | undefined)?.includes(token) === true
  }

  /** The outcome of a finished job or a dead letter. */
  outcome(token: string): Uint8Array | undefined {
    const row = this.#row(token)
    if (row === undefined || isOutcome(row)) return row?.[0]
    const [service, , seq] = row
    return (this.#table.get(['dead', service, seq]) as DeadRow | undefined)?.[1]
  }

  /** Whether the job or its outcome is stored. */
  has(token: string): boolean {
    return this.#table.get(['job', token]) !== undefined
  }

  dead(service: string, limit: number): DeadLetter[] {
    const letters: DeadLetter[] = []
    for (const { value } of this.#rows(['dead', service], limit)) {
      const [token, outcome] = value as DeadRow
      const bytes = this.#job(token)?.[3]
      if (bytes !== undefined) letters.push({ token, service, bytes, outcome })
    }
    return letters
  }

  /** Returns a dead letter to the queue, as its first attempt. False if there is none. */
  revive(token: string, now: number): boolean {
    const job = this.#exhume(token)
    if (job === undefined) return false
    this.#wait(token, job, firstAttempt, 0, now)
    return true
  }

  /** Replaces a dead letter by an outcome. Returns the job's bytes; undefined if there is no such dead letter. */
  discard(token: string, outcome: Uint8Array, expiresAt: number): Uint8Array | undefined {
    const job = this.#exhume(token)
    if (job !== undefined) this.#settle(token, outcome, expiresAt)
    return job?.[3]
  }

  /** See {@link EngineLists.page}. */
  list(service: string, state: 'waiting' | 'delayed' | 'dead', limit: number, from: string | undefined): JobPage {
    const prefix = state === 'delayed' ? ['later'] : [state === 'dead' ? 'dead' : 'ready', service]
    const jobs: ListedJob[] = []
    let next: string | undefined
    const start = from === undefined ? prefix : [...prefix, ...from.split('-').map(Number), 0]
    for (const { key, value } of this.#table.getRange({ start, end: [...prefix, textMax] })) {
      const [token, more] = value as WaitingRow | DeadRow
      const job = this.#job(token)
      if (job?.[0] !== service) continue
      if (jobs.length === limit) return { jobs, next }
      const place = (key as KeyPart[]).slice(prefix.length)
      next = place.join('-')
      const known = typeof more === 'number' ? { attempts: more - 1 } : { outcome: more }
      jobs.push({ token, bytes: job[3], dueAt: state === 'delayed' ? (place[0] as number) : undefined, ...known })
    }
    return { jobs, next: undefined }
  }

  /** See {@link EngineLists.held}. */
  held(service: string): ListedJob[] {
    const tokens = Array.from(this.#rows(['held'], numberMax), ({ value }) => value as BatchRow).flat()
    return tokens.flatMap((token) => {
      const job = typeof token === 'string' ? this.#job(token) : undefined
      return job?.[0] === service ? { token: token as string, bytes: job[3], dueAt: undefined } : []
    })
  }

  /**
   * When the delay of a job ends; undefined if it is not delayed. Takes long for a job between two attempts, if many
   * are delayed.
   */
  dueOf(token: string): number | undefined {
    const job = this.#job(token)
    if (job === undefined) return undefined
    const [service, rank, seq, , firstDue] = job
    for (const due of [firstDue, this.#waits.get(token, seq)?.due]) {
      if (due !== undefined && this.#has('later', due, seq)) return due
    }
    if (this.#has('ready', service, rank, seq) || this.#has('dead', service, seq)) return undefined
    if (this.#rows(['held'], numberMax).some(({ value }) => (value as BatchRow).includes(token))) return undefined
    return this.#searchDue(seq)
  }

  /**
   * Replaces a job that waits or is held by an outcome. Returns its bytes; undefined if there is no such job.
   *
   * @param due see {@link Ledger.dueOf}; the job may have moved since
   */
  cancel(token: string, due: number | undefined, outcome: Uint8Array, expiresAt: number): Uint8Array | undefined {
    const job = this.#job(token)
    if (job === undefined || this.#has('dead', job[0], job[2])) return undefined
    const [service, rank, seq, bytes] = job
    const state = this.#remove('ready', service, rank, seq)
      ? State.ready
      : this.#remove('later', due, seq)
        ? State.later
        : this.#takeFromHolder(token)
          ? State.held
          : this.#remove('later', this.#searchDue(seq), seq)
            ? State.later
            : undefined
    if (state !== undefined) this.#count(service, state, -1)
    this.#settle(token, outcome, expiresAt)
    return bytes
  }

  // ---- jobs that wait for others

  /** Whether all predecessors of a job are known to have succeeded, by the last commit. */
  isFree(token: string): boolean {
    const wait = this.#waits.get(token, this.#job(token)?.[2] ?? 0)
    return wait !== undefined && this.#waits.isFree(token, wait)
  }

  /** Looks at the predecessors of a held job. `waits` if it is not held any more. */
  readiness({ token, process, batch }: HeldJob, after: Predecessors, now: number): Readiness {
    const job = this.#job(token)
    if (job === undefined || !this.#batch(process, batch).attempts.has(token)) return 'waits'
    if (this.#waits.get(token, job[2]) === undefined) this.#waits.add(token, job[2], after, now)
    return this.#waits.check(token)
  }

  /** Returns a held job to the queue, to wait for its predecessors. False if it is not held any more. */
  defer(held: HeldJob, now: number): boolean {
    const job = this.#job(held.token)
    const wait = job && this.#waits.get(held.token, job[2])
    if (job === undefined || wait === undefined || !this.#letGo(held)) return false
    this.#waitForOthers(held.token, job, held.attempt, wait, now)
    return true
  }

  /** Delays a job while it has to wait for its predecessors, and makes it ready otherwise. */
  #waitForOthers(token: string, job: JobRow, attempt: number, wait: Wait, now: number): void {
    const isOver = wait.expiresAt <= now || this.#waits.check(token) !== 'waits'
    const delayMs = isOver ? 0 : Math.min(recheckMs(now - wait.since), Math.ceil(wait.expiresAt - now))
    if (!isOver) this.#waits.put(token, { ...wait, due: now + delayMs })
    this.#wait(token, job, attempt, delayMs, now)
  }

  /** Makes a job ready if only its predecessors delay it. */
  #wake(token: string): void {
    const job = this.#job(token)
    const wait = job && this.#waits.get(token, job[2])
    const row = wait && (this.#table.get(['later', wait.due, wait.seq]) as WaitingRow | undefined)
    if (job === undefined || wait === undefined || row === undefined) return
    this.#table.remove(['later', wait.due, wait.seq])
    this.#count(job[0], State.later, -1)
    this.#wait(token, job, row[1], 0, 0)
    this.hasWoken = true
  }

  /** Stores a job's final outcome with those that wait for it. */
  #conclude(token: string, outcome: Uint8Array): void {
    this.#waits.remove(token)
    for (const waiter of this.#waits.conclude(token, isSuccess(outcome))) this.#wake(waiter)
  }

  #fateOf(token: string): Fate {
    const row = this.#row(token)
    if (row === undefined || isOutcome(row)) return row === undefined || isSuccess(row[0]) ? 'done' : 'failed'
    return this.#has('dead', row[0], row[2]) ? 'dead' : 'open'
  }

  // ---- counts

  depths(): Depth[] {
    return Array.from(this.#rows(['count'], numberMax), ({ key, value }) => {
      const [waiting, delayed, running, dead] = value as Counts
      return { service: key[1] as string, waiting, delayed, running, dead }
    })
  }

  // ---- blobs

  putBlob(id: string, bytes: Uint8Array, expiresAt: number | undefined): void {
    this.#table.put(['blob', id], bytes)
    if (expiresAt !== undefined) this.#expiringAt(expiresAt).blobs.push(id)
  }

  blob(id: string): Uint8Array | undefined {
    return this.#table.get(['blob', id]) as Uint8Array | undefined
  }

  dropBlob(id: string): void {
    this.#table.remove(['blob', id])
  }

  // ---- processes

  /** MUST be called before the first write. @throws TelepathineError `ERR_QUEUE` if the queue has another format */
  check(): void {
    const format = this.#table.get(['format'])
    if (format === undefined && this.#table.get(['seq']) === undefined) return
    const fault = formatFault('queue', { format: format ?? null, release: this.#table.get(['release']) })
    if (fault !== undefined) throw new TelepathineError('ERR_QUEUE', `it ${fault}`)
  }

  /** Registers a process that has the queue open. */
  enter(process: string): void {
    const { format, release } = formatOf('queue')
    this.#table.put(['format'], format)
    this.#table.put(['release'], release)
    this.#table.put(['life', process], true)
  }

  processes(): string[] {
    return Array.from(this.#rows(['life'], numberMax), ({ key }) => key[1] as string)
  }

  /**
   * Removes a process, and returns the jobs it held to the queue.
   *
   * @param isCounted whether that was an attempt
   * @returns the services of those jobs
   */
  leave(process: string, isCounted: boolean, now: number): Set<string> {
    const services = new Set<string>()
    for (const { key } of this.#rows(['held', process], numberMax)) this.#batch(process, key[2] as number)
    for (const batch of this.#batches.values()) {
      if (batch.process !== process) continue
      for (const [token, attempt] of batch.attempts) {
        const job = this.#job(token)
        if (job === undefined) continue
        this.#count(job[0], State.held, -1)
        this.#wait(token, job, Math.max(firstAttempt, nextAttempt(attempt, isCounted)), 0, now)
        services.add(job[0])
      }
      batch.attempts.clear()
      batch.isChanged = true
    }
    this.#table.remove(['life', process])
    return services
  }

  // ---- transactions

  /**
   * Begins a transaction: drops what a failed one has left in memory, and removes expired outcomes. Those go first, as
   * this transaction may use their keys again.
   */
  begin(now: number): void {
    this.#changes.clear()
    this.#batches.clear()
    this.#expiring = undefined
    this.#seq = undefined
    this.hasWoken = false
    this.#waits.begin()
    if (now < this.#sweepAt && now > this.#sweepAt - sweepPauseMs) return
    this.#sweepAt = this.#removeExpired(now) ? now : now + sweepPauseMs
  }

  /** Writes the entries that the whole transaction shares. */
  end(): void {
    for (const [service, changes] of this.#changes) {
      const counts = (this.#table.get(['count', service]) ?? [0, 0, 0, 0]) as Counts
      const sums = counts.map((count, at) => count + (changes[at] as number))
      if (sums.every((sum) => sum === 0)) this.#table.remove(['count', service])
      else this.#table.put(['count', service], sums)
    }
    for (const [batch, { process, attempts, isChanged }] of this.#batches) {
      if (!isChanged) continue
      if (attempts.size === 0) this.#table.remove(['held', process, batch])
      else this.#table.put(['held', process, batch], batchRow(attempts))
    }
    if (this.#expiring !== undefined) {
      const { at, tokens, blobs } = this.#expiring
      this.#table.put(['fade', at, this.#nextSeq()], [tokens, blobs])
    }
    if (this.#seq !== undefined) this.#table.put(['seq'], this.#seq)
  }

  /** Removes expired outcomes and blobs. Returns whether it stopped at {@link sweepMax}. */
  #removeExpired(now: number): boolean {
    for (let left = sweepMax; left > 0;) {
      // one entry at a time, as there is usually none
      const row = this.#firstExpired(now)
      if (row === undefined) return false
      const [tokens, blobs] = row.value as ExpiryRow
      for (const token of tokens) {
        // a worker of an earlier release has not passed the outcome on
        const known = this.#waits.isUsed ? this.#row(token) : undefined
        if (known !== undefined && isOutcome(known)) this.#conclude(token, known[0])
        this.#table.remove(['job', token])
      }
      for (const id of blobs) this.#table.remove(['blob', id])
      this.#table.remove(row.key)
      left -= tokens.length + blobs.length
    }
    return true
  }

  #firstExpired(now: number): { key: KeyPart[]; value: unknown } | undefined {
    // the range ends here, as it takes long to decode an entry
    const [row] = this.#table.getRange({ start: ['fade'], end: ['fade', now, textMax], limit: 1 })
    return row as { key: KeyPart[]; value: unknown } | undefined
  }

  // ---- entries

  /** A job that is not finished. */
  #job(token: string): JobRow | undefined {
    const row = this.#row(token)
    return row === undefined || isOutcome(row) ? undefined : row
  }

  #row(token: string): JobRow | OutcomeRow | undefined {
    return this.#table.get(['job', token]) as JobRow | OutcomeRow | undefined
  }

  #has(...key: KeyPart[]): boolean {
    return this.#table.get(key) !== undefined
  }

  /** Returns whether there was such an entry. */
  #remove(...key: (KeyPart | undefined)[]): boolean {
    if (key.includes(undefined) || !this.#has(...(key as KeyPart[]))) return false
    this.#table.remove(key as KeyPart[])
    return true
  }

  #searchDue(seq: number): number | undefined {
    for (const { key } of this.#table.getRange({ start: ['later'], end: ['later', textMax] })) {
      if ((key as KeyPart[])[2] === seq) return (key as KeyPart[])[1] as number
    }
    return undefined
  }

  /** Removes a job from the batch of any process. Returns whether one had it. */
  #takeFromHolder(token: string): boolean {
    for (const { key, value } of this.#rows(['held'], numberMax)) {
      if ((value as BatchRow).includes(token)) this.#batch(key[1] as string, key[2] as number)
    }
    for (const batch of this.#batches.values()) if (batch.attempts.delete(token)) return (batch.isChanged = true)
    return false
  }

  #wait(token: string, [service, rank, seq]: JobRow, attempt: number, delayMs: number, now: number): void {
    if (delayMs > 0) this.#table.put(['later', now + delayMs, seq], [token, attempt])
    else this.#table.put(['ready', service, rank, seq], [token, attempt])
    this.#count(service, delayMs > 0 ? State.later : State.ready, 1)
  }

  #hold(process: string, batch: number, token: string, attempt: number): void {
    const held = this.#batch(process, batch)
    held.attempts.set(token, attempt)
    held.isChanged = true
  }

  #letGo({ token, service, process, batch }: HeldJob): boolean {
    const held = this.#batch(process, batch)
    if (!held.attempts.delete(token)) return false
    held.isChanged = true
    this.#count(service, State.held, -1)
    return true
  }

  /** A batch as this transaction has changed it so far. */
  #batch(process: string, batch: number): HeldBatch {
    let known = this.#batches.get(batch)
    if (known === undefined) {
      const row = (this.#table.get(['held', process, batch]) ?? []) as BatchRow
      const attempts = new Map<string, number>()
      for (let at = 0; at < row.length; at += 2) attempts.set(row[at] as string, row[at + 1] as number)
      this.#batches.set(batch, (known = { process, attempts, isChanged: false }))
    }
    return known
  }

  /** Removes a job from the dead letters. */
  #exhume(token: string): JobRow | undefined {
    const job = this.#job(token)
    if (job === undefined || this.#table.get(['dead', job[0], job[2]]) === undefined) return undefined
    this.#table.remove(['dead', job[0], job[2]])
    this.#count(job[0], State.dead, -1)
    return job
  }

  #settle(token: string, outcome: Uint8Array, expiresAt: number): void {
    const row: OutcomeRow = [outcome]
    this.#table.put(['job', token], row)
    this.#expiringAt(expiresAt).tokens.push(token)
    if (this.#waits.isUsed) this.#conclude(token, outcome)
  }

  /** All outcomes and blobs of one transaction expire together, at the latest of their times. */
  #expiringAt(at: number): { tokens: string[]; blobs: string[] } {
    this.#expiring ??= { at, tokens: [], blobs: [] }
    this.#expiring.at = Math.max(at, this.#expiring.at)
    return this.#expiring
  }

  #count(service: string, state: State, by: number): void {
    let changes = this.#changes.get(service)
    if (changes === undefined) this.#changes.set(service, (changes = [0, 0, 0, 0]))
    changes[state] += by
  }

  #nextSeq(): number {
    this.#seq ??= (this.#table.get(['seq']) ?? 0) as number
    return ++this.#seq
  }

  /** The entries below a key prefix, read at once, as callers change them. */
  #rows(prefix: KeyPart[], limit: number): { key: KeyPart[]; value: unknown }[] {
    const range = { start: prefix, end: [...prefix, textMax], ...(limit < numberMax && { limit }) }
    return [...this.#table.getRange(range)] as { key: KeyPart[]; value: unknown }[]
  }
}

/** A loop, as `flat()` takes many times as long. */
function batchRow(attempts: ReadonlyMap<string, number>): BatchRow {
  const row: (string | number)[] = []
  attempts.forEach((attempt, token) => row.push(token, attempt))
  return row
}

function isOutcome(row: JobRow | OutcomeRow): row is OutcomeRow {
  return row.length === 1
}
