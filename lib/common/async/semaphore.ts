import { type Deferred, deferred } from './wait.js'

interface Waiter {
  readonly weight: number
  readonly admission: Deferred<void>
}

/**
 * A weighted semaphore that admits callers in FIFO order.
 *
 * A caller is admitted whenever the current holders are below both limits. The last holder can therefore exceed
 * `maxWeight`, and no weight is too large to be admitted.
 */
export class Semaphore {
  readonly #maxHolders: number
  readonly #maxWeight: number
  #holderCount = 0
  #heldWeight = 0
  /**
   * The waiting callers, as a queue made of two stacks. The oldest caller is at the end of `#dequeueStack`. The size is
   * bounded by the number of concurrent callers.
   */
  #dequeueStack: Waiter[] = []
  readonly #enqueueStack: Waiter[] = []

  constructor({ maxHolders = Infinity, maxWeight = Infinity }: { maxHolders?: number; maxWeight?: number }) {
    this.#maxHolders = maxHolders
    this.#maxWeight = maxWeight
  }

  get isIdle(): boolean {
    return this.#holderCount === 0
  }

  /** Acquires the semaphore, runs `task`, and releases the semaphore when it settles. */
  async run<T>(task: () => Promise<T>, weight = 0): Promise<T> {
    const admission = this.acquire(weight)
    if (admission !== undefined) await admission
    try {
      return await task()
    } finally {
      this.release(weight)
    }
  }

  /**
   * Acquires the semaphore. Returns undefined if it was acquired immediately, or else a promise that resolves once it
   * has been.
   */
  acquire(weight: number): Promise<void> | undefined {
    if (this.#isFull) {
      const admission = deferred()
      this.#enqueueStack.push({ weight, admission })
      return admission.promise
    }
    this.#holderCount++
    this.#heldWeight += weight
    return undefined
  }

  release(weight: number): void {
    this.#holderCount--
    this.#heldWeight -= weight
    while (!this.#isFull) {
      if (this.#dequeueStack.length === 0) this.#dequeueStack = this.#enqueueStack.splice(0).reverse()
      const next = this.#dequeueStack.pop()
      if (next === undefined) return
      void this.acquire(next.weight)
      next.admission.resolve()
    }
  }

  /** Rejects all waiting callers. Current holders aren't affected. */
  rejectWaiting(error: unknown): void {
    for (const { admission } of [...this.#dequeueStack.splice(0), ...this.#enqueueStack.splice(0)])
      admission.reject(error)
  }

  get #isFull(): boolean {
    return this.#holderCount >= this.#maxHolders || this.#heldWeight >= this.#maxWeight
  }
}
