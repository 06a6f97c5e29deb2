import type { Clock } from '../../common/time/clock.js'

/**
 * How often to retry requests that are waiting for capacity. Polling is needed because an agent that is busy with other
 * mappers' requests doesn't announce when it has capacity again.
 */
export const retryIntervalMs = 100

/**
 * A queue of items that are waiting for the same agents. Items that an agent has already rejected are sent first,
 * because they are older than the unsent ones.
 */
type BacklogQueue<T> = readonly [rejected: Set<T>, unsent: Set<T>]

/**
 * Holds items until an agent has capacity for them. Items that need the same agents share a FIFO queue, identified by
 * their `queueKey`. A blocked queue doesn't delay the others.
 */
export class CapacityBacklog<T extends { readonly queueKey: string }> {
  /** The non-empty queues, by key. The mapper limits the total number of items. */
  readonly #queues = new Map<string, BacklogQueue<T>>()
  readonly #clock: Clock
  readonly #send: (item: T) => boolean
  #cancelTimer: (() => void) | undefined
  #cancelImmediateRetry: (() => void) | undefined

  /** @param send returns false if the item must keep waiting. It must not modify the backlog. */
  constructor(clock: Clock, send: (item: T) => boolean) {
    this.#clock = clock
    this.#send = send
  }

  /** Whether any items are waiting in the queue with this key. */
  has(queueKey: string): boolean {
    return this.#queues.has(queueKey)
  }

  add(item: T, wasRejected: boolean): void {
    const queue = this.#queues.get(item.queueKey) ?? [new Set(), new Set()]
    this.#queues.set(item.queueKey, queue)
    queue[wasRejected ? 0 : 1].add(item)
    this.#cancelTimer ??= this.#clock.after(retryIntervalMs, () => this.#handleRetryTimer())
  }

  /** Removes an item. Returns false if it was not waiting. */
  delete(item: T): boolean {
    const queue = this.#queues.get(item.queueKey)
    if (queue === undefined || !queue.some((items) => items.delete(item))) return false
    if (queue.every(({ size }) => size === 0)) this.#queues.delete(item.queueKey)
    return true
  }

  /** Schedules a retry, because an agent may have capacity now. */
  retrySoon(): void {
    if (this.#queues.size === 0) return
    this.#cancelImmediateRetry ??= this.#clock.soon(() => {
      this.#cancelImmediateRetry = undefined
      this.#retry()
    })
  }

  /** Removes and returns all items. */
  clear(): T[] {
    this.#cancelTimer?.()
    this.#cancelImmediateRetry?.()
    this.#cancelTimer = this.#cancelImmediateRetry = undefined
    const items = [...this.#queues.values()].flatMap(([rejected, unsent]) => [...rejected, ...unsent])
    this.#queues.clear()
    return items
  }

  #handleRetryTimer(): void {
    this.#retry()
    this.#cancelTimer =
      this.#queues.size === 0 ? undefined : this.#clock.after(retryIntervalMs, () => this.#handleRetryTimer())
  }

  #retry(): void {
    for (const queue of this.#queues.values()) this.#flushQueue(queue)
  }

  #flushQueue(queue: BacklogQueue<T>): void {
    for (const items of queue) {
      for (const item of items) {
        if (!this.#send(item)) return
        this.delete(item)
      }
    }
  }
}
