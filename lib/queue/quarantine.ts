/**
 * A job that crashes its worker costs every job in that process an attempt, and they are all requeued together. To
 * isolate it, a job that has lost its worker twice is *quarantined*, and each process starts such jobs one at a time.
 *
 * Quarantined jobs wait in the queue at ranks after those used for priorities. The search for ordinary jobs therefore
 * never has to skip them, and earlier releases treat them as low-priority jobs.
 */
import type { Timers } from '../common/async/timers.js'

/** A job is quarantined once its worker has been lost this many times while running it. */
export const quarantineThreshold = 2

/**
 * Quarantined jobs normally run one at a time. After one has run for this long, the next starts alongside it, because
 * the first may be waiting for the second.
 */
export const quarantineSlotMs = 60_000

/**
 * The first rank for quarantined jobs. A rank is a job's sort order in the queue: ranks 0 to 10 correspond to
 * priorities, and quarantining a job adds this number once or twice.
 *
 * It is added once for the quarantined job that a lost worker started last, and twice for all others, so that the
 * likely cause of the crash runs first. Without this order, a job that runs for longer than `quarantineSlotMs` would be
 * hit by every crash of the job after it.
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
