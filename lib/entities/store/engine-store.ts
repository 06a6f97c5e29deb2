import { sleep } from '../../common/async/wait.js'
import { hash32 } from '../../common/pure/hash.js'
import type { Clock } from '../../common/time/clock.js'
import { shortMessageOf } from '../../peer/health/problems.js'
import { siteOf } from '../../peer/site.js'
import type { EngineValues } from '../../queue/engine.js'
import type { MessageRouter } from '../../work/wire/message-router.js'
import type { EntitiesSettings } from '../options.js'
import { pauseMs } from '../pause.js'
import { shardCount } from '../placement.js'
import { EngineOwnership, type EngineDeps } from './engine-ownership.js'
import { decodeOwner, decodeText, encodeOwner, encodeText, groupsOf, type LeaseValue } from './formats.js'
import { Lease } from './lease.js'
import { OtherLeases } from './other-leases.js'
import type { Store, StoreEvents } from './store.js'
import { timelyValues } from './timely-values.js'
import { Semaphore } from '../../common/async/semaphore.js'

/** Most bytes of unwritten states. The engine writes in order, so more would delay the renewal of the lease. */
const writingBytesMax = 2 << 20

/** The one semaphore that all entity types of a peer share. The peer finds it by its class. */
class StateWrites extends Semaphore {}

export interface EngineStoreDeps {
  readonly router: MessageRouter
  readonly clock: Clock
  readonly type: string
  /** Unique among all starts of all hosts. */
  readonly hostId: string
  readonly settings: EntitiesSettings
  readonly events: StoreEvents
}

/**
 * Stores shard owners and entity state in a queue's engine. A shard belongs to the lease named in its owner record, for
 * as long as that lease exists.
 */
export class EngineStore implements Store {
  readonly #router: MessageRouter
  readonly #deps: EngineDeps
  readonly #own: LeaseValue
  readonly #others: OtherLeases
  readonly #ended = new AbortController()
  #lease: Lease | undefined
  /** The queue's identity and place, as the hosts advertise them. */
  #identity = ''
  #place = ''
  #isSweeping = false
  #cancelSweep: (() => void) | undefined

  constructor({ router, clock, type, hostId, settings, events }: EngineStoreDeps, engineValues: EngineValues) {
    const { name, incarnation, problems } = router.port
    const { leaseMs, waitsForLease } = settings
    const values = timelyValues(engineValues, clock, leaseMs)
    const groups = groupsOf(type)
    const failed = (error: unknown): void => {
      if (this.#ended.signal.aborted) return
      problems.report({
        kind: 'queue',
        subject: `entities ${type}`,
        cause: `the queue is failing for the entities of ${type}`,
        detail: shortMessageOf(error),
        remedy: "check the queue's server or disk",
      })
    }
    const writes = router.port.own(StateWrites, () => new StateWrites({ weightMax: writingBytesMax }))
    this.#router = router
    this.#deps = { clock, values, writes, groups, events, failed }
    const [place, site] = [router.durable?.place ?? '', siteOf(router.port)]
    this.#own = { peer: name, host: hostId, leaseMs, waitsForLease, place, site, incarnation }
    this.#others = new OtherLeases({ router, type, values, group: groups.leases, own: this.#own })
  }

  start(): void {
    const { port } = this.#router
    const unobserve = port.observe({
      linkDown: (peer, how) => {
        if (how === 'refused') this.#others.portRefused(peer)
      },
      notices: (batch) => {
        if (batch.some(({ kind }) => kind === 'suspected' || kind === 'peer:stop')) this.#sweep()
      },
    })
    this.#ended.signal.addEventListener('abort', unobserve)
    void this.#holdLeases()
  }

  async claim(shard: number): Promise<string | undefined> {
    const { clock, values, groups, failed } = this.#deps
    const lease = this.#lease
    if (lease?.isValid() !== true) return undefined
    try {
      const found = await values.get(groups.owners, String(shard))
      const owner = found && decodeOwner(found.bytes)
      if (owner?.lease !== undefined && owner.lease !== lease.id) {
        const holder = await this.#others.holderOf(owner.lease)
        if (holder !== undefined) return holder
      }
      await this.#take(lease, shard, found?.revision ?? 0, Math.max((owner?.token ?? 0) + 1, Math.floor(clock.wall())))
    } catch (error) {
      failed(error)
    }
    return undefined
  }

  async keptShards(): Promise<number[]> {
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
    this.#ended.abort()
    lease?.end()
    await lease?.remove()
  }

  /**
   * Claims a shard, and retries until the outcome is known. If the write succeeded unnoticed, no host would serve the
   * shard for as long as this lease lasts.
   */
  async #take(lease: Lease, shard: number, expected: number, token: number): Promise<void> {
    const { clock, values, groups, events, failed } = this.#deps
    const key = String(shard)
    const bytes = encodeOwner({ token, lease: lease.id })
    let isInDoubt = false
    for (const beganAt = clock.now(); lease.isValid(); await sleep(clock, pauseMs(clock.now() - beganAt))) {
      try {
        let revision = await values.replace(groups.owners, key, expected, bytes)
        if (revision === undefined && isInDoubt) {
          const found = await values.get(groups.owners, key)
          if (found !== undefined && decodeOwner(found.bytes).lease === lease.id) revision = found.revision
        }
        if (revision === undefined || !lease.isValid()) return
        return events.acquired(shard, new EngineOwnership(this.#deps, lease, shard, token, revision))
      } catch (error) {
        isInDoubt = true
        failed(error)
      }
    }
  }

  /** Holds a lease, and acquires a new one whenever it ends. */
  async #holdLeases(): Promise<void> {
    const { clock, values, groups, events, failed } = this.#deps
    const { signal } = this.#ended
    // A host of 1.2.0 with the same peer name would revoke this lease at once. `waitsForLease` prevents that.
    const value = (): LeaseValue => ({
      ...this.#own,
      waitsForLease: this.#own.waitsForLease || this.#others.hasNamesake,
      incarnation: this.#router.port.incarnation,
    })
    let heldAt = clock.now()
    for (let count = 0; !signal.aborted; count++) {
      const lease = new Lease({ clock, values, group: groups.leases, failed }, `${this.#own.host} ${count}`, value)
      this.#lease = lease
      try {
        const [identity, place] = await Promise.all([this.#readIdentity(), this.#readPlace()])
        if (!signal.aborted) await lease.begin()
        if (lease.isValid()) {
          this.#identity = identity
          this.#place = place
          this.#sweep()
          events.ready(identity, place)
          await lease.keep()
          heldAt = clock.now()
          if (signal.aborted) return
          void events.lost().then(() => lease.remove())
        } else {
          await lease.remove()
        }
      } catch (error) {
        lease.end()
        failed(error)
      }
      await sleep(clock, pauseMs(clock.now() - heldAt), signal)
    }
  }

  /**
   * Reads or creates the queue's identity. The place is added, because a copied folder has the same stored identity but
   * separate states.
   */
  async #readIdentity(): Promise<string> {
    const { values, groups } = this.#deps
    for (;;) {
      const found = await values.get(groups.identity, 'identity')
      if (found !== undefined) return `${decodeText(found.bytes)} ${hash32(this.#own.place, 0)}`
      await values.replace(groups.identity, 'identity', 0, encodeText(this.#own.host))
    }
  }

  async #readPlace(): Promise<string> {
    const place = (await this.#deps.values.place?.()) ?? ''
    return place && String(hash32(place, 0))
  }

  /** Checks the other leases and rereads `place`, because a database can move behind the same address at runtime. */
  #sweep(): void {
    const { clock, events, failed } = this.#deps
    const lease = this.#lease
    if (this.#isSweeping || lease?.isValid() !== true) return
    const sweep = async (): Promise<void> => {
      await this.#others.sweep(lease.id)
      const place = await this.#readPlace()
      if (place !== this.#place && lease.isValid()) events.ready(this.#identity, (this.#place = place))
    }
    this.#isSweeping = true
    this.#cancelSweep?.()
    void sweep()
      .catch(failed)
      .finally(() => {
        this.#isSweeping = false
        this.#cancelSweep = clock.after(this.#own.leaseMs * (this.#others.hasNamesake ? 0.5 : 2), () => this.#sweep())
      })
  }
}
