import { assert, changed } from '../../common/pure/checks.js'
import { chargedSteps, Slices } from '../../common/pure/slices.js'
import { thresholds } from '../../common/pure/thresholds.js'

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

/** A bucket and its timers form a ring, in the order in which they came. */
type Link = LinkedTimer | Bucket

class LinkedTimer implements Timer {
  readonly owner: TimerOwner
  readonly deadline: number
  row: number
  /** Both are the timer itself once it was due or cancelled. */
  previous: Link
  next: Link

  constructor(owner: TimerOwner, deadline: number, row: number, bucket: Bucket) {
    this.owner = owner
    this.deadline = deadline
    this.row = row
    this.previous = bucket.previous
    this.next = bucket
    bucket.previous.next = this
    bucket.previous = this
  }
}

class Bucket {
  readonly number: number
  /** Its place in the heap. */
  at = 0
  previous: Link = this
  next: Link = this

  constructor(number: number) {
    this.number = number
  }
}

/**
 * Schedules the expiry of entries. Entries with close deadlines share a bucket, and a heap orders the buckets. So a
 * hundred thousand events with one lifetime need one heap operation per bucket. A cancelled timer leaves its bucket
 * at once, and an empty bucket leaves the heap.
 */
export class Expiry {
  changesUntilCheck = 0
  /** Removes entries that go in large numbers for other reasons. */
  readonly slices = new Slices()
  readonly #buckets = new Map<number, Bucket>()
  readonly #heap: Bucket[] = []
  /** Further steps for the next run; undefined: the last one has left no timer that was due. */
  #extraSteps: number | undefined

  /** `deadline` must be finite. */
  add(owner: TimerOwner, deadline: number, row = 0): Timer {
    const number = Math.ceil(deadline / bucketMs)
    let bucket = this.#buckets.get(number)
    if (bucket === undefined) {
      bucket = new Bucket(number)
      this.#buckets.set(number, bucket)
      this.#place(bucket, this.#heap.length)
    }
    const timer = new LinkedTimer(owner, deadline, row, bucket)
    changed(this)
    return timer
  }

  /** Does nothing with a timer that was due or cancelled. */
  cancel(timer: Timer): void {
    const linked = timer as LinkedTimer
    const { previous, next } = linked
    if (next === linked) return
    previous.next = next
    next.previous = previous
    linked.previous = linked.next = linked
    if (previous === next) this.#remove(next as Bucket)
    changed(this)
  }

  /** When the next bucket is due, or Infinity. */
  get nextDue(): number {
    const first = this.#heap[0]
    return first === undefined ? Infinity : first.number * bucketMs
  }

  /** Passes the timers that are due to their owners, at most a slice. {@link Expiry.nextDue} shows if some are left. */
  run(now: number): void {
    const stepsMax = thresholds.sliceSteps + (this.#extraSteps ?? 0)
    const before = chargedSteps()
    for (let steps = 0; steps + chargedSteps() - before < stepsMax && this.nextDue <= now; steps++) {
      const timer = (this.#heap[0] as Bucket).next as LinkedTimer
      this.cancel(timer)
      timer.owner.expire(timer, now)
    }
    this.#extraSteps = this.nextDue <= now ? 0 : undefined
  }

  /** See `Slices.enlarge`. It applies to the timers too. */
  enlarge(steps: number): void {
    if (this.#extraSteps !== undefined) this.#extraSteps += steps
    this.slices.enlarge(steps)
  }

  /** See `CheckedTable`. */
  check(): number {
    let held = 0
    for (const [at, bucket] of this.#heap.entries()) {
      assert(this.#buckets.get(bucket.number) === bucket && bucket.at === at, 'each bucket is found by its number')
      assert(at === 0 || (this.#heap[(at - 1) >> 1] as Bucket).number < bucket.number, 'the buckets form a heap')
      assert(bucket.next !== bucket, 'no bucket is empty')
      for (let link = bucket.next; link !== bucket; link = link.next, held++) {
        assert(link.next.previous === link && link.previous.next === link, 'the timers of a bucket form a ring')
      }
    }
    assert(this.#heap.length === this.#buckets.size, 'each bucket is in the heap')
    return held
  }

  #remove(bucket: Bucket): void {
    this.#buckets.delete(bucket.number)
    const last = this.#heap.pop() as Bucket
    if (last !== bucket) this.#place(last, bucket.at)
  }

  /** Puts a bucket into the heap, above or below a free place. */
  #place(bucket: Bucket, free: number): void {
    const heap = this.#heap
    let at = free
    for (;;) {
      let other = at > 0 ? (heap[(at - 1) >> 1] as Bucket) : undefined
      if (other === undefined || other.number < bucket.number) {
        const [left, right] = [heap[2 * at + 1], heap[2 * at + 2]]
        other = left !== undefined && right !== undefined && right.number < left.number ? right : left
        if (other === undefined || other.number > bucket.number) break
      }
      const next = other.at
      heap[(other.at = at)] = other
      at = next
    }
    heap[(bucket.at = at)] = bucket
  }
}
