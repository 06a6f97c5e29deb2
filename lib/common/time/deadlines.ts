import { TimeBuckets } from '../pure/time-buckets.js'
import { type Clock, maxTimerDelayMs } from './clock.js'

/** An item that can be added to {@link Deadlines}, which stores its linked list pointers on the item. */
export interface DeadlineItem {
  /** The item's deadline on the clock passed to {@link Deadlines}, or Infinity if it has none. */
  readonly dueAt: number
  previousInBucket: DeadlineItem | undefined
  nextInBucket: DeadlineItem | undefined
}

/**
 * Reports items whose deadline has passed, using a single timer for all of them. It is optimized for adding and
 * removing, because most calls finish long before their deadline.
 */
export class Deadlines<T extends DeadlineItem> {
  readonly #clock: Clock
  readonly #onDue: (item: T) => void
  readonly #items: TimeBuckets<T>
  #wakeAt = Infinity
  #cancelTimer: (() => void) | undefined

  /**
   * @param bucketMs deadlines are grouped into buckets of this many milliseconds, which must be an integer. The timer
   *   always scans whole buckets.
   */
  constructor(clock: Clock, onDue: (item: T) => void, bucketMs = 256) {
    this.#items = new TimeBuckets(bucketMs)
    this.#clock = clock
    this.#onDue = onDue
  }

  /** Adds an item. Does nothing if it has already been added or has no deadline. */
  add(item: T): void {
    if (item.dueAt === Infinity || item.nextInBucket !== undefined) return
    this.#items.add(item, item.dueAt)
    if (item.dueAt < this.#wakeAt) this.#scheduleTimer(item.dueAt)
  }

  /** Removes an item, if it is there. */
  remove(item: T): void {
    this.#items.remove(item)
  }

  /** Stops the timer until the next item is added. */
  stop(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#wakeAt = Infinity
  }

  #scheduleTimer(at: number): void {
    this.#cancelTimer?.()
    this.#wakeAt = at
    const delayMs = Math.min(Math.max(0, Math.ceil(at - this.#clock.now())), maxTimerDelayMs)
    this.#cancelTimer = this.#clock.after(delayMs, () => {
      this.#wakeAt = Infinity
      this.#cancelTimer = undefined
      this.#handleDueItems(this.#clock.now())
      const next = this.#earliestDeadline()
      if (next < this.#wakeAt) this.#scheduleTimer(next)
    })
  }

  #handleDueItems(now: number): void {
    const due: T[] = []
    this.#items.forEachUpTo(now, (item) => {
      if (item.dueAt <= now) due.push(item)
    })
    due.sort((a, b) => a.dueAt - b.dueAt)
    for (const item of due) {
      // The callback for an earlier item may have removed this one.
      if (item.nextInBucket === undefined) continue
      this.remove(item)
      this.#onDue(item)
    }
  }

  #earliestDeadline(): number {
    let earliest = Infinity
    this.#items.forEachUpTo(this.#items.first?.dueAt ?? 0, ({ dueAt }) => (earliest = Math.min(earliest, dueAt)))
    return earliest
  }
}
