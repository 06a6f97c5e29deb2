import { mayReachWrongSocket, networkNamespaceId } from '../../work/listener-id.js'
import { sleep } from '../../common/async/wait.js'
import { dropOldest } from '../../common/pure/bounded.js'
import type { Clock } from '../../common/time/clock.js'
import type { EngineValue, EngineValues, ProcessLiveness } from '../../queue/engine.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import { confirmsReads, decodeLease, type LeaseValue } from './formats.js'
import { takeoverDelayMs } from './lease.js'

/** The minimum interval between connection attempts to one lease holder. */
const minConnectIntervalMs = 50
const maxRevokedHosts = 1_000
const maxEndedLeases = 1_000

/** One revision of another host's lease, as observed by this host. */
interface ObservedLease {
  readonly lease: LeaseValue
  readonly revision: number
  /** When this revision was first read, on this host's monotonic clock. */
  readonly seenAt: number
  /** Whether a connection to the lease holder has been refused since this revision was read. */
  isRefused: boolean
  dialledAt: number
}

export interface LeaseMonitorDeps {
  readonly router: MessageRouter
  readonly type: string
  readonly clock: Clock
  readonly values: EngineValues
  readonly liveness: ProcessLiveness | undefined
  readonly group: string
  /** The value that this host writes to its own leases. */
  readonly own: LeaseValue
}

/**
 * Revokes the leases of hosts that are gone, either because the lease wasn't renewed in time or because the holder's
 * port is closed. Revocation is a compare-and-set operation, so it fails if the holder has renewed the lease in the
 * meantime.
 *
 * A firewall can make a live holder's port look closed. If the queue tracks processes, it must therefore agree that the
 * holder is gone. Otherwise, the holder confirms its lease for reads; see {@link takeoverDelayMs}.
 */
export class LeaseMonitor {
  readonly #deps: LeaseMonitorDeps
  /** The latest observed revision of each lease, by ID. There is at most one entry per lease in the queue. */
  readonly #observedLeases = new Map<string, ObservedLease>()
  /** The lease checks in flight, by lease ID. Concurrent claims for shards with the same lease share one check. */
  readonly #pendingChecks = new Map<string, Promise<string | undefined>>()
  /**
   * The hosts whose lease was revoked after a refused connection. If such a host acquires a new lease, it is still
   * running, so a firewall must have refused the connection. A refused connection therefore never revokes the same
   * host's lease twice.
   */
  readonly #revokedHosts = new Set<string>()
  /** When this host first knew that a lease was gone, by ID. */
  readonly #endedLeases = new Map<string, number>()

  constructor(deps: LeaseMonitorDeps) {
    this.#deps = deps
  }

  /** Whether a process elsewhere holds a lease under this peer's name. That process may have already exited. */
  get hasNameConflict(): boolean {
    return [...this.#observedLeases.values()].some(({ lease }) => this.#isNameConflict(lease))
  }

  /**
   * Resolves to the name of the peer that holds a lease, or to undefined once its shards can be taken over.
   *
   * If the queue might be a copy, the lease's holder could belong to another cluster. In that case, resolves to this
   * peer's own name, so that callers keep retrying on this peer until the lease expires.
   */
  findLeaseHolder(id: string): Promise<string | undefined> {
    const { values, group } = this.#deps
    let check = this.#pendingChecks.get(id)
    if (check === undefined) {
      check = values
        .get(group, id)
        .then((value) => this.#checkLease(id, value))
        .then((holder) => holder ?? this.#waitForLastReads(id))
        .finally(() => this.#pendingChecks.delete(id))
      this.#pendingChecks.set(id, check)
    }
    return check
  }

  /**
   * Checks all other hosts' leases and revokes the stale ones. A lease's expiry is timed from when this host first sees
   * it, so this also starts that countdown before one of its shards is needed.
   */
  async sweep(ownId: string): Promise<void> {
    const known = [...this.#observedLeases.keys()]
    const leases = await this.#deps.values.all(this.#deps.group)
    for (const id of known) if (!leases.has(id)) this.#observedLeases.delete(id)
    leases.delete(ownId)
    await Promise.all([...leases].map(([id, value]) => this.#checkLease(id, value)))
  }

  handleConnectionRefused(peer: string): void {
    for (const observed of this.#observedLeases.values()) if (observed.lease.peer === peer) observed.isRefused = true
  }

  /** Waits until the holder of a lease that is gone can no longer rely on its last confirmation. */
  async #waitForLastReads(id: string): Promise<undefined> {
    const { clock, own } = this.#deps
    if (own.processId !== confirmsReads) return
    const endedAt = this.#endedLeases.get(id) ?? clock.now()
    dropOldest(this.#endedLeases.set(id, endedAt), maxEndedLeases)
    const leftMs = endedAt + takeoverDelayMs - clock.now()
    if (leftMs > 0) await sleep(clock, Math.ceil(leftMs))
  }

  async #checkLease(id: string, value: EngineValue | undefined): Promise<string | undefined> {
    const { router, values, group, own } = this.#deps
    if (value === undefined) return void this.#observedLeases.delete(id)
    const now = router.port.clock.now()
    let observed = this.#observedLeases.get(id)
    if (observed === undefined || observed.revision < value.revision) {
      const lease = decodeLease(value.bytes)
      if (observed !== undefined && this.#isNameConflict(lease)) this.#reportNameConflict()
      observed = { lease, revision: value.revision, seenAt: now, isRefused: false, dialledAt: -Infinity }
      this.#observedLeases.set(id, observed)
    }
    const { lease, revision, seenAt } = observed
    const isExpired = now - seenAt >= lease.leaseMs
    const holder = this.#canConnectToHolder(lease) ? lease.peer : own.peer
    if (!isExpired && !(await this.#mayRevokeEarly(observed, now))) return holder
    if (this.#revokedHosts.size >= maxRevokedHosts) this.#revokedHosts.clear()
    const isRevoked = (await values.replace(group, id, revision, undefined)) !== undefined
    if (!isRevoked) return holder
    if (!isExpired) this.#revokedHosts.add(lease.host)
    this.#observedLeases.delete(id)
    return undefined
  }

  /**
   * Whether it is safe for this peer to connect to a lease holder. If the queue is a copy, the holder might still be
   * using the original, and connecting would merge the two clusters. A copy of a queue directory is detectable, because
   * it has a different `place`. A copy of a database isn't, so with a database server, the holder must already be a
   * known peer.
   */
  #canConnectToHolder({ peer, place }: LeaseValue): boolean {
    const { router, own } = this.#deps
    return place === own.place && (place !== '' || router.port.state.view.peer(peer) !== undefined)
  }

  #isNameConflict({ peer, site }: LeaseValue): boolean {
    return peer === this.#deps.own.peer && site !== this.#deps.own.site
  }

  #reportNameConflict(): void {
    const { router, type, own } = this.#deps
    const conflict = `another running host of ${type} on this queue is also named ${own.peer}`
    const cause = `${conflict}, so calls for its entities time out here`
    const remedy = "give each peer an address that the others can reach, such as address: 'auto', and seeds"
    router.port.reporter.report({ code: 'ERR_ADDRESS', subject: cause, cause, remedy })
  }

  /**
   * Whether a lease can be revoked before it expires, without causing stale reads. Also starts a connection attempt,
   * if a refused connection would suggest that the holder has exited.
   */
  async #mayRevokeEarly(observed: ObservedLease, now: number): Promise<boolean> {
    const { router, liveness, own } = this.#deps
    const { peer, host, waitsForLease, site, incarnation, processId } = observed.lease
    if (waitsForLease || own.waitsForLease || host === own.host || this.#revokedHosts.has(host)) return false
    // If the lease has this peer's name and listener ID, this process is now listening on the lease holder's address,
    // so the holder must have exited.
    if (peer === own.peer) return site === own.site
    if (processId === undefined || router.registry.isAlive(peer) || !this.#canConnectToHolder(observed.lease))
      return false
    // A refused connection proves that the holder is gone only if it went to the holder's own socket. So the holder
    // must be in this network namespace, or be the same incarnation as the cluster member with that name.
    const isMember = incarnation === router.port.state.view.peer(peer)?.incarnation
    if (site !== networkNamespaceId(router.port) && (!isMember || mayReachWrongSocket(router.port, peer, site)))
      return false
    if (!observed.isRefused && now - observed.dialledAt >= minConnectIntervalMs) {
      observed.dialledAt = now
      router.dial(peer)
    }
    return observed.isRefused && (processId === confirmsReads || (await liveness?.isGone(processId)) === true)
  }
}
