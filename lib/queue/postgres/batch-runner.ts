import { outsideRequest } from '../../common/async/context.js'
import { createDebug } from '../../common/debug.js'
import { getFailureInfo } from '../failures.js'
import type { Database } from './database.js'
import type { ProcessLease } from './lease.js'
import { safeLeaseMs } from './lease-keeper.js'
import { leaseMs } from './sql/define.js'
import { groupEvents, type BatchArguments, type BatchEvents } from './wire.js'
import { realClock } from './timers.js'

const log = createDebug('telepathine:queue')

/**
 * Interval between reconciliations, which compare this process's jobs and locks with the database; see
 * {@link BatchRunner}.
 */
export const reconcileIntervalMs = 1_000
/** Retry delay after a failed batch, unless a call triggers a batch sooner. */
const retryDelayMs = 250

/** A component of the engine that adds its work to batches, and receives the result of each one. */
export interface BatchParticipant {
  /** Adds this component's pending work to a batch. Returns a function that receives the batch's events. */
  addToBatch(args: BatchArguments, isReconciliation: boolean): (events: BatchEvents) => void
  /**
   * Called when a batch fails, although the batch may still have taken effect. After a transient failure, the component
   * MUST keep its unsent work for the next batch.
   */
  onBatchFailed(error: unknown): void
  /** Whether this component has work for another batch. */
  readonly hasPendingWork: boolean
}

export interface BatchRunnerDeps {
  readonly database: Database
  readonly lease: ProcessLease
  readonly keepMs: number
  /**
   * Whether to ignore jobs that are received after the lease has expired. With a borrowed pool, a mere block of the
   * event loop ends the lease, and an ignored job would lose an attempt without having run.
   */
  readonly ignoresLateClaims: boolean
  /** Called once a second, before this process's state is reconciled with the database. */
  readonly onTick: () => void
  /** Called after all participants have received the events of a batch. */
  readonly afterBatch: (events: BatchEvents) => void
  /** Called when another process's lease has expired. */
  readonly onLeaseExpired: (process: string) => void
}

/**
 * Runs this process's batches, one at a time. A batch is one call to the SQL function `step`, and contains the work
 * that has accumulated since the previous one, up to a size limit: new jobs, outcomes, requests for jobs, and locks.
 * The cost per job therefore falls as the load rises.
 *
 * A *reconciliation* (called a "look" in the SQL) is a batch that also finds expired leases, and compares the jobs and
 * locks that this process holds with the database. It runs once a second and after each failure, so a lost response or
 * change notification only causes a delay. If the process holds very many jobs or locks, each reconciliation compares a
 * different subset.
 */
export class BatchRunner {
  readonly participants: BatchParticipant[] = []
  readonly #deps: BatchRunnerDeps
  #batchNumber = 0
  #runLoop: Promise<void> | undefined
  #isBatchRequested = false
  #isReconcileDue = true
  #isSweepDue = false
  #isClosed = false
  /** When a batch last failed, on the monotonic clock. */
  #failedAt = -Infinity
  #cancelTickTimer: (() => void) | undefined
  #cancelReconcileTimer: (() => void) | undefined

  constructor(deps: BatchRunnerDeps) {
    this.#deps = deps
  }

  start(): void {
    this.#cancelTickTimer = realClock.after(reconcileIntervalMs, () => {
      this.#isSweepDue = true
      this.#deps.onTick()
      this.reconcile()
      this.start()
    })
  }

  /** Schedules a batch. */
  request(): void {
    this.#isBatchRequested = true
    if (!this.#isClosed) this.#runLoop ??= outsideRequest(() => this.#run())
  }

  reconcile(): void {
    this.#isReconcileDue = true
    this.request()
  }

  /** Resolves once the batches for earlier calls have finished. No more batches are started after that. */
  async close(why: Error): Promise<void> {
    this.#isClosed = true
    this.#cancelTickTimer?.()
    await this.#runLoop
    for (const participant of this.participants) participant.onBatchFailed(why)
    this.#cancelReconcileTimer?.()
  }

  async #run(): Promise<void> {
    do {
      // Yield to the event loop, so that callers resumed by the previous batch can add their next work to this one.
      await new Promise<void>(realClock.soon)
    } while (
      (await this.#runBatch()) &&
      ((this.#isBatchRequested && !this.#isClosed) || this.participants.some(({ hasPendingWork }) => hasPendingWork))
    )
    this.#runLoop = undefined
  }

  /** Runs one batch, and resolves to whether another can follow immediately. */
  async #runBatch(): Promise<boolean> {
    const { database, lease, keepMs } = this.#deps
    const [term, startedAt] = [lease.checkTerm(), realClock.now()]
    const isReconciliation = this.#isReconcileDue || term === undefined
    const sweeps = this.#isSweepDue || undefined
    const reconcileArgs = isReconciliation && { peers: [...lease.state.peers] }
    const args = {
      process: lease.state.process,
      number: ++this.#batchNumber,
      keep: keepMs,
      is_look: isReconciliation,
      sweeps,
      ...reconcileArgs,
    }
    this.#isBatchRequested = this.#isReconcileDue = this.#isSweepDue = false
    const receivers = this.participants.map((participant) =>
      participant.addToBatch(args as BatchArguments, isReconciliation),
    )
    let events: BatchEvents
    try {
      events = groupEvents(await database.call('step', args))
    } catch (error) {
      log('%O', error)
      this.#failedAt = realClock.now()
      this.#isReconcileDue = true
      this.#scheduleReconcile(retryDelayMs)
      for (const participant of this.participants) participant.onBatchFailed(error)
      return getFailureInfo(error).isTransient
    }
    if (isReconciliation) {
      lease.recordReconciliation()
      this.#checkLeaseExpiry(events)
    }
    // After a suspension, other processes may have taken over the jobs that this response assigns or confirms. Ignore
    // them, and let a reconciliation requeue those that this process still holds.
    const isLate = this.#deps.ignoresLateClaims && realClock.now() - startedAt > safeLeaseMs
    if (isLate && (term === undefined || term !== lease.checkTerm())) {
      events = { ...events, job: [], answer: events.answer?.filter(([, answer]) => answer === 'dead') ?? [] }
      this.reconcile()
    }
    this.#isSweepDue ||= events.unswept !== undefined
    this.#isBatchRequested ||= this.#isSweepDue
    for (const receive of receivers) receive(events)
    this.#deps.afterBatch(events)
    return true
  }

  #checkLeaseExpiry({ lease = [] }: BatchEvents): void {
    // A database outage can make all leases expire. After a failed batch, wait one lease period before treating other
    // processes as dead, so that they have time to renew their leases.
    const isSteady = realClock.now() - this.#failedAt > leaseMs
    for (const [process, leftMs] of lease) if (leftMs <= 0 && isSteady) this.#deps.onLeaseExpired(process)
    const nextEndMs = Math.min(...lease.map(([, leftMs]) => (leftMs > 0 ? leftMs : Infinity)))
    if (nextEndMs < reconcileIntervalMs) this.#scheduleReconcile(nextEndMs + 1)
  }

  #scheduleReconcile(ms: number): void {
    this.#cancelReconcileTimer?.()
    this.#cancelReconcileTimer = realClock.after(ms, () => this.reconcile())
  }
}
