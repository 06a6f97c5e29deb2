import type { Clock } from '../../common/time/clock.js'

/**
 * How often to retry requests that are waiting for capacity. Polling is needed because an agent that is busy with other
 * mappers' requests doesn't announce when it has capacity again.
 */
export const retryIntervalMs = 100

/**
 * A queue of items that are waiting for the same agents. Items that an agent has rejected are older than unsent ones,
 * so they are sent first.
 */
type Lane<T> = readonly [rejected: Set<T>, unsent: Set<T>]

/**
 * Holds items until an agent has capacity for them. Items that need the same agents share a FIFO queue, called a lane,
 * and a blocked lane doesn't delay the others.
 */
export class CapacityBacklog<T extends { readonly lane: string }> {
  /** The non-empty lanes, by key. The mapper limits the total number of items. */
  readonly #lanes = new Map<string, Lane<T>>()
  readonly #clock: Clock
  readonly #send: (item: T) => boolean
  #cancelTimer: (() => void) | undefined
  #cancelImmediateRetry: (() => void) | undefined

  /** @param send returns false if the item must keep waiting. It must not modify the backlog. */
  constructor(clock: Clock, send: (item: T) => boolean) {
    this.#clock = clock
    this.#send = send
  }

  /** Whether any items are waiting in a lane. */
  has(lane: string): boolean {
    return this.#lanes.has(lane)
  }

  add(item: T, wasRejected: boolean): void {
    const lane = this.#lanes.get(item.lane) ?? [new Set(), new Set()]
    this.#lanes.set(item.lane, lane)
    lane[wasRejected ? 0 : 1].add(item)
    this.#cancelTimer ??= this.#clock.after(retryIntervalMs, () => this.#tick())
  }

  /** Removes an item. Returns false if it was not waiting. */
  delete(item: T): boolean {
    const lane = this.#lanes.get(item.lane)
    if (lane === undefined || !lane.some((items) => items.delete(item))) return false
    if (lane.every(({ size }) => size === 0)) this.#lanes.delete(item.lane)
    return true
  }

  /** Schedules a retry, because an agent may have capacity now. */
  retrySoon(): void {
    if (this.#lanes.size === 0) return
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
    const items = [...this.#lanes.values()].flatMap(([rejected, unsent]) => [...rejected, ...unsent])
    this.#lanes.clear()
    return items
  }

  #tick(): void {
    this.#retry()
    this.#cancelTimer = this.#lanes.size === 0 ? undefined : this.#clock.after(retryIntervalMs, () => this.#tick())
  }

  #retry(): void {
    for (const lane of this.#lanes.values()) this.#flushLane(lane)
  }

  #flushLane(lane: Lane<T>): void {
    for (const items of lane) {
      for (const item of items) {
        if (!this.#send(item)) return
        this.delete(item)
      }
    }
  }
}
