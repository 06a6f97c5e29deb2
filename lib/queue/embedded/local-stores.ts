import { createDebug } from '../../common/debug.js'
import { setLongTimeout, type Clock } from '../../common/time/clock.js'
import type { EngineStores, ItemChange, ItemResult } from '../engine.js'
import type { ItemTable } from './item-table.js'

const log = createDebug('telepathine:queue')

/** A sweep runs this long after an item expires, so that one commit can remove many items. */
const sweepDelayMs = 1_000

export interface LocalStoresDeps {
  readonly table: ItemTable
  readonly clock: Clock
  readonly read: <T>(read: () => T) => T
  readonly write: <T>(step: (now: number) => T) => Promise<T>
}

/**
 * Gives this process access to the key-value stores, and removes expired items. A sweep is scheduled for every expiring
 * item that this process writes. Items written by processes that have since exited must expire too. A sweep is
 * therefore also scheduled for the earliest expiration time of any item, both when this process opens the queue and
 * when another process exits.
 */
export class LocalStores implements Required<EngineStores> {
  readonly #deps: LocalStoresDeps
  /** The expiration time for which the next sweep is scheduled. */
  #scheduledExpiry = Infinity
  #cancelTimer: (() => void) | undefined
  /**
   * The number of items with a TTL that have been written since the sweep's last step. The next step may remove that
   * many additional items, so that writers can't outrun the sweep.
   */
  #ttlWritesSinceSweep = 0
  #isSweeping = false
  #isClosed = false

  constructor(deps: LocalStoresDeps) {
    this.#deps = deps
  }

  readonly get: EngineStores['get'] = async (store, key) => {
    const { read, table, clock } = this.#deps
    return read(() => table.get(store, key, clock.wall()))
  }

  readonly change: EngineStores['change'] = (store, key, change) =>
    this.#deps.write((now) => this.#change(store, key, change, now))

  readonly changeInPlace: Required<EngineStores>['changeInPlace'] = (store, key, decide) =>
    this.#deps.write((now) => {
      const change = decide(this.#deps.table.get(store, key, now))
      if (change !== undefined) this.#change(store, key, change, now)
    })

  readonly keys: EngineStores['keys'] = async (range) => {
    const { read, table, clock } = this.#deps
    // Yields before each page, so that a long listing does not block the event loop.
    if (clock.simulated === undefined) await new Promise((resolve) => setImmediate(resolve))
    return read(() => table.keys(range, clock.wall()))
  }

  readonly clear: EngineStores['clear'] = (range) => this.#deps.write(() => this.#deps.table.clear(range))

  /** Schedules a sweep for the earliest expiration time of any item, whichever process wrote it. */
  scheduleNextSweep(): void {
    const { read, table, clock } = this.#deps
    try {
      this.#scheduleSweep(read(() => table.firstExpiry()))
    } catch (error) {
      log('%O', error)
      this.#scheduleSweep(clock.wall())
    }
  }

  close(): void {
    this.#isClosed = true
    this.#cancelTimer?.()
  }

  #change(store: string, key: string, change: ItemChange, now: number): ItemResult {
    const expiresAt = change.value?.expiresAt ?? Infinity
    if (expiresAt !== Infinity) this.#ttlWritesSinceSweep++
    this.#scheduleSweep(expiresAt)
    return this.#deps.table.change(store, key, change, now)
  }

  #scheduleSweep(expiresAt: number): void {
    if (expiresAt >= this.#scheduledExpiry || this.#isClosed) return
    const { clock } = this.#deps
    this.#scheduledExpiry = expiresAt
    this.#cancelTimer?.()
    this.#cancelTimer = setLongTimeout(
      clock,
      Math.max(0, expiresAt - clock.wall()) + sweepDelayMs,
      () => void this.#sweep(),
    )
  }

  async #sweep(): Promise<void> {
    const { write, table, clock } = this.#deps
    const startedAt = Math.floor(clock.wall())
    this.#scheduledExpiry = Infinity
    if (this.#isSweeping) return this.#scheduleSweep(startedAt)
    this.#isSweeping = true
    this.#ttlWritesSinceSweep = 0
    try {
      // Check for expired items inside a write transaction, because a plain read would miss items that are still being
      // committed.
      for (let hasMore = true; hasMore;) {
        hasMore = await write((now) => {
          table.sweep(now, this.#ttlWritesSinceSweep)
          this.#ttlWritesSinceSweep = 0
          return table.firstExpiry() <= Math.min(now, startedAt)
        })
      }
    } catch (error) {
      log('%O', error)
    }
    this.#isSweeping = false
    this.scheduleNextSweep()
  }
}
