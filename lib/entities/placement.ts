import { hash32, mix32 } from '../common/pure/hash.js'
import type { Endpoint, ServiceRegistry } from '../work/routing/service-registry.js'
import { getServiceNames } from './wire.js'

/** Queues store ownership by shard, so this number and {@link shardOf} must never change. */
export const shardCount = 1_024

export function shardOf(key: string): number {
  return hash32(key, 0) % shardCount
}

/** Defines the order in which hosts without a queue list their keys. */
export function compareKeys(a: string, b: string): number {
  return shardOf(a) - shardOf(b) || Number(a > b) - Number(a < b)
}

/** The store ID that a host without a queue advertises. */
export const noQueueStoreId = ''

/**
 * A special `since` value that marks a host as being on standby. Such a host gets no shards, because hosts with a
 * different queue have served the entities.
 */
export const standbyMarker = Number.MAX_SAFE_INTEGER

/**
 * Tracks the hosts of one entity type through gossip, and assigns each shard to one of them by rendezvous hashing.
 *
 * Hosts with different stores would have different state, so shards are assigned only to hosts of the *active store*:
 * the queue that has been in continuous use the longest.
 * - A host that has lost its lease gets no shards, but its queue is still considered to be in use.
 * - A queue whose hosts are all on standby isn't in use. This keeps it from becoming active in place of the queue of a
 *   host that has just stopped and is being replaced.
 * - A copy of a database is treated as a different store if the hosts of both the copy and the original know their
 *   database ID (`place`).
 */
export class Placement {
  /**
   * The host that all shards are assigned to if there is no other. It is this peer while the peer is finishing its work
   * during shutdown, and otherwise undefined.
   */
  fallbackHost: string | undefined
  readonly #registry: ServiceRegistry
  readonly #services: ReturnType<typeof getServiceNames>
  readonly #hashSeed: number
  #endpoints: readonly Endpoint[] | undefined
  /** The hosts that accept shards, each with the hash of its name. */
  #hosts = new Map<string, number>()
  #activeStoreId = noQueueStoreId
  #databaseId = ''
  #assignments: (string | undefined)[] = []

  constructor(registry: ServiceRegistry, type: string) {
    this.#registry = registry
    this.#services = getServiceNames(type)
    this.#hashSeed = hash32(type, 0)
  }

  /** All live hosts, regardless of their store. The array is replaced whenever they change. */
  get endpoints(): readonly Endpoint[] {
    return this.#registry.endpoints(this.#services.hosts)
  }

  /**
   * The live peers that handle requests for this type. This includes hosts that are stopping or haven't connected to
   * their queue yet.
   */
  get servers(): readonly Endpoint[] {
    return this.#registry.endpoints(this.#services.calls)
  }

  /** A hash of the names of the {@link servers}. */
  get serversHash(): number {
    return this.servers.reduce((hash, { peer }) => hash32(peer, hash), 0)
  }

  /** The live peers that may have states in memory. */
  get memoryHosts(): string[] {
    return this.#registry.endpoints(this.#services.memory).map(({ peer }) => peer)
  }

  /** Whether states are being moved from the hosts' memory into a queue. */
  get isImporting(): boolean {
    return this.store !== noQueueStoreId && this.#registry.endpoints(this.#services.memory).length > 0
  }

  /**
   * The ID of the active store, which is the queue that has been in use the longest. Shards are assigned to its hosts,
   * except those on standby.
   */
  get store(): string {
    this.#refreshHosts()
    return this.#activeStoreId
  }

  /** Whether any host is accepting shards. */
  get hasHost(): boolean {
    this.#refreshHosts()
    return this.#hosts.size > 0
  }

  /**
   * When the active store came into use, according to the earliest time that any live host advertises. `Infinity` if no
   * live host uses that store.
   */
  get since(): number {
    const adverts = this.endpoints.map(parseHostAdvertisement)
    return Math.min(...adverts.filter((each) => this.usesActiveStore(each)).map(({ since }) => since))
  }

  /**
   * Whether a host uses the active store (the queue that has been in use the longest). Only such hosts are assigned
   * shards.
   */
  usesActiveStore({ store, place }: HostAdvertisement): boolean {
    return store === this.store && mayBeSameDatabase(place, this.#databaseId)
  }

  /** Returns the live hosts whose store differs from the one in the given advertisement. */
  hostsWithOtherStore({ store, place }: HostAdvertisement): (HostAdvertisement & { readonly peer: string })[] {
    return this.endpoints
      .map(parseHostAdvertisement)
      .filter((other) => other.store !== store || !mayBeSameDatabase(other.place, place))
  }

  /** Whether a peer advertises itself as a host, with any store. */
  has(peer: string): boolean {
    return this.endpoints.some((each) => each.peer === peer)
  }

  hasOtherHost(peer: string): boolean {
    this.#refreshHosts()
    return this.#hosts.size > (this.#hosts.has(peer) ? 1 : 0)
  }

  isHost(peer: string): boolean {
    this.#refreshHosts()
    return this.#hosts.size === 0 ? peer === this.fallbackHost : this.#hosts.has(peer)
  }

  /** Returns the host that should own a shard, or `fallbackHost` if no host accepts shards. */
  getAssignedHost(shard: number): string | undefined {
    this.#refreshHosts()
    return this.#hosts.size === 0 ? this.fallbackHost : (this.#assignments[shard] ??= this.#chooseHost(shard))
  }

  #chooseHost(shard: number): string | undefined {
    const salt = mix32(shard + 1)
    let best: string | undefined
    let bestWeight = -1
    for (const [peer, hash] of this.#hosts) {
      const weight = mix32(hash ^ salt)
      if (weight > bestWeight) [best, bestWeight] = [peer, weight]
    }
    return best
  }

  #refreshHosts(): void {
    const { endpoints } = this
    if (endpoints === this.#endpoints) return
    this.#endpoints = endpoints
    const adverts = endpoints.map(parseHostAdvertisement)
    const byAge = adverts.filter(({ store }) => store !== noQueueStoreId).sort((a, b) => a.since - b.since)
    this.#activeStoreId = byAge[0]?.store ?? noQueueStoreId
    this.#databaseId = byAge.find(({ store, place }) => store === this.#activeStoreId && place !== '')?.place ?? ''
    const hosts = adverts.filter((each) => this.usesActiveStore(each) && each.isReady && each.since !== standbyMarker)
    this.#hosts = new Map(hosts.map(({ peer }) => [peer, hash32(peer, this.#hashSeed)]))
    this.#assignments = Array.from({ length: shardCount }, () => undefined)
  }
}

export interface HostAdvertisement {
  readonly store: string
  /**
   * The database ID, which distinguishes copies of a database from each other. Empty if the engine has none, or if the
   * host's database role isn't allowed to read it.
   */
  readonly place: string
  /**
   * When the store came into use, as Unix time in milliseconds. A new host copies this value from the existing hosts,
   * so it survives a rolling deploy.
   */
  readonly since: number
  /** Whether the host accepts shards. */
  readonly isReady: boolean
}

export function toHostTags({ store, since, isReady, place }: HostAdvertisement): string[] {
  return [store, String(since), isReady ? '+' : '-', place]
}

function mayBeSameDatabase(place: string, other: string): boolean {
  return place === '' || other === '' || place === other
}

function parseHostAdvertisement({ peer, offer }: Endpoint): HostAdvertisement & { readonly peer: string } {
  const [store = noQueueStoreId, since, readiness, place = ''] = offer.tags
  return { peer, store, place, since: Number(since), isReady: readiness === '+' }
}
