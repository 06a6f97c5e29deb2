import { sleep } from '../../common/async/wait.js'
import { hash32 } from '../../common/pure/hash.js'
import type { Clock } from '../../common/time/clock.js'
import { shortErrorMessage } from '../../peer/health/problems.js'
import type { Caller } from '../../work/client/caller.js'
import { listenerId } from '../../work/listener-id.js'
import type { EngineValues } from '../../queue/engine.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import type { EntitiesSettings } from '../options.js'
import { getRetryDelayMs } from '../retry-delay.js'
import { type Placement, shardCount } from '../placement.js'
import { EngineOwnership, type EngineOwnershipDeps } from './engine-ownership.js'
import {
  confirmsReads,
  decodeOwner,
  decodeString,
  encodeOwner,
  encodeString,
  getGroupNames,
  type LeaseValue,
} from './formats.js'
import { HostLease } from './lease.js'
import { LeaseMonitor } from './other-leases.js'
import { StateImporter } from './state-importer.js'
import type { EntityStore, StoreEvents } from './store.js'
import { withTimeout } from './with-timeout.js'
import { Semaphore } from '../../common/async/semaphore.js'

/**
 * Maximum total size of the state writes in flight, in bytes. The engine writes in order, so more would delay lease
 * renewals.
 */
const maxPendingWriteBytes = 2 << 20

/**
 * Limits the size of the state writes in flight, across all of a peer's entity types. It has its own class because
 * `port.getOrCreate` uses the class as its key.
 */
class StateWriteSemaphore extends Semaphore {}

export interface EngineStoreDeps {
  readonly router: MessageRouter
  readonly clock: Clock
  readonly caller: Caller
  readonly placement: Placement
  readonly type: string
  /** An ID that is unique across all hosts and all their restarts. */
  readonly hostId: string
  readonly settings: EntitiesSettings
  readonly events: StoreEvents
}

/**
 * Stores shard owners and entity state in a queue's engine. A shard belongs to the lease named in its owner record, for
 * as long as that lease exists.
 */
export class EngineEntityStore implements EntityStore {
  readonly importer: StateImporter
  readonly #router: MessageRouter
  readonly #deps: EngineOwnershipDeps
  readonly #ownLease: LeaseValue
  readonly #otherLeases: LeaseMonitor
  readonly #endController = new AbortController()
  #lease: HostLease | undefined
  /** The queue's identity (`#identity`) and database ID (`#databaseId`), as hosts advertise them. */
  #identity = ''
  #databaseId = ''
  #isSweeping = false
  #cancelSweep: (() => void) | undefined

  constructor(deps: EngineStoreDeps, engineValues: EngineValues) {
    const { router, clock, caller, placement, type, hostId, settings, events } = deps
    const { name, incarnation, problems } = router.port
    const { leaseMs, waitsForLease } = settings
    const values = withTimeout(engineValues, clock, leaseMs)
    const groups = getGroupNames(type)
    const onError = (error: unknown): void => {
      if (this.#endController.signal.aborted) return
      problems.report({
        kind: 'queue',
        subject: `entities ${type}`,
        cause: `the queue is failing for the entities of ${type}`,
        detail: shortErrorMessage(error),
        remedy: "check the queue's server or disk",
      })
    }
    const writes = router.port.getOrCreate(
      StateWriteSemaphore,
      () => new StateWriteSemaphore({ maxWeight: maxPendingWriteBytes }),
    )
    this.#router = router
    this.#deps = { clock, values, writes, groups, events, onError }
    this.importer = new StateImporter({ ...this.#deps, port: router.port, caller, placement, type })
    const [place, site] = [router.durable?.place ?? '', listenerId(router.port)]
    const { liveness } = engineValues
    const processId = liveness?.process ?? confirmsReads
    const own = { peer: name, host: hostId, leaseMs, waitsForLease, place, site, incarnation, processId }
    this.#ownLease = own
    this.#otherLeases = new LeaseMonitor({ router, type, clock, values, liveness, group: groups.leases, own })
  }

  start(): void {
    const { port } = this.#router
    const unobserve = port.observe({
      linkDown: (peer, how) => {
        if (how === 'refused') this.#otherLeases.handleConnectionRefused(peer)
      },
      notices: (batch) => {
        if (batch.some(({ kind }) => kind === 'suspected' || kind === 'peer:stop')) this.#sweepLeases()
      },
    })
    this.#endController.signal.addEventListener('abort', unobserve)
    void this.#holdLeases()
  }

  async claim(shard: number): Promise<string | undefined> {
    const { clock, values, groups, onError } = this.#deps
    const lease = this.#lease
    if (lease?.isValid() !== true) return undefined
    try {
      const found = await values.get(groups.owners, String(shard))
      const owner = found && decodeOwner(found.bytes)
      if (owner?.lease !== undefined && owner.lease !== lease.id) {
        const holder = await this.#otherLeases.findLeaseHolder(owner.lease)
        if (holder !== undefined) return holder
      }
      // A shard that is new to the queue may be in the memory of a host that this peer has yet to discover.
      if (found === undefined && this.importer.isDiscovering) return undefined
      if (!(await this.importer.isShardFree(shard))) return undefined
      await this.#acquireShard(
        lease,
        shard,
        found?.revision ?? 0,
        Math.max((owner?.token ?? 0) + 1, Math.floor(clock.wall())),
      )
    } catch (error) {
      onError(error)
    }
    return undefined
  }

  async listKeepOpenShards(): Promise<number[]> {
    const { values, groups } = this.#deps
    return (await values.keys(groups.keptShards, '', shardCount)).map(Number)
  }

  keys(after: string, limit: number): Promise<string[]> {
    const { values, groups } = this.#deps
    return values.keys(groups.states, after, limit)
  }

  async end(): Promise<void> {
    const lease = this.#lease
    this.#lease = undefined
    this.#endController.abort()
    lease?.end()
    await lease?.remove()
  }

  /**
   * Claims a shard, and retries until it is known whether the claim was stored. If a claim were stored without this
   * host noticing, no host would serve the shard until this host's lease ended.
   */
  async #acquireShard(lease: HostLease, shard: number, expected: number, token: number): Promise<void> {
    const { clock, values, groups, events, onError } = this.#deps
    const key = String(shard)
    const bytes = encodeOwner({ token, lease: lease.id })
    let isOutcomeUnknown = false
    for (const startedAt = clock.now(); lease.isValid(); await sleep(clock, getRetryDelayMs(clock.now() - startedAt))) {
      try {
        let revision = await values.replace(groups.owners, key, expected, bytes)
        if (revision === undefined && isOutcomeUnknown) {
          const found = await values.get(groups.owners, key)
          if (found !== undefined && decodeOwner(found.bytes).lease === lease.id) revision = found.revision
        }
        if (revision === undefined || !lease.isValid()) return
        return events.onShardAcquired(shard, new EngineOwnership(this.#deps, lease, shard, token, revision))
      } catch (error) {
        isOutcomeUnknown = true
        onError(error)
      }
    }
  }

  /** Holds a lease, and acquires a new one whenever it ends. */
  async #holdLeases(): Promise<void> {
    const { clock, values, groups, events, onError } = this.#deps
    const { signal } = this.#endController
    // If another process uses the same peer name, set `waitsForLease`. Other hosts then wait for this lease to expire,
    // instead of revoking it when the other process's port closes.
    const value = (): LeaseValue => ({
      ...this.#ownLease,
      waitsForLease: this.#ownLease.waitsForLease || this.#otherLeases.hasNameConflict,
      incarnation: this.#router.port.incarnation,
    })
    const needsConfirmation = this.#ownLease.processId === confirmsReads && !this.#ownLease.waitsForLease
    let heldAt = clock.now()
    for (let count = 0; !signal.aborted; count++) {
      const lease = new HostLease(
        { clock, values, group: groups.leases, needsConfirmation, onError },
        `${this.#ownLease.host} ${count}`,
        value,
      )
      this.#lease = lease
      try {
        const [identity, place] = await Promise.all([this.#readIdentity(), this.#readDatabaseId()])
        if (!signal.aborted) await lease.acquire()
        if (lease.isValid()) {
          this.#identity = identity
          this.#databaseId = place
          this.#sweepLeases()
          events.onReady(identity, place)
          await lease.keepRenewing()
          heldAt = clock.now()
          if (signal.aborted) return
          void events.onAllShardsLost().then(() => lease.remove())
        } else {
          await lease.remove()
        }
      } catch (error) {
        lease.end()
        onError(error)
      }
      await sleep(clock, getRetryDelayMs(clock.now() - heldAt), signal)
    }
  }

  /**
   * Reads or creates the queue's identity. For a directory queue, the result also includes a hash that identifies the
   * directory, because a copied directory has the same stored identity but separate state.
   */
  async #readIdentity(): Promise<string> {
    const { values, groups } = this.#deps
    for (;;) {
      const found = await values.get(groups.identity, 'identity')
      if (found !== undefined) return `${decodeString(found.bytes)} ${hash32(this.#ownLease.place, 0)}`
      await values.replace(groups.identity, 'identity', 0, encodeString(this.#ownLease.host))
    }
  }

  async #readDatabaseId(): Promise<string> {
    const place = (await this.#deps.values.place?.()) ?? ''
    return place && String(hash32(place, 0))
  }

  /**
   * Revokes the leases of hosts that are gone. Also rereads the database ID, because a database can move to another
   * server behind the same address while this host is running.
   */
  #sweepLeases(): void {
    const { clock, events, onError } = this.#deps
    const lease = this.#lease
    if (this.#isSweeping || lease?.isValid() !== true) return
    const sweep = async (): Promise<void> => {
      await this.#otherLeases.sweep(lease.id)
      const place = await this.#readDatabaseId()
      if (place !== this.#databaseId && lease.isValid()) events.onReady(this.#identity, (this.#databaseId = place))
    }
    this.#isSweeping = true
    this.#cancelSweep?.()
    void sweep()
      .catch(onError)
      .finally(() => {
        this.#isSweeping = false
        this.#cancelSweep = clock.after(this.#ownLease.leaseMs * (this.#otherLeases.hasNameConflict ? 0.5 : 2), () =>
          this.#sweepLeases(),
        )
      })
  }
}
