import type { Clock } from '../../common/time/clock.js'

/** Interval of retries, in ms. An agent that other mappers have filled does not announce its free room. */
export const retryIntervalMs = 100

/** Items that need the same agents. Those that an agent refused are older, so they go first. */
type Lane<T> = readonly [rejected: Set<T>, unsent: Set<T>]

/** Items that wait until an agent has room, in order. A lane that waits does not delay the other lanes. */
export class CapacityBacklog<T extends { readonly lane: string }> {
  /** No lane is empty. The mapper bounds the items. */
  readonly #lanes = new Map<string, Lane<T>>()
  readonly #clock: Clock
  readonly #send: (item: T) => boolean
  #cancelTimer: (() => void) | undefined
  #cancelSoon: (() => void) | undefined

  /** @param send returns false if the item must wait on. It must not change the backlog */
  constructor(clock: Clock, send: (item: T) => boolean) {
    this.#clock = clock
    this.#send = send
  }

  /** Whether items wait in a lane. */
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

  /** Retries soon, as an agent may have room. */
  retrySoon(): void {
    if (this.#lanes.size === 0) return
    this.#cancelSoon ??= this.#clock.soon(() => {
      this.#cancelSoon = undefined
      this.#retry()
    })
  }

  /** Removes and returns all items. */
  clear(): T[] {
    this.#cancelTimer?.()
    this.#cancelSoon?.()
    this.#cancelTimer = this.#cancelSoon = undefined
    const items = [...this.#lanes.values()].flatMap(([rejected, unsent]) => [...rejected, ...unsent])
    this.#lanes.clear()
    return items
  }

  #tick(): void {
    this.#retry()
    this.#cancelTimer = this.#lanes.size === 0 ? undefined : this.#clock.after(retryIntervalMs, () => this.#tick())
  }

  #retry(): void {
    for (const lane of this.#lanes.values()) this.#sendAll(lane)
  }

  #sendAll(lane: Lane<T>): void {
    for (const items of lane) {
      for (const item of items) {
        if (!this.#send(item)) return
        this.delete(item)
      }
    }
  }
}
