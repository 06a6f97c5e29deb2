import { Stamps } from '../../lib/peer/stamps.js'
import { Gossip } from '../../lib/gossip/gossip.js'
import type { Random } from '../../lib/common/pure/random.js'
import { type Presence, type PresenceEntry, Tracked } from '../../lib/maps/presence.js'
import { deletion, headBytes } from '../../lib/gossip/tables/record.js'
import type { Table } from '../../lib/gossip/tables/table.js'
import type { BarePeer } from '../peers/bare-peer.js'
import type { ObservedPeer } from '../checks/checker.js'
import { Agreement } from '../checks/agreement.js'
import { Counters } from '../checks/counters.js'
import { Maps, type MapReading } from '../checks/maps.js'
import { Presences } from '../checks/presence.js'
import type { Figures } from '../report/labels.js'
import type { Cluster } from './cluster.js'

/** How long deletions hold in these runs: longer than a run lasts. */
const deletedMs = 3_600_000

/** What a running peer shares. */
interface Shared {
  readonly epoch: number
  readonly gossip: Gossip
  readonly stamps: Stamps
  readonly table: Table
  /** One counter. Each incarnation of a peer has a share, under a key of its own. */
  readonly shares: Table
  readonly tracked: Tracked
  /** Names of all valid entries. */
  readonly listed: Set<string>
  /** End the own entries. */
  readonly untracks: (() => void)[]
}

/** Gives every peer of a cluster a shared map, in which all write to a few keys, a counter and a presence list. */
export class SharedMaps {
  /** Clocks jump by days, but not those that number the incarnations: a forgotten peer must have a higher one. */
  readonly weights = { put: 30, lease: 8, remove: 12, count: 8, track: 14, untrack: 14, clock: 3, jump: 0 }
  readonly #skewMs = new Map<ObservedPeer, number>()
  readonly #cluster: Cluster
  readonly #check: Maps
  readonly #counters: Counters
  readonly #shared = new Map<ObservedPeer, Shared>()
  readonly #keys = Array.from({ length: 6 }, (_, i) => `key ${i}`)
  readonly #presences: Presences
  /** What each incarnation of a peer has added, by its key. */
  readonly #added = new Map<string, number>()
  #ids = 0
  /** Whether a peer of an earlier release has run. */
  #hadEarlier = false

  constructor(cluster: Cluster) {
    this.#cluster = cluster
    const { checker } = cluster.world
    this.#check = checker.add((context) => new Maps(context, (observer, key) => this.#read(observer, key)))
    this.#counters = checker.add((context) => new Counters(context, (observer) => this.#shares(observer)))
    this.#presences = new Presences(checker.report)
    const checks = { maps: this.#check, counters: this.#counters, 'presence lists': this.#presences }
    for (const [what, check] of Object.entries(checks)) {
      checker.add(
        (context) =>
          new Agreement(context, `${what} agree`, {
            knowledgeOf: (peer) => check.knowledgeOf(peer),
            reach: (one, other) => this.#reach(one.index, other.index),
          }),
      )
    }
    for (const peer of cluster.peers) {
      peer.layer = (notices) => {
        if (takesPart(peer)) this.#of(peer).tracked.notices(notices)
        else this.#hadEarlier = true
      }
    }
  }

  get figures(): Figures {
    return { equalStampLosses: this.#check.equalStampLosses }
  }

  /** A peer writes to the map. */
  step(kind: string, peer: BarePeer, dice: Random): void {
    const cluster = this.#cluster
    if (kind === 'clock') {
      this.#skewMs.set(peer, (dice.unit() - 0.5) * 20 * 86_400_000)
      return
    }
    if (!takesPart(peer)) return
    const shared = this.#of(peer)
    if (kind === 'count') return this.#count(peer, shared, dice.below(100))
    if (kind === 'track') {
      const name = String(++this.#ids)
      this.#presences.tracks(peer, `${peer.name} ${name}`)
      return peer.act(() => void shared.untracks.push(shared.tracked.track('list', name, new Uint8Array(0))))
    }
    if (kind === 'untrack') {
      return peer.act(() => {
        for (const untrack of shared.untracks.splice(dice.below(shared.untracks.length + 1), 1)) untrack()
      })
    }
    const key = this.#keys[dice.below(this.#keys.length)] as string
    const { table } = shared
    const id = ++this.#ids
    const bytes = dice.below(100)
    const ttlMs = kind === 'lease' ? 1 + dice.below(8_000) : undefined
    peer.act((_, nowMs) => {
      if (kind === 'remove') write(shared, table, key, deletion(), deletedMs, nowMs)
      else write(shared, table, key, recordOf(id, bytes), ttlMs, nowMs)
    })
    const deadlineMs = cluster.nowMs + (ttlMs ?? Infinity)
    const stamp = stampIn(table, key)
    this.#check.wrote(peer, { key, id, isDeletion: kind === 'remove', stamp, bytes, deadlineMs })
  }

  #count(peer: BarePeer, shared: Shared, amount: number): void {
    const key = `${peer.name} ${peer.epoch}`
    const sum = (this.#added.get(key) ?? 0) + amount
    this.#added.set(key, sum)
    peer.act((_, nowMs) => write(shared, shared.shares, key, recordOf(sum, 0), undefined, nowMs))
    this.#counters.added(peer, key, amount)
  }

  /** What a peer knows of the counter: the share of each incarnation. */
  #shares(observer: ObservedPeer): ReadonlyMap<string, number> | undefined {
    const shared = this.#shared.get(observer)
    if (shared === undefined || shared.epoch !== observer.epoch) return new Map()
    const { gossip, shares } = shared
    if (gossip.view.incarnation === 0) return undefined
    const { nowMs } = this.#cluster
    return new Map(
      [...shares.keys(nowMs)].map((key) => {
        return [key, idOf(shares.get(key, nowMs)?.record as Uint8Array)]
      }),
    )
  }

  /** Whether two running peers take part, and messages pass between them in both directions. */
  #reach(one: number, other: number): boolean {
    const { network } = this.#cluster.world
    const [a, b] = [this.#cluster.peers[one], this.#cluster.peers[other]].map((peer) =>
      peer !== undefined && takesPart(peer) ? peer.machine : undefined,
    )
    if (a === undefined || b === undefined || a.isPaused || b.isPaused) return false
    return (['datagram', 'stream'] as const).every((via) => network.passes(a, b, via) && network.passes(b, a, via))
  }

  /** Where counters and presence lists are wrong. */
  #otherDifferences(up: readonly BarePeer[]): string[] {
    const counted = new Set(
      up.map((peer) => {
        return [...(this.#shares(peer) ?? [])]
          .map(([key, sum]) => `${key}: ${sum}`)
          .toSorted()
          .join(', ')
      }),
    )
    const listed = new Set(up.map((peer) => [...this.#of(peer).listed].toSorted().join(', ')))
    const tracked = up.reduce((sum, peer) => sum + this.#of(peer).untracks.length, 0)
    const own = up.map((peer) => `${peer.name} ${peer.epoch}`).filter((key) => this.#added.has(key))
    const [shares = ''] = counted
    return [
      ...(counted.size > 1 ? [`counters differ: ${[...counted].join(' | ')}`] : []),
      ...own.filter((key) => !shares.includes(`${key}: ${this.#added.get(key)}`)).map((key) => `${key} has lost some`),
      ...(listed.size > 1 ? [`presence lists differ: ${[...listed].join(' | ')}`] : []),
      ...up.filter((peer) => this.#of(peer).listed.size !== tracked).map(({ name }) => `${name} lists not ${tracked}`),
    ]
  }

  /** Where running peers read different values, or where a log still holds a record. */
  differences(): string[] {
    const up = this.#cluster.peers.filter((peer) => peer.isUp && takesPart(peer))
    const first = up[0]
    if (first === undefined) return []
    return this.#otherDifferences(up).concat(
      this.#keys.flatMap((key) => {
        const expected = this.#read(first, key)?.id
        const differing = up.find((peer) => this.#read(peer, key)?.id !== expected)
        if (differing !== undefined) return [`${key} differs at ${first.name} and ${differing.name}`]
        const stored = this.#of(first).table.prefix + key
        const copies = up.filter(({ gossip, name }) => gossip.view.get(name, stored, this.#cluster.nowMs) !== undefined)
        // Logs keep their records for earlier releases.
        const isRight = copies.length === 0 || this.#hadEarlier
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
    return { id: record && idOf(record), stamp: stampIn(table, key) }
  }

  #of(peer: BarePeer): Shared {
    const known = this.#shared.get(peer)
    if (known !== undefined && known.epoch === peer.epoch) return known
    const { time } = this.#cluster.world
    const { gossip } = peer
    const stamps = new Stamps(() => time.wallMs + (this.#skewMs.get(peer) ?? 0))
    const listed = new Set<string>()
    const report =
      (change: 'join' | 'leave') =>
      (name: string, entry: PresenceEntry): void => {
        this.#presences.reported(peer, change, `${entry.peer} ${name}`)
        if (change === 'join') listed.add(`${entry.peer} ${name}`)
        else listed.delete(`${entry.peer} ${name}`)
      }
    const list = { joined: report('join'), left: report('leave') }
    const shared: Shared = {
      epoch: peer.epoch,
      gossip,
      stamps,
      listed,
      untracks: [],
      table: gossip.tables.open('M', 'map'),
      shares: gossip.tables.open('C', 'counter'),
      tracked: new Tracked({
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
  { gossip, stamps }: Shared,
  table: Table,
  key: string,
  record: Uint8Array,
  ttlMs: number | undefined,
  nowMs: number,
): void {
  stamps.write(record, stampIn(table, key))
  gossip.share(table, key, record, ttlMs, nowMs)
}

function stampIn(table: Table, key: string): number {
  const row = table.find(key)
  return row < 0 ? 0 : table.stampAt(row)
}

/** Whether a peer runs this release. Earlier ones only store and relay what the others share. */
function takesPart({ gossip }: BarePeer): boolean {
  return gossip instanceof Gossip
}

function idOf(record: Uint8Array): number {
  return new DataView(record.buffer, record.byteOffset + headBytes).getFloat64(0)
}

function recordOf(id: number, padding: number): Uint8Array {
  const record = new Uint8Array(headBytes + 8 + padding)
  new DataView(record.buffer).setFloat64(headBytes, id)
  return record
}
