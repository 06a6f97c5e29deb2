import { HybridLogicalClock } from '../../lib/peer/hybrid-logical-clock.js'
import { Gossip } from '../../lib/gossip/gossip.js'
import type { Random } from '../../lib/common/pure/random.js'
import { type Presence, type PresenceEntry, PresenceTracker } from '../../lib/maps/presence.js'
import { createDeletion, recordHeaderBytes } from '../../lib/gossip/tables/record.js'
import type { Table } from '../../lib/gossip/tables/table.js'
import type { BarePeer } from '../peers/bare-peer.js'
import type { ObservedPeer } from '../checks/checker.js'
import { AgreementCheck } from '../checks/agreement.js'
import { CountersCheck } from '../checks/counters.js'
import { SharedMapsCheck, type MapReading } from '../checks/maps.js'
import { PresenceCheck } from '../checks/presence.js'
import type { ScenarioMetrics } from '../report/labels.js'
import type { Cluster } from './cluster.js'

/** How long deletions hold in these runs: longer than a run lasts. */
const tombstoneTtlMs = 3_600_000

/** What a running peer shares. */
interface SharedState {
  readonly epoch: number
  readonly gossip: Gossip
  readonly stamps: HybridLogicalClock
  readonly table: Table
  /** One counter. Each incarnation of a peer has a share, under a key of its own. */
  readonly shares: Table
  readonly tracked: PresenceTracker
  /** Names of all valid entries. */
  readonly listed: Set<string>
  /** End the own entries. */
  readonly untracks: (() => void)[]
}

/** Gives every peer of a cluster a shared map, in which all write to a few keys, a counter and a presence list. */
export class SharedMapsLayer {
  /** Clocks jump by days, but not those that number the incarnations: a forgotten peer must have a higher one. */
  readonly weights = { put: 30, lease: 8, remove: 12, count: 8, track: 14, untrack: 14, clock: 3, jump: 0 }
  readonly #skewMs = new Map<ObservedPeer, number>()
  readonly #cluster: Cluster
  readonly #check: SharedMapsCheck
  readonly #counters: CountersCheck
  readonly #shared = new Map<ObservedPeer, SharedState>()
  readonly #keys = Array.from({ length: 6 }, (_, i) => `key ${i}`)
  readonly #presences: PresenceCheck
  /** What each incarnation of a peer has added, by its key. */
  readonly #added = new Map<string, number>()
  #ids = 0
  /** Whether a peer of an earlier release has run. */
  #hadOldRelease = false

  constructor(cluster: Cluster) {
    this.#cluster = cluster
    const { checker } = cluster.world
    this.#check = checker.add((context) => new SharedMapsCheck(context, (observer, key) => this.#read(observer, key)))
    this.#counters = checker.add((context) => new CountersCheck(context, (observer) => this.#readShares(observer)))
    this.#presences = new PresenceCheck(checker.report)
    const checks = { maps: this.#check, counters: this.#counters, 'presence lists': this.#presences }
    for (const [what, check] of Object.entries(checks)) {
      checker.add(
        (context) =>
          new AgreementCheck(context, `${what} agree`, {
            snapshot: (peer) => check.snapshot(peer),
            canCommunicate: (one, other) => this.#canCommunicate(one.index, other.index),
          }),
      )
    }
    for (const peer of cluster.peers) {
      peer.layer = (notices) => {
        if (runsCurrentRelease(peer)) this.#getState(peer).tracked.notices(notices)
        else this.#hadOldRelease = true
      }
    }
  }

  get figures(): ScenarioMetrics {
    return { equalStampLosses: this.#check.equalStampLosses }
  }

  /** A peer writes to the map. */
  step(kind: string, peer: BarePeer, random: Random): void {
    const cluster = this.#cluster
    if (kind === 'clock') {
      this.#skewMs.set(peer, (random.unit() - 0.5) * 20 * 86_400_000)
      return
    }
    if (!runsCurrentRelease(peer)) return
    const shared = this.#getState(peer)
    if (kind === 'count') return this.#increment(peer, shared, random.below(100))
    if (kind === 'track') {
      const name = String(++this.#ids)
      this.#presences.recordTrack(peer, `${peer.name} ${name}`)
      return peer.withGossip(() => void shared.untracks.push(shared.tracked.track('list', name, new Uint8Array(0))))
    }
    if (kind === 'untrack') {
      return peer.withGossip(() => {
        for (const untrack of shared.untracks.splice(random.below(shared.untracks.length + 1), 1)) untrack()
      })
    }
    const key = this.#keys[random.below(this.#keys.length)] as string
    const { table } = shared
    const id = ++this.#ids
    const bytes = random.below(100)
    const ttlMs = kind === 'lease' ? 1 + random.below(8_000) : undefined
    peer.withGossip((_, nowMs) => {
      if (kind === 'remove') write(shared, table, key, createDeletion(), tombstoneTtlMs, nowMs)
      else write(shared, table, key, encodeRecord(id, bytes), ttlMs, nowMs)
    })
    const deadlineMs = cluster.nowMs + (ttlMs ?? Infinity)
    const stamp = getTimestamp(table, key)
    this.#check.recordWrite(peer, { key, id, isDeletion: kind === 'remove', stamp, bytes, deadlineMs })
  }

  #increment(peer: BarePeer, shared: SharedState, amount: number): void {
    const key = `${peer.name} ${peer.epoch}`
    const sum = (this.#added.get(key) ?? 0) + amount
    this.#added.set(key, sum)
    peer.withGossip((_, nowMs) => write(shared, shared.shares, key, encodeRecord(sum, 0), undefined, nowMs))
    this.#counters.added(peer, key, amount)
  }

  /** What a peer knows of the counter: the share of each incarnation. */
  #readShares(observer: ObservedPeer): ReadonlyMap<string, number> | undefined {
    const shared = this.#shared.get(observer)
    if (shared === undefined || shared.epoch !== observer.epoch) return new Map()
    const { gossip, shares } = shared
    if (gossip.view.incarnation === 0) return undefined
    const { nowMs } = this.#cluster
    return new Map(
      [...shares.keys(nowMs)].map((key) => {
        return [key, readId(shares.get(key, nowMs)?.record as Uint8Array)]
      }),
    )
  }

  /** Whether two running peers take part, and messages pass between them in both directions. */
  #canCommunicate(one: number, other: number): boolean {
    const { network } = this.#cluster.world
    const [a, b] = [this.#cluster.peers[one], this.#cluster.peers[other]].map((peer) =>
      peer !== undefined && runsCurrentRelease(peer) ? peer.machine : undefined,
    )
    if (a === undefined || b === undefined || a.isPaused || b.isPaused) return false
    return (['datagram', 'stream'] as const).every((via) => network.passes(a, b, via) && network.passes(b, a, via))
  }

  /** Where counters and presence lists are wrong. */
  #counterAndPresenceDifferences(up: readonly BarePeer[]): string[] {
    const counted = new Set(
      up.map((peer) => {
        return [...(this.#readShares(peer) ?? [])]
          .map(([key, sum]) => `${key}: ${sum}`)
          .toSorted()
          .join(', ')
      }),
    )
    const listed = new Set(up.map((peer) => [...this.#getState(peer).listed].toSorted().join(', ')))
    const tracked = up.reduce((sum, peer) => sum + this.#getState(peer).untracks.length, 0)
    const own = up.map((peer) => `${peer.name} ${peer.epoch}`).filter((key) => this.#added.has(key))
    const [shares = ''] = counted
    return [
      ...(counted.size > 1 ? [`counters differ: ${[...counted].join(' | ')}`] : []),
      ...own.filter((key) => !shares.includes(`${key}: ${this.#added.get(key)}`)).map((key) => `${key} has lost some`),
      ...(listed.size > 1 ? [`presence lists differ: ${[...listed].join(' | ')}`] : []),
      ...up
        .filter((peer) => this.#getState(peer).listed.size !== tracked)
        .map(({ name }) => `${name} lists not ${tracked}`),
    ]
  }

  /** Where running peers read different values, or where a log still holds a record. */
  differences(): string[] {
    const up = this.#cluster.peers.filter((peer) => peer.isUp && runsCurrentRelease(peer))
    const first = up[0]
    if (first === undefined) return []
    return this.#counterAndPresenceDifferences(up).concat(
      this.#keys.flatMap((key) => {
        const expected = this.#read(first, key)?.id
        const differing = up.find((peer) => this.#read(peer, key)?.id !== expected)
        if (differing !== undefined) return [`${key} differs at ${first.name} and ${differing.name}`]
        const stored = this.#getState(first).table.prefix + key
        const copies = up.filter(({ gossip, name }) => gossip.view.get(name, stored, this.#cluster.nowMs) !== undefined)
        // Logs keep their records for earlier releases.
        const isRight = copies.length === 0 || this.#hadOldRelease
        return isRight ? [] : [`${key} is in the logs of ${copies.map(({ name }) => name).join(', ')}`]
      }),
    )
  }

  #read(observer: ObservedPeer, key: string): MapReading | undefined {
    const shared = this.#shared.get(observer)
    if (shared === undefined || shared.epoch !== observer.epoch) return { id: undefined, stamp: 0 }
    const { gossip, table } = shared
    if (gossip.view.incarnation === 0) return undefined
    const record = table.get(key, this.#cluster.nowMs)?.record
    return { id: record && readId(record), stamp: getTimestamp(table, key) }
  }

  #getState(peer: BarePeer): SharedState {
    const known = this.#shared.get(peer)
    if (known !== undefined && known.epoch === peer.epoch) return known
    const { time } = this.#cluster.world
    const { gossip } = peer
    const stamps = new HybridLogicalClock(() => time.wallMs + (this.#skewMs.get(peer) ?? 0))
    const listed = new Set<string>()
    const report =
      (change: 'join' | 'leave') =>
      (name: string, entry: PresenceEntry): void => {
        this.#presences.recordChange(peer, change, `${entry.peer} ${name}`)
        if (change === 'join') listed.add(`${entry.peer} ${name}`)
        else listed.delete(`${entry.peer} ${name}`)
      }
    const list = { joined: report('join'), left: report('leave') }
    const shared: SharedState = {
      epoch: peer.epoch,
      gossip,
      stamps,
      listed,
      untracks: [],
      table: gossip.tables.open('M', 'map'),
      shares: gossip.tables.open('C', 'counter'),
      tracked: new PresenceTracker({
        gossip,
        now: () => this.#cluster.nowMs,
        name: () => gossip.view.name,
        wrote: () => {},
        after: (ms, run) => {
          let isCancelled = false
          time.after(ms * 1_000, {
            run: () => {
              if (!isCancelled && peer.isUp && peer.epoch === shared.epoch) run()
            },
          })
          return () => void (isCancelled = true)
        },
        list: () => list as unknown as Presence,
        decode: () => undefined,
      }),
    }
    this.#shared.set(peer, shared)
    return shared
  }
}

function write(
  { gossip, stamps }: SharedState,
  table: Table,
  key: string,
  record: Uint8Array,
  ttlMs: number | undefined,
  nowMs: number,
): void {
  stamps.write(record, getTimestamp(table, key))
  gossip.share(table, key, record, ttlMs, nowMs)
}

function getTimestamp(table: Table, key: string): number {
  const row = table.find(key)
  return row < 0 ? 0 : table.timestampAt(row)
}

/** Whether a peer runs this release. Earlier ones only store and relay what the others share. */
function runsCurrentRelease({ gossip }: BarePeer): boolean {
  return gossip instanceof Gossip
}

function readId(record: Uint8Array): number {
  return new DataView(record.buffer, record.byteOffset + recordHeaderBytes).getFloat64(0)
}

function encodeRecord(id: number, padding: number): Uint8Array {
  const record = new Uint8Array(recordHeaderBytes + 8 + padding)
  new DataView(record.buffer).setFloat64(recordHeaderBytes, id)
  return record
}
