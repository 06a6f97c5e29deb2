import { checkAfterChange } from '../../common/pure/checks.js'
import { getTotalStepCost, Slices } from '../../common/pure/slices.js'
import { thresholds } from '../../common/pure/thresholds.js'
import { type TimeBucketItem, TimeBuckets } from '../../common/pure/time-buckets.js'

/**
 * The resolution of the expiry timers. Entries are removed up to this much late, or later if many are due. Reads check
 * the exact deadline.
 */
const bucketMs = 16

/** The expiry timer of an entry. */
export interface Timer {
  readonly owner: TimerOwner
  readonly deadline: number
  /** The row (index in the owner's columns) at which the entry is stored. */
  row: number
}

export interface TimerOwner {
  expire(timer: Timer, now: number): void
}

class LinkedTimer implements Timer, TimeBucketItem {
  previousInBucket: TimeBucketItem | undefined
  nextInBucket: TimeBucketItem | undefined
  readonly owner: TimerOwner
  readonly deadline: number
  row: number

  constructor(owner: TimerOwner, deadline: number, row: number) {
    this.owner = owner
    this.deadline = deadline
    this.row = row
  }
}

/**
 * Expires entries during protocol ticks. Each tick does a limited amount of work (a slice), so that the event loop
 * isn't blocked.
 */
export class Expiry {
  changesUntilCheck = 0
  /** Runs bulk removals that aren't caused by expiry, such as those after a resync. */
  readonly slices = new Slices()
  readonly #timers = new TimeBuckets<LinkedTimer>(bucketMs)
  /**
   * How many extra timers the next `run` can fire to catch up, or undefined if the last run handled every timer that
   * was due.
   */
  #extraSteps: number | undefined

  /** Creates a timer. `deadline` must be finite. */
  add(owner: TimerOwner, deadline: number, row = 0): Timer {
    const timer = new LinkedTimer(owner, deadline, row)
    this.#timers.add(timer, deadline)
    checkAfterChange(this)
    return timer
  }

  /** Cancels a timer. Does nothing if it has already fired or been canceled. */
  cancel(timer: Timer): void {
    this.#timers.remove(timer as LinkedTimer)
    checkAfterChange(this)
  }

  /** When the next timers are due, or Infinity if there are none. */
  get nextDue(): number {
    return this.#timers.firstBucketEnd
  }

  /**
   * Fires the timers that are due, up to the work limit for one tick. {@link Expiry.nextDue} shows whether any remain.
   */
  run(now: number): void {
    const maxSteps = thresholds.sliceSteps + (this.#extraSteps ?? 0)
    const before = getTotalStepCost()
    for (let steps = 0; steps + getTotalStepCost() - before < maxSteps && this.nextDue <= now; steps++) {
      const timer = this.#timers.first as LinkedTimer
      this.cancel(timer)
      timer.owner.expire(timer, now)
    }
    this.#extraSteps = this.nextDue <= now ? 0 : undefined
  }

  /**
   * Raises the work limit of the next tick by `steps`, for both the timers and `slices`; see `Slices.extendNextSlice`.
   */
  addStepBudget(steps: number): void {
    if (this.#extraSteps !== undefined) this.#extraSteps += steps
    this.slices.extendNextSlice(steps)
  }

  /** Verifies the invariants in self-check mode; see `SelfChecking`. */
  check(): number {
    return this.#timers.check()
  }
}
