import { Distribution } from '../../common/pure/distribution.js'
import type { Notice } from '../../gossip/effects.js'
import type { GossipView } from '../../gossip/views.js'
import type { GossipCensus } from '../../gossip/stats.js'
import type { Clock } from '../../common/time/clock.js'
import { userKey } from '../names.js'
import type { Traffic, Transport } from '../../net/transport.js'
import type { Rejections } from './rejections.js'
import { writeTimeMs } from '../hybrid-logical-clock.js'

/** The sources that the counters are read from. */
export interface CountersDeps {
  readonly view: GossipView
  readonly clock: Clock
  readonly transport: Transport
  readonly rejections: Rejections
}

/**
 * Histogram buckets for replication latency, in seconds. They range from a direct broadcast to recovery by
 * anti-entropy.
 */
const latencyBuckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60]

/**
 * Collects a peer's metrics since its creation. Only counters are updated as things happen, and gauges are computed
 * when they are read.
 */
export class Counters {
  /** The number of local writes, by method. */
  readonly localWrites = { set: 0, delete: 0, say: 0 }
  /** The number of updates received from other peers, by kind. `expired` includes local keys. */
  readonly remoteWrites = { set: 0, delete: 0, expired: 0, say: 0, missed: 0 }
  /** The number of membership changes, by kind. */
  readonly peers = { new: 0, start: 0, left: 0, failed: 0, forgotten: 0, suspect: 0, trust: 0 }
  /** Frames that the peer's layers have sent and received, and their total size. */
  readonly frames = { sent: { messages: 0, bytes: 0 }, received: { messages: 0, bytes: 0 } }
  /** The number of frames that a layer skipped because their message type is from a newer release. */
  unknownFrames = 0
  /**
   * Replication latency in seconds, from when a value is set until it arrives here, measured with both peers' wall
   * clocks. Values set before their peer was discovered are excluded, because their age isn't latency.
   */
  readonly replicationLatency = new Distribution(latencyBuckets)
  readonly view: GossipView
  /** When counting started, in Unix milliseconds. */
  readonly createdAt: number
  readonly #deps: CountersDeps
  /** When each peer was discovered, in Unix milliseconds. Bounded by the number of known peers. */
  readonly #discoveredAt = new Map<string, number>()

  constructor(deps: CountersDeps) {
    this.view = deps.view
    this.createdAt = deps.clock.wall()
    this.#deps = deps
  }

  notices(batch: readonly Notice[]): void {
    // Cache the writer's discovery time, because many consecutive updates come from the same peer.
    let owner: string | undefined
    let discoveredAt = Infinity
    for (const notice of batch) {
      if (notice.kind !== 'set') {
        this.#count(notice)
        owner = undefined
      } else if (userKey(notice.key) !== undefined) {
        if (notice.peer !== owner) discoveredAt = this.#discoveredAt.get((owner = notice.peer)) ?? Infinity
        this.#countRemoteSet(notice.value, discoveredAt)
      }
    }
  }

  /** Counts peers, keys and events. The cost grows with the number of peers. */
  census(): GossipCensus {
    return this.view.census(this.#deps.clock.now())
  }

  /** Network traffic of this incarnation. */
  get traffic(): Readonly<Traffic> {
    return this.#deps.transport.traffic
  }

  /** The number of open and opening connections, or undefined if the transport doesn't use connections. */
  get connections(): number | undefined {
    return this.#deps.transport.connections
  }

  /** Total bytes queued on the connections to all live peers. */
  get queuedBytes(): number {
    const { view, transport } = this.#deps
    return view.peers('live').reduce((sum, peer) => sum + transport.backlog(peer), 0)
  }

  /** The number of messages, sections and entries that were skipped because their kind is from a newer release. */
  get unknownKindCount(): number {
    return this.view.stats.unknown + this.unknownFrames
  }

  /** The number of rejected messages and connections, by kind. */
  get rejections(): Rejections['byKind'] {
    return this.#deps.rejections.byKind
  }

  #count(notice: Notice): void {
    if ('key' in notice && userKey(notice.key) === undefined) return
    switch (notice.kind) {
      case 'delete':
      case 'expired':
        this.remoteWrites[notice.kind]++
        return
      case 'event':
        this.remoteWrites.say++
        return
      case 'missed':
        this.remoteWrites.missed += notice.count
        return
      case 'peer:new':
        this.peers.new++
        this.#discoveredAt.set(notice.peer, this.#deps.clock.wall())
        return
      case 'peer:start':
        this.peers.start++
        return
      case 'peer:stop':
        this.peers[notice.reason]++
        return
      case 'peer:forgotten':
        this.peers.forgotten++
        this.#discoveredAt.delete(notice.peer)
        return
      case 'suspected':
        this.peers.suspect++
        return
      case 'trusted':
        this.peers.trust++
        return
      default:
    }
  }

  #countRemoteSet(value: Uint8Array, discoveredAt: number): void {
    this.remoteWrites.set++
    const at = writeTimeMs(value) ?? -Infinity
    if (at < discoveredAt) return
    this.replicationLatency.add(Math.max(0, this.#deps.clock.wall() - at) / 1_000)
  }
}
