/**
 * A job that crashes its worker costs all jobs of that process an attempt, and they return together. To separate them,
 * a job that has lost its worker twice is *quarantined*: in each process, such jobs begin one at a time.
 *
 * Quarantined jobs wait in the queue, at ranks behind those of the priorities. So the search for ordinary jobs never
 * passes over them, and earlier releases take them for jobs of a low priority.
 */
import type { Timers } from '../common/async/timers.js'

/** A job is quarantined once it has lost so many workers. */
export const quarantineThreshold = 2

/** After a job has run for so long, the next one begins beside it. The first may be waiting for the second. */
export const quarantineSlotMs = 60_000

/**
 * The ranks below this number are those of the priorities, and a job's own is the remainder of its rank.
 *
 * The next block of ranks has the job that a lost worker began last, and the third has all other quarantined jobs.
 * Without that order, a job that outlasts its turn would meet each crash of the job behind it.
 */
export const quarantineRank = 11

/** The right to begin a quarantined job. */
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

  /** Ends this holder's turn {@link turnMs} from now. */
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
