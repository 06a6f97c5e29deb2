import { refSystemTimers } from '../../common/async/timers.js'
import { deferred, raceTimeout } from '../../common/async/wait.js'
import { createDebug } from '../../common/debug.js'
import type { EngineRecords, JobControls } from '../engine.js'
import { maxReserveAheadMs, RateLimiter, catchUpMs } from '../rate-limiter.js'
import { getLastJobStartTime, rateRecordName, createRateRecord } from '../job-controls.js'
import { Puller, type PullerDeps } from './puller.js'
import { RecheckThrottle } from './recheck-throttle.js'
import type { StreamJobControls } from './job-controls.js'

const log = createDebug('telepathine:queue')

/** The delay before retrying a request for a rate limit permit when the server didn't respond. */
const retryDelayMs = 100

/**
 * The result of checking a job against its pause state and rate limit:
 *
 * - `free`: the job can start, and no rate limit applies.
 * - `paced`: the job can start, and has a rate limit permit.
 * - `back`: the job must be requeued.
 */
export type AdmissionResult = 'free' | 'paced' | 'back'

export interface StreamConsumerDeps {
  readonly service: string
  readonly pull: Omit<PullerDeps, 'getLimit'>
  readonly rules: StreamJobControls
  readonly records: EngineRecords
  /** Makes the server discard pull requests that have been cancelled. */
  readonly flush: () => Promise<void>
}

interface PermitWaiter {
  readonly queuedAt: number
  /**
   * Records that the job hasn't started, so that it doesn't lose an attempt if this process dies. Set to undefined
   * after it has been called.
   */
  park: (() => void) | undefined
  readonly admit: (admission: AdmissionResult) => void
}

/**
 * Pulls the jobs of one job name, subject to that name's pause state and rate limit. When rate limited, it pulls only
 * the jobs that can start soon. These jobs queue for permits, which all processes take from one shared record.
 */
export class StreamConsumer {
  readonly recheckThrottle = new RecheckThrottle()
  readonly #deps: StreamConsumerDeps
  readonly #puller: Puller
  readonly #rateLimiter = new RateLimiter()
  /** The jobs that are waiting for a rate limit permit, by delivery ID. */
  readonly #permitQueue = new Map<number, PermitWaiter>()
  /** The IDs of deliveries that have been received, but not yet passed to the dispatcher or requeued. */
  readonly #undeliveredIds = new Set<number>()
  /** The IDs of deliveries that have been passed to the dispatcher and are waiting for a slot. */
  readonly #idsAwaitingSlot = new Set<number>()
  readonly #unwatchControls: () => void
  /** The current rate limit in jobs per second: 0 while paused, and Infinity if there is no limit. */
  #jobsPerSecond: number
  /**
   * How many extra jobs to pull under a rate limit. It grows with each consecutive job that is requeued or dropped
   * without needing a permit, such as a delayed job. A long run of such jobs is therefore skipped quickly.
   */
  #extraPullCount = 0
  /**
   * Resolves once the outdated pull requests have been cancelled. A request is outdated if it was sent before the job
   * name was last paused or its rate limit was lowered.
   */
  #pullsCancelled: Promise<void> = Promise.resolve()
  #interruptSleep: (() => void) | undefined
  #isGrantingPermits = false
  #isStopped = false

  constructor(deps: StreamConsumerDeps, rules: JobControls, slots: number) {
    this.#deps = deps
    this.#jobsPerSecond = this.#getJobsPerSecond(rules)
    this.#puller = new Puller({ ...deps.pull, getLimit: () => this.#pullLimit() }, slots)
    this.#unwatchControls = deps.rules.watch((latest) => this.#applyControls(latest))
  }

  /** Whether jobs can start without calling {@link StreamConsumer.admit}, because there is no pause or rate limit. */
  get isUnrestricted(): boolean {
    return this.#jobsPerSecond === Infinity && this.#deps.rules.cached !== undefined
  }

  get isStopped(): boolean {
    return this.#isStopped
  }

  onReceived(id: number): void {
    this.#undeliveredIds.add(id)
  }

  /** Resolves when a job can start or must be requeued. Calls `park` if the job has to wait. */
  async admit(id: number, park: () => void): Promise<AdmissionResult> {
    await this.#deps.rules.current()
    this.#extraPullCount = 0
    if (this.#jobsPerSecond === Infinity) return 'free'
    if (this.#isStopped || this.#permitQueue.size >= this.#maxPermitWaiters())
      return this.#pullsCancelled.then(() => 'back')
    return new Promise((admit) => {
      this.#permitQueue.set(id, { queuedAt: performance.now(), park, admit })
      void this.#processPermitQueue()
    })
  }

  /** Called when a job is passed to the dispatcher. */
  onDelivered(id: number): void {
    this.#undeliveredIds.delete(id)
    if (this.#jobsPerSecond !== Infinity) this.#puller.refill()
  }

  /**
   * Called when a delivered job has to wait for a slot. A rate-limited consumer then stops pulling, because its waiting
   * jobs would otherwise start in a burst when slots free up.
   */
  onParked(id: number): void {
    this.#idsAwaitingSlot.add(id)
  }

  /** Called when a job that was waiting for a slot starts. */
  onStarted(id: number): void {
    if (this.#idsAwaitingSlot.delete(id)) this.#puller.refill()
  }

  /** Whether the current pause state and rate limit still allow a job that was waiting for a slot to start. */
  async mayStartParked(isPaced: boolean): Promise<boolean> {
    const perSecond = this.#getJobsPerSecond(await this.#deps.rules.current())
    await this.#pullsCancelled
    return perSecond === Infinity || (perSecond > 0 && isPaced)
  }

  /**
   * Called when a job is acknowledged or requeued. `reachedAdmission` is true if {@link StreamConsumer.admit} had been
   * called for the job.
   */
  onReleased(id: number, reachedAdmission: boolean): void {
    if (this.#undeliveredIds.delete(id) && !reachedAdmission) this.#extraPullCount++
    this.#idsAwaitingSlot.delete(id)
    this.#permitQueue.get(id)?.admit('back')
    this.#permitQueue.delete(id)
    this.#puller.releaseSlot()
  }

  /** Gives back an unused rate limit permit; see {@link EngineControl.refund}. */
  async refund(): Promise<void> {
    const { records, service } = this.#deps
    const rate = await records.get(rateRecordName(service))
    const lastStart = this.#rateLimiter.refund(getLastJobStartTime(rate))
    if (lastStart !== undefined) await records.replace(createRateRecord(service, rate, lastStart), [])
    this.#interruptSleep?.()
  }

  renew(): Promise<void> {
    return this.#puller.renew()
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    this.#unwatchControls()
    this.#pullsCancelled = this.#puller.stop().then(() => this.#deps.flush())
    this.#interruptSleep?.()
    await this.#pullsCancelled
  }

  #getJobsPerSecond({ paused, limits }: JobControls): number {
    return paused.has(this.#deps.service) ? 0 : (limits.get(this.#deps.service) ?? Infinity)
  }

  #applyControls(rules: JobControls): void {
    const before = this.#jobsPerSecond
    this.#jobsPerSecond = this.#getJobsPerSecond(rules)
    if (this.#jobsPerSecond >= before) this.#puller.refill()
    else this.#pullsCancelled = this.#puller.cancelRequests(() => this.#deps.flush())
    if (this.#jobsPerSecond !== before) this.#interruptSleep?.()
  }

  /** Returns how many of this consumer's jobs can wait for a rate limit permit at the same time. */
  #maxPermitWaiters(): number {
    return Math.ceil((this.#jobsPerSecond * catchUpMs) / 1_000)
  }

  #pullLimit(): number {
    // Don't pull until the pause state and rate limit are known. A job that was pulled and then had to be requeued
    // would show up as running in the job counts.
    if (this.#deps.rules.cached === undefined) return 0
    if (this.#jobsPerSecond === Infinity) return Infinity
    if (this.#jobsPerSecond === 0 || this.#idsAwaitingSlot.size > 0) return 0
    return (
      this.#maxPermitWaiters() + (this.#permitQueue.size > 0 ? 0 : this.#extraPullCount) - this.#undeliveredIds.size
    )
  }

  // ---- waiting for rate limit permits

  async #processPermitQueue(): Promise<void> {
    if (this.#isGrantingPermits) return
    this.#isGrantingPermits = true
    while (this.#permitQueue.size > 0) {
      try {
        await this.#grantNextPermits()
      } catch (error) {
        log('%s: %O', this.#deps.service, error)
        if (this.#isStopped) this.#resolveWaiters(Infinity, 'back')
        else await this.#parkAndSleep(retryDelayMs)
      }
    }
    this.#isGrantingPermits = false
  }

  async #grantNextPermits(): Promise<void> {
    const { rules, records, service } = this.#deps
    const perSecond = this.#isStopped ? 0 : this.#getJobsPerSecond(await rules.current())
    if (perSecond === 0) return this.#pullsCancelled.then(() => this.#resolveWaiters(Infinity, 'back'))
    if (perSecond === Infinity) return this.#resolveWaiters(Infinity, 'free')
    const rate = await records.get(rateRecordName(service))
    const lastStart = getLastJobStartTime(rate)
    const now = Date.now()
    const dueAt = this.#rateLimiter.nextStartAt(lastStart, perSecond, now)
    const [first] = this.#permitQueue.values()
    if (first === undefined) return
    // Reserve the permit ahead of time. The longer a job has waited, the further ahead it can reserve, so that no
    // process is starved of permits.
    const earlyMs = Math.min((performance.now() - first.queuedAt) / 10, maxReserveAheadMs / 2)
    if (dueAt - earlyMs > now) return this.#parkAndSleep(Math.min((dueAt - earlyMs - now) / 1.1 + 1, maxReserveAheadMs))
    const startAt = Math.max(now, dueAt)
    const count = this.#rateLimiter.availablePermits(lastStart, perSecond, startAt, this.#permitQueue.size)
    const next = createRateRecord(service, rate, this.#rateLimiter.consumePermits(lastStart, perSecond, startAt, count))
    if ((await records.replace(next, [])) === undefined) return this.#parkPermitWaiters()
    if (startAt > Date.now()) await this.#parkAndSleep(startAt - Date.now())
    if (!this.#isStopped && this.#getJobsPerSecond(await rules.current()) > 0) this.#resolveWaiters(count, 'paced')
  }

  #resolveWaiters(count: number, admission: AdmissionResult): void {
    for (const [id, { admit }] of [...this.#permitQueue].slice(0, count)) {
      this.#permitQueue.delete(id)
      admit(admission)
    }
  }

  #parkPermitWaiters(): void {
    for (const waiter of this.#permitQueue.values()) {
      waiter.park?.()
      waiter.park = undefined
    }
  }

  /**
   * Records the jobs that are waiting for a permit as not started, and then sleeps. Wakes early if the pause state or
   * rate limit changes, a permit is given back, or the consumer stops.
   */
  #parkAndSleep(ms: number): Promise<void> {
    this.#parkPermitWaiters()
    const { promise, resolve } = deferred()
    this.#interruptSleep = resolve
    return raceTimeout(refSystemTimers, ms, promise)
  }
}
