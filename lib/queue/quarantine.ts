/**
 * Isolates jobs that crash their worker. Such a crash costs every job in that process an attempt, and they are all
 * requeued together. A job whose worker has been lost twice is therefore *quarantined*, and each process starts
 * quarantined jobs one at a time.
 *
 * Quarantined jobs are sorted after all other jobs in the queue, below the lowest priority. The search for ordinary
 * jobs therefore never has to skip them.
 */
import type { Timers } from '../common/async/timers.js'

/** A job is quarantined once its worker has been lost this many times while running it. */
export const quarantineThreshold = 2

/**
 * How long a quarantined job runs alone. After this time, the next quarantined job starts alongside it, because the
 * running job may be waiting for that job.
 */
export const quarantineSlotMs = 60_000

/**
 * The lowest rank of a quarantined job. A rank is a job's sort order in the queue. Ranks 0 to 10 correspond to
 * priorities, and quarantined jobs have an offset added to their rank:
 *
 * - The offset is `quarantineRank` for the likely cause of a crash, which is the quarantined job that the worker
 *   started most recently.
 * - The offset is twice that for all other quarantined jobs, so that they run later.
 *
 * Without this order, an innocent job that runs for longer than `quarantineSlotMs` would always still be running when
 * the faulty job starts, and would die in every crash.
 */
export const quarantineRank = 11

/** A mutex that a quarantined job must hold in order to start, so that a process starts such jobs one at a time. */
export class QuarantineSlot<Holder> {
  readonly #timers: Timers
  readonly #onFree: () => void
  #holder: Holder | undefined
  #cancelTimer: (() => void) | undefined

  constructor(timers: Timers, onFree: () => void) {
    this.#timers = timers
    this.#onFree = onFree
  }

  get isFree(): boolean {
    return this.#holder === undefined
  }

  acquire(holder: Holder): void {
    this.#holder = holder
  }

  /**
   * Starts a timer that releases the mutex after {@link quarantineSlotMs}. Does nothing unless `holder` has the mutex.
   */
  startTimeout(holder: Holder): void {
    if (holder !== this.#holder) return
    this.#cancelTimer?.()
    this.#cancelTimer = this.#timers.after(quarantineSlotMs, () => this.release(holder))
  }

  release(holder: Holder): void {
    if (holder !== this.#holder) return
    this.close()
    this.#onFree()
  }

  close(): void {
    this.#cancelTimer?.()
    this.#holder = undefined
  }
}
