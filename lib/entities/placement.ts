import { hash32, mix32 } from '../common/pure/hash.js'
import type { Endpoint, Roster } from '../work/routing/roster.js'
import { servicesOf } from './wire.js'

/** Queues store owners by shard, so neither this number nor {@link shardOf} may change. */
export const shardCount = 1_024

export function shardOf(key: string): number {
  return hash32(key, 0) % shardCount
}

/** What a host without a queue advertises as its store. */
export const noQueue = ''

/**
 * The hosts of one type as gossip shows them, and the host that it proposes for each shard (rendezvous hashing).
 *
 * Hosts with different stores would show different states. So only the hosts of one store count: that of the oldest
 * host with a queue.
 */
export class Placement {
  readonly #roster: Roster
  readonly #services: ReturnType<typeof servicesOf>
  readonly #seed: number
  #endpoints: readonly Endpoint[] | undefined
  /** The hash of each host's name. */
  #hosts = new Map<string, number>()
  #proposed: (string | undefined)[] = []

  constructor(roster: Roster, type: string) {
    this.#roster = roster
    this.#services = servicesOf(type)
    this.#seed = hash32(type, 0)
  }

  /** All live hosts, whatever their store. The array is replaced when they change. */
  get endpoints(): readonly Endpoint[] {
    return this.#roster.endpoints(this.#services.hosts)
  }

  /** Whether a live peer answers for the type. It may accept no shards, as while it has no lease. */
  get isServed(): boolean {
    return this.#roster.endpoints(this.#services.calls).length > 0
  }

  isHost(peer: string): boolean {
    this.#update()
    return this.#hosts.has(peer)
  }

  /** Undefined while there is no host. */
  proposed(shard: number): string | undefined {
    this.#update()
    return (this.#proposed[shard] ??= this.#choose(shard))
  }

  #choose(shard: number): string | undefined {
    const salt = mix32(shard + 1)
    let best: string | undefined
    let bestWeight = -1
    for (const [peer, hash] of this.#hosts) {
      const weight = mix32(hash ^ salt)
      if (weight > bestWeight) [best, bestWeight] = [peer, weight]
    }
    return best
  }

  #update(): void {
    const { endpoints } = this
    if (endpoints === this.#endpoints) return
    this.#endpoints = endpoints
    const [oldest] = endpoints.filter((each) => storeOf(each) !== noQueue).sort((a, b) => sinceOf(a) - sinceOf(b))
    const store = oldest === undefined ? noQueue : storeOf(oldest)
    const hosts = endpoints.filter((each) => storeOf(each) === store)
    this.#hosts = new Map(hosts.map(({ peer }) => [peer, hash32(peer, this.#seed)]))
    this.#proposed = Array.from({ length: shardCount }, () => undefined)
  }
}

/** The tags by which a host advertises its store, and since when it runs in Unix time. */
export function hostTags(store: string, since: number): string[] {
  return [store, String(since)]
}

function storeOf({ offer }: Endpoint): string {
  return offer.tags[0] ?? noQueue
}

function sinceOf({ offer }: Endpoint): number {
  return Number(offer.tags[1])
}
