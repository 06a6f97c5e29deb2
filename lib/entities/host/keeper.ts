import type { Clock } from '../../common/time/clock.js'
import type { Store } from '../store/store.js'
import { Semaphore } from '../../common/async/semaphore.js'
import { Turn } from '../turn.js'
import { noResult } from './replies.js'
import type { Shard } from './shard.js'

/** Longest time between two reads of the kept shards. Each read also retries the openings that have failed. */
const intervalMs = 5_000
/** Delay after a wake-up, so that a burst of wake-ups causes one read. */
const gatherMs = 10
/** Maximum concurrent store operations: enough to batch requests, but few enough for calls to interleave. */
const stepsMax = 128
/** Maximum number of entities that open concurrently in one shard. */
const openingsMax = 4

export interface KeeperDeps {
  readonly clock: Clock
  readonly store: Store
  readonly isProposed: (shard: number) => boolean
  /** Resolves to the shard if this host owns it, or gets it now. */
  readonly locate: (shard: number) => Promise<Shard | string | undefined>
}

/**
 * Opens the entities that are kept open, without a call. Removes the marks of keys and shards that are no longer kept.
 */
export class Keeper {
  readonly #deps: KeeperDeps
  readonly #steps = new Semaphore({ holdersMax: stepsMax })
  /** The shards whose entities the keeper is opening. */
  readonly #visited = new Set<Shard>()
  #dueAt = Infinity
  #wokenAt = 0
  #cancelTimer: (() => void) | undefined
  #isLooking = false
  #isEnded = false

  constructor(deps: KeeperDeps) {
    this.#deps = deps
  }

  /** The hosts have changed, or a kept entity has closed. */
  wake(): void {
    this.#wokenAt = this.#deps.clock.now()
    this.#schedule(gatherMs)
  }

  end(): void {
    this.#isEnded = true
    this.#cancelTimer?.()
  }

  #schedule(ms: number): void {
    const { clock } = this.#deps
    const dueAt = clock.now() + ms
    if (this.#isEnded || dueAt >= this.#dueAt) return
    this.#cancelTimer?.()
    this.#dueAt = dueAt
    this.#cancelTimer = clock.after(ms, () => {
      this.#dueAt = Infinity
      if (this.#isLooking) this.#retry()
      else void this.#look()
    })
  }

  /** Backs off: the pause is a tenth of the time since the last wake-up. */
  #retry(): void {
    this.#schedule(Math.min(Math.max(gatherMs, (this.#deps.clock.now() - this.#wokenAt) / 10), intervalMs))
  }

  async #look(): Promise<void> {
    this.#isLooking = true
    const isDone = await this.#claimAll().catch(() => false)
    this.#isLooking = false
    if (isDone) this.#schedule(intervalMs)
    else this.#retry()
  }

  /** Resolves to whether this host owns each kept shard that is proposed for it. */
  async #claimAll(): Promise<boolean> {
    const { store, isProposed, locate } = this.#deps
    const claim = async (index: number): Promise<boolean> => {
      const shard = await this.#step(() => locate(index))
      if (typeof shard !== 'object') return false
      if (shard.needsKeeper && !this.#visited.has(shard)) void this.#visit(shard)
      return true
    }
    return (await Promise.all((await store.keptShards()).filter(isProposed).map(claim))).every(Boolean)
  }

  async #visit(shard: Shard): Promise<void> {
    shard.needsKeeper = false
    this.#visited.add(shard)
    const keys = await this.#step(async () => (shard.isOpen() ? shard.ownership.keptKeys() : [])).catch(() => {
      shard.needsKeeper = true
      return []
    })
    const openAll = async (): Promise<void> => {
      for (let key; !shard.isClosing && (key = keys.pop()) !== undefined;) await this.#open(shard, key)
    }
    await Promise.all(Array.from({ length: openingsMax }, openAll))
    this.#visited.delete(shard)
  }

  /** Only the read of the state counts as a step, so a slow `open` hook holds up no other shard. */
  async #open(shard: Shard, key: string): Promise<void> {
    if (shard.instances.get(key)?.isKept === true) return
    await shard.host.slices.next()
    const turn = new Turn('keep')
    const [outcome] = await this.#step(async () => {
      const isInUse = shard.instances.has(key)
      const loaded = new Promise<void>((resolve) => (turn.onLoad = resolve))
      const opened = shard.call(key, turn)
      if (!isInUse) await Promise.race([loaded, opened])
      return [opened]
    })
    // The shard needs another visit: to retry a failed opening, or to remove its mark if no kept entity is left.
    if ((await outcome) !== noResult || shard.instances.get(key)?.isKept !== true) shard.needsKeeper = true
  }

  #step<T>(act: () => Promise<T>): Promise<T> {
    return this.#steps.run(act)
  }
}
