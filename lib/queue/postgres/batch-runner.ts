import { createDebug } from '../../common/debug.js'
import { systemClock } from '../../common/time/clock.js'
import { getFailureInfo } from '../failures.js'
import type { Database } from './database.js'
import type { ProcessLease } from './lease.js'
import { leaseMs } from './sql/define.js'
import { groupEvents, type BatchArguments, type BatchEvents } from './wire.js'

const log = createDebug('telepathine:queue')

/** Interval between looks (reconciliation steps); see {@link Steps}. */
export const reconcileIntervalMs = 1_000
/** Retry delay after a failed step, unless a call triggers a step sooner. */
const retryDelayMs = 250

/** A component of the engine that does its work in steps. It receives the result of each step. */
export interface BatchParticipant {
  /** Adds its work to a step. Returns the function that receives the step's events. */
  contribute(args: BatchArguments, isReconciliation: boolean): (events: BatchEvents) => void
  /** The last step has failed, and may have had its effect. After a transient failure, unsent work MUST stay due. */
  onBatchFailed(error: unknown): void
  /** Whether this part has work for another step. */
  readonly isDue: boolean
}

export interface BatchRunnerDeps {
  readonly database: Database
  readonly lease: ProcessLease
  readonly keepMs: number
  /** Called once a second, before a look. */
  readonly onTick: () => void
  /** Called after the parts have received the events of a step. */
  readonly afterBatch: (events: BatchEvents) => void
  /** The lease of another process has ended. */
  readonly onLeaseExpired: (process: string) => void
}

/**
 * Runs the steps of this process, one at a time. A step is one statement with all work that has come up since the last
 * one: new jobs, outcomes, wanted jobs, locks. So the cost of a job falls as the load rises.
 *
 * A look is a step that also finds ended leases, and compares what this process holds with the database. It runs once a
 * second and after each failure, so a lost answer or a lost notice only causes a delay. If the process holds very
 * many jobs or locks, each look compares another part of them.
 */
export class BatchRunner {
  readonly participants: BatchParticipant[] = []
  readonly #deps: BatchRunnerDeps
  #batchNumber = 0
  #running: Promise<void> | undefined
  #isDue = false
  #isReconcileDue = true
  #isSweepDue = false
  #isClosed = false
  /** When a step last failed, on the monotonic clock. */
  #failedAt = -Infinity
  #cancelTick: (() => void) | undefined
  #cancelReconcile: (() => void) | undefined

  constructor(deps: BatchRunnerDeps) {
    this.#deps = deps
  }

  start(): void {
    this.#cancelTick = systemClock.after(reconcileIntervalMs, () => {
      this.#isSweepDue = true
      this.#deps.onTick()
      this.reconcile()
      this.start()
    })
  }

  /** Runs a step soon. */
  request(): void {
    this.#isDue = true
    if (!this.#isClosed) this.#running ??= this.#run()
  }

  reconcile(): void {
    this.#isReconcileDue = true
    this.request()
  }

  /** Resolves when the steps of earlier calls have ended. No further step begins. */
  async close(why: Error): Promise<void> {
    this.#isClosed = true
    this.#cancelTick?.()
    await this.#running
    for (const participant of this.participants) participant.onBatchFailed(why)
    this.#cancelReconcile?.()
  }

  async #run(): Promise<void> {
    do {
      // Waits a turn, so that callers that the last step has answered can add their next work to this step.
      await new Promise((resolve) => setImmediate(resolve))
    } while (
      (await this.#runBatch()) &&
      ((this.#isDue && !this.#isClosed) || this.participants.some(({ isDue }) => isDue))
    )
    this.#running = undefined
  }

  /** Runs one step, and resolves to whether another may follow at once. */
  async #runBatch(): Promise<boolean> {
    const { database, lease, keepMs } = this.#deps
    const isReconciliation = this.#isReconcileDue || lease.term === undefined
    const sweeps = this.#isSweepDue || undefined
    const reconcileArgs = isReconciliation && { peers: [...lease.peers], is_renewed: true }
    const args = {
      process: lease.process,
      number: ++this.#batchNumber,
      keep: keepMs,
      is_look: isReconciliation,
      sweeps,
      ...reconcileArgs,
    }
    this.#isDue = this.#isReconcileDue = this.#isSweepDue = false
    const receivers = this.participants.map((participant) =>
      participant.contribute(args as BatchArguments, isReconciliation),
    )
    let events: BatchEvents
    try {
      events = groupEvents(await database.call('step', args))
    } catch (error) {
      log('%O', error)
      this.#failedAt = systemClock.now()
      this.#isReconcileDue = true
      this.#scheduleReconcile(retryDelayMs)
      for (const participant of this.participants) participant.onBatchFailed(error)
      return getFailureInfo(error).isTransient
    }
    if (isReconciliation) this.#checkLeaseExpiry(events)
    this.#isSweepDue ||= events.unswept !== undefined
    this.#isDue ||= this.#isSweepDue
    for (const receive of receivers) receive(events)
    this.#deps.afterBatch(events)
    return true
  }

  #checkLeaseExpiry({ lease = [] }: BatchEvents): void {
    // An outage lets all leases expire. Other processes get one lease period to renew before they are evicted.
    const isSteady = systemClock.now() - this.#failedAt > leaseMs
    for (const [process, leftMs] of lease) if (leftMs <= 0 && isSteady) this.#deps.onLeaseExpired(process)
    const nextEndMs = Math.min(...lease.map(([, leftMs]) => (leftMs > 0 ? leftMs : Infinity)))
    if (nextEndMs < reconcileIntervalMs) this.#scheduleReconcile(nextEndMs + 1)
  }

  #scheduleReconcile(ms: number): void {
    this.#cancelReconcile?.()
    this.#cancelReconcile = systemClock.after(ms, () => this.reconcile())
  }
}
