import { assert } from './checks.js'

/** An item in {@link TimeBuckets}, with its linked list pointers. Both are undefined while it isn't in a bucket. */
export interface TimeBucketItem {
  previousInBucket: TimeBucketItem | undefined
  nextInBucket: TimeBucketItem | undefined
}

/** A bucket and its items form a circular linked list, in insertion order. */
class Bucket implements TimeBucketItem {
  previousInBucket: TimeBucketItem = this
  nextInBucket: TimeBucketItem = this
  readonly number: number
  /** The bucket's index in the heap. */
  heapIndex = 0

  constructor(number: number) {
    this.number = number
  }
}

/**
 * Orders items approximately by time. Items with similar times share a bucket, and a heap orders the buckets, so
 * 100,000 items with the same TTL need only one heap operation per bucket.
 *
 * Each bucket is an intrusive linked list, because a `Set` would put more pressure on the garbage collector. Frequent
 * additions and removals make a `Set` replace its internal hash table. Each discarded table then delays the collection
 * of its successor and of all the items that it held.
 */
export class TimeBuckets<T extends TimeBucketItem> {
  readonly #widthMs: number
  readonly #buckets = new Map<number, Bucket>()
  readonly #heap: Bucket[] = []
  /**
   * The most recently used bucket. It is kept even when empty, because alternately adding and removing an item would
   * otherwise create a new bucket each time.
   */
  #lastUsedBucket: Bucket | undefined

  constructor(widthMs: number) {
    this.#widthMs = widthMs
  }

  /** The end time of the earliest bucket, or Infinity if there is none. */
  get firstBucketEnd(): number {
    const first = this.#firstBucket()
    return first === undefined ? Infinity : first.number * this.#widthMs
  }

  /** The oldest item of the first bucket. */
  get first(): T | undefined {
    return this.#firstBucket()?.nextInBucket as T | undefined
  }

  /** Adds an item to the bucket for `time`, which must be finite. The item must not already be in a bucket. */
  add(item: T, time: number): void {
    const number = Math.ceil(time / this.#widthMs)
    const bucket = this.#lastUsedBucket?.number === number ? this.#lastUsedBucket : this.#selectBucket(number)
    const last = bucket.previousInBucket
    item.previousInBucket = last
    item.nextInBucket = bucket
    last.nextInBucket = item
    bucket.previousInBucket = item
  }

  /** Removes an item. Does nothing if it isn't in a bucket. */
  remove(item: T): void {
    const { previousInBucket: previous, nextInBucket: next } = item
    if (previous === undefined || next === undefined) return
    previous.nextInBucket = next
    next.previousInBucket = previous
    item.previousInBucket = item.nextInBucket = undefined
    if (previous === next && next !== this.#lastUsedBucket) this.#removeBucket(next as Bucket)
  }

  /** Visits the items in the bucket of `time` and in all earlier buckets. `visit` must not add or remove items. */
  forEachUpTo(time: number, visit: (item: T) => void): void {
    const last = Math.ceil(time / this.#widthMs)
    const descend = (at: number): void => {
      const bucket = this.#heap[at]
      if (bucket === undefined || bucket.number > last) return
      for (let item = bucket.nextInBucket; item !== bucket; item = item.nextInBucket as TimeBucketItem) visit(item as T)
      descend(2 * at + 1)
      descend(2 * at + 2)
    }
    descend(0)
  }

  /** Verifies the invariants, and returns the number of items. See `SelfChecking`. */
  check(): number {
    let held = 0
    for (const [at, bucket] of this.#heap.entries()) {
      assert(
        this.#buckets.get(bucket.number) === bucket && bucket.heapIndex === at,
        'each bucket is found by its number',
      )
      assert(at === 0 || (this.#heap[(at - 1) >> 1] as Bucket).number < bucket.number, 'the buckets form a heap')
      assert(bucket.nextInBucket !== bucket || bucket === this.#lastUsedBucket, 'only the latest bucket is empty')
      for (let item = bucket.nextInBucket; item !== bucket; item = item.nextInBucket as TimeBucketItem, held++) {
        const isLinked = item.nextInBucket?.previousInBucket === item && item.previousInBucket?.nextInBucket === item
        assert(isLinked, 'the timers of a bucket form a ring')
      }
    }
    assert(this.#heap.length === this.#buckets.size, 'each bucket is in the heap')
    return held
  }

  #firstBucket(): Bucket | undefined {
    this.#removeLastUsedIfEmpty()
    return this.#heap[0]
  }

  #selectBucket(number: number): Bucket {
    this.#removeLastUsedIfEmpty()
    let bucket = this.#buckets.get(number)
    if (bucket === undefined) {
      this.#buckets.set(number, (bucket = new Bucket(number)))
      this.#siftIntoHeap(bucket, this.#heap.length)
    }
    return (this.#lastUsedBucket = bucket)
  }

  #removeLastUsedIfEmpty(): void {
    const latest = this.#lastUsedBucket
    if (latest === undefined || latest.nextInBucket !== latest) return
    this.#lastUsedBucket = undefined
    this.#removeBucket(latest)
  }

  #removeBucket(bucket: Bucket): void {
    this.#buckets.delete(bucket.number)
    const last = this.#heap.pop() as Bucket
    if (last !== bucket) this.#siftIntoHeap(last, bucket.heapIndex)
  }

  /** Inserts a bucket into the heap at index `free`, sifting it up or down as needed. */
  #siftIntoHeap(bucket: Bucket, free: number): void {
    const heap = this.#heap
    let at = free
    for (;;) {
      let other = at > 0 ? (heap[(at - 1) >> 1] as Bucket) : undefined
      if (other === undefined || other.number < bucket.number) {
        const [left, right] = [heap[2 * at + 1], heap[2 * at + 2]]
        other = left !== undefined && right !== undefined && right.number < left.number ? right : left
        if (other === undefined || other.number > bucket.number) break
      }
      const next = other.heapIndex
      heap[(other.heapIndex = at)] = other
      at = next
    }
    heap[(bucket.heapIndex = at)] = bucket
  }
}
