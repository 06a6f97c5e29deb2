import type { PeerPort } from '../../peer/port.js'
import type { Placement } from '../placement.js'
import type { Ownership, Store } from '../store/store.js'
import { graceMsDefault, type HostParts } from './parts.js'
import { Shard } from './shard.js'

export interface ShardsParts {
  readonly port: PeerPort
  readonly host: HostParts
  readonly placement: Placement
  readonly store: Store
  /** Entities that are kept open may be closed. */
  readonly keptChanged: () => void
}

/** The shards of one host. It claims a proposed shard when that is needed, and releases those of other hosts. */
export class Shards {
  /** How long the methods of a shard may run once it is released. */
  graceMs = graceMsDefault
  readonly #parts: ShardsParts
  /** Also those that close. */
  readonly #owned = new Map<number, Shard>()
  readonly #claims = new Map<number, Promise<string | undefined>>()
  readonly #releases = new Map<Shard, Promise<void>>()

  constructor(parts: ShardsParts) {
    this.#parts = parts
  }

  get size(): number {
    return this.#owned.size
  }

  get(index: number): Shard | undefined {
    return this.#owned.get(index)
  }

  isProposed(index: number): boolean {
    const { port, placement } = this.#parts
    return placement.proposed(index) === port.name
  }

  /** Resolves to the token if this host owns the shard or gets it now; otherwise to a peer that may own it. */
  async locate(index: number, isNested = false): Promise<number | string | undefined> {
    let other = this.#parts.placement.proposed(index)
    if (!this.#owned.has(index) && this.isProposed(index)) other = await this.#claim(index)
    const shard = this.#owned.get(index)
    return shard?.isOpen(isNested) === true ? shard.ownership.token : other
  }

  acquired(index: number, ownership: Ownership): void {
    const shard = new Shard(this.#parts.host, ownership, this.#parts.keptChanged)
    this.#owned.set(index, shard)
    this.#releaseIfForeign(index, shard)
  }

  /** Releases the shards for which another host is proposed. */
  rebalance(): void {
    for (const [index, shard] of this.#owned) this.#releaseIfForeign(index, shard)
  }

  /** Whether a method runs. */
  get isBusy(): boolean {
    for (const shard of this.#owned.values()) if (shard.isBusy) return true
    return false
  }

  abortMethods(): void {
    for (const shard of this.#owned.values()) shard.abortMethods()
  }

  /** Sets the grace, also for the releases under way. */
  limit(graceMs: number): void {
    this.graceMs = graceMs
    for (const shard of this.#releases.keys()) void shard.close(graceMs)
  }

  /** Releases all shards, after this peer has withdrawn as a host. */
  async releaseAll(graceMs: number): Promise<void> {
    this.limit(graceMs)
    this.rebalance()
    while (this.#releases.size + this.#claims.size > 0) {
      await Promise.all([...this.#releases.values(), ...this.#claims.values()])
    }
  }

  outdated(index: number, ownership: Ownership): void {
    const shard = this.#owned.get(index)
    if (shard?.ownership === ownership) void this.#lose(index, shard, graceMsDefault, false)
  }

  /** Resolves when all entities have closed. */
  async loseAll(graceMs: number, isAtOnce: boolean): Promise<void> {
    await Promise.all([...this.#owned].map(([index, shard]) => this.#lose(index, shard, graceMs, isAtOnce)))
  }

  async #lose(index: number, shard: Shard, graceMs: number, isAtOnce: boolean): Promise<void> {
    await shard.lose(graceMs, isAtOnce)
    this.#remove(index, shard)
  }

  #claim(index: number): Promise<string | undefined> {
    let claim = this.#claims.get(index)
    if (claim === undefined) {
      claim = this.#parts.store.claim(index).finally(() => this.#claims.delete(index))
      this.#claims.set(index, claim)
    }
    return claim
  }

  #releaseIfForeign(index: number, shard: Shard): void {
    const { port, placement } = this.#parts
    if (shard.isClosing || placement.proposed(index) === port.name) return
    const release = async (): Promise<void> => {
      await shard.close(this.graceMs)
      await shard.ownership.release()
      this.#releases.delete(shard)
      this.#remove(index, shard)
    }
    this.#releases.set(shard, release())
  }

  #remove(index: number, shard: Shard): void {
    if (this.#owned.get(index) === shard) this.#owned.delete(index)
  }
}
