import { hash32, mix32 } from '../common/pure/hash.js'
import type { Endpoint, ServiceRegistry } from '../work/routing/service-registry.js'
import { getServiceNames } from './wire.js'

/** Queues store owners by shard, so neither this number nor {@link shardOf} may change. */
export const shardCount = 1_024

export function shardOf(key: string): number {
  return hash32(key, 0) % shardCount
}

/** The order in which hosts without a queue list their keys. */
export function compareKeys(a: string, b: string): number {
  return shardOf(a) - shardOf(b) || Number(a > b) - Number(a < b)
}

/** What a host without a queue advertises as its store. */
export const noQueue = ''

/** What a host advertises as its `since` once it has seen that the hosts of another queue have the entities. */
export const standbyMarker = Number.MAX_SAFE_INTEGER

/**
 * The hosts of one type as gossip shows them, and the host that it proposes for each shard (rendezvous hashing).
 *
 * Hosts with different stores would show different states. So only the hosts of one store count: the queue that has
 * been in use for the longest time without a break. A host without a lease gets no shards, but its queue counts.
 * A queue whose hosts stand by is not in use, so it cannot outrank the successor of a host that has just stopped.
 * The copy of a database is another store, if its hosts and those of the original know their places.
 */
export class Placement {
  /** This peer's name while it finishes its work in a stop. The peer keeps the shards if no other host exists. */
  fallbackHost: string | undefined
  readonly #registry: ServiceRegistry
  readonly #services: ReturnType<typeof getServiceNames>
  readonly #seed: number
  #endpoints: readonly Endpoint[] | undefined
  /** The hash of each host's name. */
  #hosts = new Map<string, number>()
  #store = noQueue
  #place = ''
  #assignments: (string | undefined)[] = []

  constructor(registry: ServiceRegistry, type: string) {
    this.#registry = registry
    this.#services = getServiceNames(type)
    this.#seed = hash32(type, 0)
  }

  /** All live hosts, whatever their store. The array is replaced when they change. */
  get endpoints(): readonly Endpoint[] {
    return this.#registry.endpoints(this.#services.hosts)
  }

  /** The live peers that answer for the type: the hosts, and those that stop or have yet to reach their queue. */
  get servers(): readonly Endpoint[] {
    return this.#registry.endpoints(this.#services.calls)
  }

  /** The store whose hosts get the shards, unless they all stand by. */
  get store(): string {
    this.#update()
    return this.#store
  }

  /** Whether a host accepts shards. */
  get hasHost(): boolean {
    this.#update()
    return this.#hosts.size > 0
  }

  /** The earliest `since` among the live hosts of the store that counts; Infinity without such a host. */
  get since(): number {
    const adverts = this.endpoints.map(parseHostAdvert)
    return Math.min(...adverts.filter((each) => this.usesActiveStore(each)).map(({ since }) => since))
  }

  /** Whether a host uses the store that counts. Only such hosts get shards. */
  usesActiveStore({ store, place }: HostAdvert): boolean {
    return store === this.store && mayBeSame(place, this.#place)
  }

  /** The live hosts whose store differs from that of a host. */
  hostsWithOtherStore({ store, place }: HostAdvert): (HostAdvert & { readonly peer: string })[] {
    return this.endpoints
      .map(parseHostAdvert)
      .filter((other) => other.store !== store || !mayBeSame(other.place, place))
  }

  /** Whether a peer advertises a store, whichever that is. */
  has(peer: string): boolean {
    return this.endpoints.some((each) => each.peer === peer)
  }

  hasOtherHost(peer: string): boolean {
    this.#update()
    return this.#hosts.size > (this.#hosts.has(peer) ? 1 : 0)
  }

  isHost(peer: string): boolean {
    this.#update()
    return this.#hosts.size === 0 ? peer === this.fallbackHost : this.#hosts.has(peer)
  }

  /** The host that should own a shard; undefined while there is no host. */
  getAssignedHost(shard: number): string | undefined {
    this.#update()
    return this.#hosts.size === 0 ? this.fallbackHost : (this.#assignments[shard] ??= this.#choose(shard))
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
    const adverts = endpoints.map(parseHostAdvert)
    const byAge = adverts.filter(({ store }) => store !== noQueue).sort((a, b) => a.since - b.since)
    this.#store = byAge[0]?.store ?? noQueue
    this.#place = byAge.find(({ store, place }) => store === this.#store && place !== '')?.place ?? ''
    const hosts = adverts.filter((each) => this.usesActiveStore(each) && each.isReady && each.since !== standbyMarker)
    this.#hosts = new Map(hosts.map(({ peer }) => [peer, hash32(peer, this.#seed)]))
    this.#assignments = Array.from({ length: shardCount }, () => undefined)
  }
}

export interface HostAdvert {
  readonly store: string
  /** Differs between the copies of a database. Empty if it is unknown, as in release 1.2.0. */
  readonly place: string
  /** Since when the store is in use, in Unix time. A host adopts it from earlier hosts, so it outlasts a deploy. */
  readonly since: number
  /** Whether the host accepts shards. */
  readonly isReady: boolean
}

export function hostTags({ store, since, isReady, place }: HostAdvert): string[] {
  return [store, String(since), isReady ? '+' : '-', place]
}

function mayBeSame(place: string, other: string): boolean {
  return place === '' || other === '' || place === other
}

function parseHostAdvert({ peer, offer }: Endpoint): HostAdvert & { readonly peer: string } {
  const [store = noQueue, since, readiness, place = ''] = offer.tags
  return { peer, store, place, since: Number(since), isReady: readiness === '+' }
}
