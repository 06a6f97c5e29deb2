import { assert, changed } from '../../common/pure/checks.js'
import { Slices } from '../../common/pure/slices.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'

/** Width of a bucket: entries expire up to this much late, later if they are many. Reads check the exact deadline. */
const bucketMs = 16

/** The deadline of an entry. */
export interface Timer {
  readonly owner: TimerOwner
  readonly deadline: number
  /** Where the owner keeps the entry. */
  row: number
  /** False once it was due or cancelled. */
  isPending: boolean
}

export interface TimerOwner {
  expire(timer: Timer, now: number): void
}

interface Bucket {
  readonly number: number
  timers: Timer[]
  /** So many of its timers were due already. */
  passed: number
}

/**
 * Schedules the expiry of entries. Entries with close deadlines share a bucket, and a heap orders the buckets. So a
 * hundred thousand events with one lifetime need one heap operation per bucket. Cancelled timers are skipped when due,
 * or swept once they are the majority.
 */
export class Expiry {
  changesUntilCheck = 0
  /** Removes entries that go in large numbers for other reasons. */
  readonly slices = new Slices()
  readonly #buckets = new Map<number, Bucket>()
  readonly #heap: Bucket[] = []
  #held = 0
  #gone = 0
  /** Further steps for the next run; undefined: the last one has left no timer that was due. */
  #extraSteps: number | undefined

  /** `deadline` must be finite. */
  add(owner: TimerOwner, deadline: number, row = 0): Timer {
    const number = Math.ceil(deadline / bucketMs)
    let bucket = this.#buckets.get(number)
    if (bucket === undefined) {
      bucket = { number, timers: [], passed: 0 }
      this.#buckets.set(number, bucket)
      this.#push(bucket)
    }
    const timer = { owner, deadline, row, isPending: true }
    bucket.timers.push(timer)
    this.#held++
    changed(this)
    return timer
  }

  cancel(timer: Timer): void {
    if (!timer.isPending) return
    timer.isPending = false
    this.#gone++
    this.#tidy()
  }

  /** When the next bucket is due, or Infinity. */
  get nextDue(): number {
    const first = this.#heap[0]
    return first === undefined ? Infinity : first.number * bucketMs
  }

  /** Passes the timers that are due to their owners, at most a slice. {@link Expiry.nextDue} shows if some are left. */
  run(now: number): void {
    const stepsMax = thresholds.sliceSteps + (this.#extraSteps ?? 0)
    for (let steps = 0; steps < stepsMax && this.nextDue <= now; steps++) {
      const timer = this.#takeFirst()
      if (timer.isPending) {
        timer.isPending = false
        timer.owner.expire(timer, now)
      } else this.#gone--
      this.#tidy()
    }
    this.#extraSteps = this.nextDue <= now ? 0 : undefined
  }

  /** See `Slices.enlarge`. It applies to the timers too. */
  enlarge(steps: number): void {
    if (this.#extraSteps !== undefined) this.#extraSteps += steps
    this.slices.enlarge(steps)
  }

  #takeFirst(): Timer {
    const bucket = this.#heap[0] as Bucket
    const timer = bucket.timers[bucket.passed++] as Timer
    this.#held--
    if (bucket.passed < bucket.timers.length) return timer
    this.#pop()
    this.#buckets.delete(bucket.number)
    return timer
  }

  #tidy(): void {
    if (this.#gone > thresholds.cancelledTimersMin && this.#gone * 2 > this.#held) this.#sweep()
    changed(this)
  }

  /** See `CheckedTable`. */
  check(): number {
    let held = 0
    let gone = 0
    for (const [at, bucket] of this.#heap.entries()) {
      assert(this.#buckets.get(bucket.number) === bucket, 'each bucket is found by its number')
      assert(at === 0 || (this.#heap[(at - 1) >> 1] as Bucket).number < bucket.number, 'the buckets form a heap')
      held += bucket.timers.length - bucket.passed
      for (const { isPending } of bucket.timers.slice(bucket.passed)) if (!isPending) gone++
    }
    assert(this.#heap.length === this.#buckets.size, 'each bucket is in the heap')
    assert(held === this.#held && gone === this.#gone, 'the totals of timers match the buckets')
    return held
  }

  #sweep(): void {
    crossings.cancelledTimersMin++
    this.#held = 0
    this.#gone = 0
    const buckets = this.#heap.splice(0)
    for (const bucket of buckets) {
      bucket.timers = bucket.timers.filter(({ isPending }) => isPending)
      bucket.passed = 0
      this.#held += bucket.timers.length
      if (bucket.timers.length === 0) this.#buckets.delete(bucket.number)
    }
    // A sorted array is a heap.
    for (const bucket of [...this.#buckets.values()].sort((a, b) => a.number - b.number)) this.#heap.push(bucket)
  }

  #push(bucket: Bucket): void {
    const heap = this.#heap
    let at = heap.length
    while (at > 0) {
      const parent = (at - 1) >> 1
      const above = heap[parent] as Bucket
      if (above.number <= bucket.number) break
      heap[at] = above
      at = parent
    }
    heap[at] = bucket
  }

  #pop(): void {
    const heap = this.#heap
    const last = heap.pop() as Bucket
    if (heap.length === 0) return
    let at = 0
    for (;;) {
      let child = at * 2 + 1
      if (child >= heap.length) break
      if (child + 1 < heap.length && (heap[child + 1] as Bucket).number < (heap[child] as Bucket).number) child++
      const below = heap[child] as Bucket
      if (below.number >= last.number) break
      heap[at] = below
      at = child
    }
    heap[at] = last
  }
}

/** Moves the timer of a row, if it has one, to a row without one. */
export function moveTimer(byRow: (Timer | undefined)[], from: number, to: number): void {
  const timer = byRow[from]
  if (timer === undefined) return
  timer.row = to
  byRow[to] = timer
  byRow[from] = undefined
}
