import type { Clock } from '../../common/time/clock.js'
import type { EntityStore } from '../store/store.js'
import { Semaphore } from '../../common/async/semaphore.js'
import { Invocation } from '../invocation.js'
import { noResult } from './replies.js'
import type { Shard } from './shard.js'

/**
 * The maximum interval between scans for shards that have entities with `keepOpen()` in effect. Each scan also retries
 * the entities that failed to open.
 */
const scanIntervalMs = 5_000
/** The delay between a `wake()` call and the scan, so that a burst of calls causes only one scan. */
const debounceMs = 10
/**
 * The maximum number of concurrent store operations. It is high enough for requests to be batched, but low enough that
 * ordinary entity calls aren't starved.
 */
const maxConcurrentOperations = 128
/** Maximum number of entities that open concurrently in one shard. */
const maxConcurrentOpens = 4

export interface KeepOpenManagerDeps {
  readonly clock: Clock
  readonly listKeepOpenShards: EntityStore['listKeepOpenShards']
  readonly isAssigned: (shard: number) => boolean
  /** Resolves to the shard if this host owns it or can claim it now. */
  readonly locate: (shard: number) => Promise<Shard | string | undefined>
}

/**
 * Opens the entities that have `keepOpen()` in effect, without waiting for a call. It also removes outdated keep-open
 * markers from keys and shards.
 */
export class KeepOpenManager {
  readonly #deps: KeepOpenManagerDeps
  readonly #semaphore = new Semaphore({ maxHolders: maxConcurrentOperations })
  /** The shards whose entities are currently being opened. */
  readonly #scanningShards = new Set<Shard>()
  #nextScanAt = Infinity
  #lastWakeAt = 0
  #cancelTimer: (() => void) | undefined
  #isScanning = false
  #isEnded = false

  constructor(deps: KeepOpenManagerDeps) {
    this.#deps = deps
  }

  /** Schedules a scan. Called when the hosts have changed or a keep-open entity has closed. */
  wake(): void {
    this.#lastWakeAt = this.#deps.clock.now()
    this.#scheduleScan(debounceMs)
  }

  end(): void {
    this.#isEnded = true
    this.#cancelTimer?.()
  }

  #scheduleScan(ms: number): void {
    const { clock } = this.#deps
    const dueAt = clock.now() + ms
    if (this.#isEnded || dueAt >= this.#nextScanAt) return
    this.#cancelTimer?.()
    this.#nextScanAt = dueAt
    this.#cancelTimer = clock.after(ms, () => {
      this.#nextScanAt = Infinity
      if (this.#isScanning) this.#retry()
      else void this.#scan()
    })
  }

  /**
   * Schedules another scan with backoff. The delay is a tenth of the time since the last {@link wake} call, limited to
   * between `debounceMs` and `scanIntervalMs`.
   */
  #retry(): void {
    this.#scheduleScan(Math.min(Math.max(debounceMs, (this.#deps.clock.now() - this.#lastWakeAt) / 10), scanIntervalMs))
  }

  async #scan(): Promise<void> {
    this.#isScanning = true
    const isDone = await this.#claimKeepOpenShards().catch(() => false)
    this.#isScanning = false
    if (isDone) this.#scheduleScan(scanIntervalMs)
    else this.#retry()
  }

  /**
   * Claims the shards that are assigned to this host and have keep-open entities. Resolves to whether it now owns all
   * of them.
   */
  async #claimKeepOpenShards(): Promise<boolean> {
    const { listKeepOpenShards, isAssigned, locate } = this.#deps
    const claim = async (index: number): Promise<boolean> => {
      const shard = await this.#runLimited(() => locate(index))
      if (typeof shard !== 'object') return false
      if (shard.needsKeepOpenScan && !this.#scanningShards.has(shard)) void this.#scanShard(shard)
      return true
    }
    return (await Promise.all((await listKeepOpenShards()).filter(isAssigned).map(claim))).every(Boolean)
  }

  async #scanShard(shard: Shard): Promise<void> {
    shard.needsKeepOpenScan = false
    this.#scanningShards.add(shard)
    const keys = await this.#runLimited(async () => (shard.isOpen() ? shard.ownership.listKeepOpenKeys() : [])).catch(
      () => {
        shard.needsKeepOpenScan = true
        return []
      },
    )
    const openAll = async (): Promise<void> => {
      for (let key; !shard.isClosing && (key = keys.pop()) !== undefined;) await this.#open(shard, key)
    }
    await Promise.all(Array.from({ length: maxConcurrentOpens }, openAll))
    this.#scanningShards.delete(shard)
  }

  /**
   * Opens one entity. Only reading its state counts toward the concurrency limit, so a slow `open` hook doesn't delay
   * other shards.
   */
  async #open(shard: Shard, key: string): Promise<void> {
    if (shard.instances.get(key)?.isKept === true) return
    await shard.host.slices.next()
    const invocation = new Invocation('keep')
    const [outcome] = await this.#runLimited(async () => {
      const isInUse = shard.instances.has(key)
      const loaded = new Promise<void>((resolve) => (invocation.onLoad = resolve))
      const opened = shard.call(key, invocation)
      if (!isInUse) await Promise.race([loaded, opened])
      return [opened]
    })
    // Scan the shard again if the entity failed to open or no longer has `keepOpen()` in effect. The scan retries the
    // open, or removes the shard's keep-open marker if no such entities are left.
    if ((await outcome) !== noResult || shard.instances.get(key)?.isKept !== true) shard.needsKeepOpenScan = true
  }

  #runLimited<T>(operation: () => Promise<T>): Promise<T> {
    return this.#semaphore.run(operation)
  }
}
