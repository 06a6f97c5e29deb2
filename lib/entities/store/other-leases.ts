import { dialsElsewhere, stackOf } from '../../peer/site.js'
import type { EngineValue, EngineValues } from '../../queue/engine.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import { decodeLease, type LeaseValue } from './formats.js'

/** Shortest time between two dials of one holder. */
const dialMs = 50
const revokedMax = 1_000

/** One revision of a lease, as this host has seen it. */
interface Sighting {
  readonly lease: LeaseValue
  readonly revision: number
  /** When the first read of this revision returned, on this host's clock. */
  readonly seenAt: number
  /** Whether the holder's port has refused a connection since. */
  isRefused: boolean
  dialledAt: number
}

export interface OtherLeasesDeps {
  readonly router: MessageRouter
  readonly type: string
  readonly values: EngineValues
  readonly group: string
  /** What this host writes into its own leases. */
  readonly own: LeaseValue
}

/**
 * Revokes the leases of hosts that are gone: leases that were not renewed in time, and leases whose holder's port is
 * closed. A revocation is a compare-and-set, so it fails if the holder has renewed meanwhile.
 */
export class OtherLeases {
  readonly #deps: OtherLeasesDeps
  /** The latest sighting of each lease, by id. Bounded by the leases in the queue. */
  readonly #sightings = new Map<string, Sighting>()
  /** In-flight checks, each shared by all shards of a lease. */
  readonly #checks = new Map<string, Promise<string | undefined>>()
  /** Hosts whose lease was revoked after a refused connection. If one gets a new lease, a firewall sent the refusal. */
  readonly #revoked = new Set<string>()

  constructor(deps: OtherLeasesDeps) {
    this.#deps = deps
  }

  /** Whether a process elsewhere has a lease in the name of this peer. That process may have ended. */
  get hasNamesake(): boolean {
    return [...this.#sightings.values()].some(({ lease }) => this.#isNamesake(lease))
  }

  /**
   * Resolves to the peer that holds a lease, or undefined if the lease has ended permanently. If the lease may have
   * been copied along with the queue, resolves to this peer, where callers wait for it to expire.
   */
  holderOf(id: string): Promise<string | undefined> {
    const { values, group } = this.#deps
    let check = this.#checks.get(id)
    if (check === undefined) {
      check = values
        .get(group, id)
        .then((value) => this.#judge(id, value))
        .finally(() => this.#checks.delete(id))
      this.#checks.set(id, check)
    }
    return check
  }

  /** Checks all leases, so that their expiry countdown starts before a shard is needed and stale ones are removed. */
  async sweep(ownId: string): Promise<void> {
    const known = [...this.#sightings.keys()]
    const leases = await this.#deps.values.all(this.#deps.group)
    for (const id of known) if (!leases.has(id)) this.#sightings.delete(id)
    leases.delete(ownId)
    await Promise.all([...leases].map(([id, value]) => this.#judge(id, value)))
  }

  portRefused(peer: string): void {
    for (const sighting of this.#sightings.values()) if (sighting.lease.peer === peer) sighting.isRefused = true
  }

  async #judge(id: string, value: EngineValue | undefined): Promise<string | undefined> {
    const { router, values, group, own } = this.#deps
    if (value === undefined) return void this.#sightings.delete(id)
    const now = router.port.clock.now()
    let sighting = this.#sightings.get(id)
    if (sighting === undefined || sighting.revision < value.revision) {
      const lease = decodeLease(value.bytes)
      if (sighting !== undefined && this.#isNamesake(lease)) this.#reportNamesake()
      sighting = { lease, revision: value.revision, seenAt: now, isRefused: false, dialledAt: -Infinity }
      this.#sightings.set(id, sighting)
    }
    const { lease, revision, seenAt } = sighting
    const isOver = now - seenAt >= lease.leaseMs
    const holder = this.#mayReach(lease) ? lease.peer : own.peer
    if (!isOver && !this.#isProcessGone(sighting, now)) return holder
    if (this.#revoked.size >= revokedMax) this.#revoked.clear()
    const isRevoked = (await values.replace(group, id, revision, undefined)) !== undefined
    if (!isRevoked) return holder
    if (!isOver) this.#revoked.add(lease.host)
    this.#sightings.delete(id)
    return undefined
  }

  /**
   * Whether this peer may connect to a holder. If the queue is a copy, the holder may still serve the original, and
   * connecting would merge the two clusters. A copied folder is detectable, but with a database server, the holder must
   * be a known peer.
   */
  #mayReach({ peer, place }: LeaseValue): boolean {
    const { router, own } = this.#deps
    return place === own.place && (place !== '' || router.port.state.view.peer(peer) !== undefined)
  }

  #isNamesake({ peer, site }: LeaseValue): boolean {
    return peer === this.#deps.own.peer && site !== this.#deps.own.site
  }

  #reportNamesake(): void {
    const { router, type, own } = this.#deps
    const namesake = `another running host of ${type} on this queue is also named ${own.peer}`
    const cause = `${namesake}, so calls for its entities time out here`
    const remedy = "give each peer an address that the others can reach, such as address: 'auto', and seeds"
    router.port.reporter.report({ code: 'ERR_ADDRESS', subject: cause, cause, remedy })
  }

  /** Whether the holder's port is known to be closed. Dials the holder if a refusal would prove that. */
  #isProcessGone(sighting: Sighting, now: number): boolean {
    const { router, own } = this.#deps
    const { peer, host, waitsForLease, site, incarnation } = sighting.lease
    if (waitsForLease || own.waitsForLease || host === own.host || this.#revoked.has(host)) return false
    // With the same name and site, this process now listens on the holder's socket, so the holder has ended.
    if (peer === own.peer) return site === own.site
    if (router.registry.isAlive(peer) || !this.#mayReach(sighting.lease)) return false
    // A refused connection proves that the holder is gone only if we dialed its socket, so the holder must share this
    // network stack or be the member that this peer knows by that name.
    const isMember = incarnation === router.port.state.view.peer(peer)?.incarnation
    if (site !== stackOf(router.port) && (!isMember || dialsElsewhere(router.port, peer, site))) return false
    if (!sighting.isRefused && now - sighting.dialledAt >= dialMs) {
      sighting.dialledAt = now
      router.dial(peer)
    }
    return sighting.isRefused
  }
}
