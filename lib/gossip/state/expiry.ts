import { checkAfterChange } from '../../common/pure/checks.js'
import { chargedSteps, Slices } from '../../common/pure/slices.js'
import { thresholds } from '../../common/pure/thresholds.js'
import { type Bucketed, TimeBuckets } from '../../common/pure/time-buckets.js'

/** Width of a bucket: entries expire up to this much late, later if they are many. Reads check the exact deadline. */
const bucketMs = 16

/** The deadline of an entry. */
export interface Timer {
  readonly owner: TimerOwner
  readonly deadline: number
  /** Where the owner keeps the entry. */
  row: number
}

export interface TimerOwner {
  expire(timer: Timer, now: number): void
}

class LinkedTimer implements Timer, Bucketed {
  previousTimed: Bucketed | undefined
  nextTimed: Bucketed | undefined
  readonly owner: TimerOwner
  readonly deadline: number
  row: number

  constructor(owner: TimerOwner, deadline: number, row: number) {
    this.owner = owner
    this.deadline = deadline
    this.row = row
  }
}

/** Expires entries in the ticks of the protocol, a slice at a time. */
export class Expiry {
  changesUntilCheck = 0
  /** Removes entries that go in large numbers for other reasons. */
  readonly slices = new Slices()
  readonly #timers = new TimeBuckets<LinkedTimer>(bucketMs)
  /** Further steps for the next run; undefined: the last one has left no timer that was due. */
  #extraSteps: number | undefined

  /** `deadline` must be finite. */
  add(owner: TimerOwner, deadline: number, row = 0): Timer {
    const timer = new LinkedTimer(owner, deadline, row)
    this.#timers.add(timer, deadline)
    checkAfterChange(this)
    return timer
  }

  /** Does nothing with a timer that was due or cancelled. */
  cancel(timer: Timer): void {
    this.#timers.remove(timer as LinkedTimer)
    checkAfterChange(this)
  }

  /** When the next bucket is due, or Infinity. */
  get nextDue(): number {
    return this.#timers.firstEnd
  }

  /** Passes the timers that are due to their owners, at most a slice. {@link Expiry.nextDue} shows if some are left. */
  run(now: number): void {
    const maxSteps = thresholds.sliceSteps + (this.#extraSteps ?? 0)
    const before = chargedSteps()
    for (let steps = 0; steps + chargedSteps() - before < maxSteps && this.nextDue <= now; steps++) {
      const timer = this.#timers.first as LinkedTimer
      this.cancel(timer)
      timer.owner.expire(timer, now)
    }
    this.#extraSteps = this.nextDue <= now ? 0 : undefined
  }

  /** See `Slices.enlarge`. It applies to the timers too. */
  addStepBudget(steps: number): void {
    if (this.#extraSteps !== undefined) this.#extraSteps += steps
    this.slices.extendNextSlice(steps)
  }

  /** See `CheckedTable`. */
  check(): number {
    return this.#timers.check()
  }
}
