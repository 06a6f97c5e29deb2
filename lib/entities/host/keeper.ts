import type { Clock } from '../../common/time/clock.js'
import { pauseMs } from '../pause.js'
import type { Store } from '../store/store.js'
import type { Shards } from './shards.js'

/** Time between two looks when nothing has happened. It also repeats openings that have failed. */
const intervalMs = 5_000
/** Lets changes that come together share one look. */
const gatherMs = 10

/** Opens the entities that are kept open, without a call: claims their shards, and has each shard open them. */
export class Keeper {
  readonly #clock: Clock
  readonly #store: Store
  readonly #shards: Shards
  #dueAt = Infinity
  #wokenAt = 0
  #cancelTimer: (() => void) | undefined
  #isLooking = false
  #isEnded = false

  constructor(clock: Clock, store: Store, shards: Shards) {
    this.#clock = clock
    this.#store = store
    this.#shards = shards
  }

  /** The hosts have changed, or a kept entity has closed. */
  wake(): void {
    this.#wokenAt = this.#clock.now()
    this.#schedule(gatherMs)
  }

  end(): void {
    this.#isEnded = true
    this.#cancelTimer?.()
  }

  #schedule(ms: number): void {
    const dueAt = this.#clock.now() + ms
    if (this.#isEnded || dueAt >= this.#dueAt) return
    this.#cancelTimer?.()
    this.#dueAt = dueAt
    this.#cancelTimer = this.#clock.after(ms, () => {
      this.#dueAt = Infinity
      if (this.#isLooking) this.#schedule(pauseMs(this.#clock.now() - this.#wokenAt))
      else void this.#look()
    })
  }

  async #look(): Promise<void> {
    this.#isLooking = true
    const isDone = await this.#claimAll().catch(() => false)
    this.#isLooking = false
    this.#schedule(isDone ? intervalMs : pauseMs(this.#clock.now() - this.#wokenAt))
  }

  /** Resolves to whether this host owns all that it should. */
  async #claimAll(): Promise<boolean> {
    const shards = this.#shards
    const claim = async (index: number): Promise<boolean> => {
      if (typeof (await shards.locate(index)) !== 'number') return false
      const shard = shards.get(index)
      if (shard?.mayLackKept === true) void shard.openKept()
      return true
    }
    const proposed = (await this.#store.keptShards()).filter((index) => shards.isProposed(index))
    return (await Promise.all(proposed.map(claim))).every(Boolean)
  }
}
