/**
 * A job that crashes its worker costs every job in that process an attempt, and they are all requeued together. To
 * isolate it, a job that has lost its worker twice is *quarantined*, and each process starts such jobs one at a time.
 *
 * Quarantined jobs wait in the queue at ranks after those used for priorities. The search for ordinary jobs therefore
 * never has to skip them, and earlier releases treat them as low-priority jobs.
 */
import type { Timers } from '../common/async/timers.js'

/** A job is quarantined once it has lost this many workers. */
export const quarantineThreshold = 2

/**
 * After a quarantined job has run for this long, the next one starts alongside it, because the first may be waiting for
 * the second.
 */
export const quarantineSlotMs = 60_000

/**
 * The first rank for quarantined jobs. Lower ranks correspond to priorities, and a job's original rank is its rank
 * modulo this number.
 *
 * The second tier of ranks contains the job that a lost worker started last, and the third tier contains all other
 * quarantined jobs. Without this order, a job that runs for longer than `quarantineSlotMs` would be hit by every crash
 * of the job after it.
 */
export const quarantineRank = 11

/** The single slot that a quarantined job must hold in order to start. */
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

  /** Releases this holder's slot automatically after {@link quarantineSlotMs}. */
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
