import { defaultConfig, type GossipConfig } from '../../lib/gossip/config.js'
import type { Notice } from '../../lib/gossip/effects.js'
import type { Random } from '../../lib/common/pure/random.js'
import { BarePeer } from '../peers/bare-peer.js'
import { findDifferences } from '../checks/convergence.js'
import { standardChecks } from '../checks/standard.js'
import type { Conditions } from '../world/conditions.js'
import { peerNameForIndex } from '../world/machine.js'
import { mixedReleases, type ReleaseSelector, type Release } from '../release.js'
import { formatWithUnit } from '../report/labels.js'
import { encodeBootstrapMessage } from '../peers/bootstrap.js'
import { createTrafficCounters, trafficSince, totalTraffic, type Count, type TrafficClass } from '../world/traffic.js'
import { World, type SimulatedPeer } from '../world/world.js'
import type { Action, CueListener } from './cues.js'
import { rounded } from './statistics.js'
import type { Outcome, ProgressLogger } from './scenario.js'

/** Number of seed peers, through which all other peers join. */
const maxSeeds = 3

/**
 * In larger clusters, the simulator gives every peer the full member list at startup, because joining one by one would
 * take up most of the run.
 */
const maxPeersWithoutBootstrap = 500

/** The approximate maximum number of pairs of peers that the invariant checks inspect. */
const maxWatchedPairs = 40_000

/** The initial sampling interval for the chart. It doubles whenever there are more than `maxSamples` points. */
const initialSampleIntervalMs = 100
const maxSamples = 1_000

/** Time limit for all peers to find each other. */
const joinTimeoutMs = 120_000

/** The title of the default chart, which is used unless a scenario records its own curve. */
export const membershipChartTitle = 'Peers that consider each other alive, by time since startup'

/** Options for a {@link Cluster}. */
export interface ClusterOptions {
  readonly peers: number
  readonly seed: number
  readonly conditions?: Partial<Conditions>
  readonly config?: Partial<GossipConfig>
  /** Whether the checks inspect every peer's view, regardless of cluster size. */
  readonly watchesAll?: boolean
  /** Another release, which about half of the peers run; see {@link mixedReleases}. */
  readonly beside?: Release | undefined
  readonly onCue?: CueListener | undefined
}

/**
 * A cluster of {@link BarePeer}s, which run only the gossip protocol. It includes the standard invariant checks and
 * some inexpensive statistics.
 */
export class Cluster {
  readonly world: World
  readonly peers: BarePeer[] = []
  /** The random generator for the scenario's own choices. */
  readonly random: Random
  /** Called for the protocol events (internal notices) of every peer, except those about the layers' internal keys. */
  onNotice: (observer: SimulatedPeer, notice: Notice) => void = () => {}
  readonly #config: GossipConfig
  readonly #overrides: Partial<GossipConfig>
  readonly #selectRelease: ReleaseSelector
  readonly #onCue: CueListener | undefined
  /** Number of other peers that each peer considers alive, by index. */
  readonly #liveCounts: number[] = []
  /**
   * The chart's `[ms, fraction]` points. Each gives the fraction of ordered pairs of running peers in which the first
   * peer considers the second alive.
   */
  #curve: (readonly [number, number])[] = [[0, 0]]
  #sampleIntervalMs = initialSampleIntervalMs
  #previousTraffic = createTrafficCounters()
  /** Whether peers start without seeds, because the simulator is about to send them the full member list. */
  #awaitsBootstrap: boolean

  constructor(options: ClusterOptions) {
    this.world = new World({
      seed: options.seed,
      checks: standardChecks,
      watchEvery: options.watchesAll === true ? 1 : Math.ceil(options.peers ** 2 / maxWatchedPairs),
      ...(options.conditions === undefined ? {} : { conditions: options.conditions }),
    })
    this.random = this.world.random.fork('scenario')
    this.#overrides = options.config ?? {}
    this.#config = { ...defaultConfig, ...this.#overrides }
    this.#selectRelease = mixedReleases(options.seed, options.beside)
    this.#onCue = options.onCue
    this.#awaitsBootstrap = options.peers > maxPeersWithoutBootstrap
    this.world.onNotices = (observer, notices) => {
      for (const notice of notices) {
        if (notice.kind === 'peer:start') this.#liveCounts[observer.index] = (this.#liveCounts[observer.index] ?? 0) + 1
        else if (notice.kind === 'peer:stop')
          this.#liveCounts[observer.index] = (this.#liveCounts[observer.index] ?? 0) - 1
        this.onNotice(observer, notice)
      }
    }
    for (let i = 0; i < options.peers; i++) this.addPeer()
    this.#scheduleSample()
  }

  /** Virtual milliseconds since the start. */
  get nowMs(): number {
    return this.world.time.nowMs
  }

  /** Announces the scenario's next action to the animation recorder, if there is one. */
  announceAction(action: Action): void {
    this.#onCue?.({ ...action, world: this.world, peers: this.peers })
  }

  /** Adds a peer without starting it. */
  addPeer(): BarePeer {
    const index = this.peers.length
    const seeds = [0, 1, 2]
      .slice(0, maxSeeds)
      .filter((seed) => seed !== index)
      .map(peerNameForIndex)
    const peer = new BarePeer(this.world, seeds, this.#config)
    this.peers.push(peer)
    return peer
  }

  start(peer: BarePeer): void {
    this.#liveCounts[peer.index] = 0
    const { Gossip, defaultConfig: defaults } = this.#selectRelease(peer.index, peer.epoch)
    peer.start({ Gossip, config: { ...defaults, ...this.#overrides } }, this.#awaitsBootstrap)
  }

  /**
   * Starts all peers within one second, and runs until they all know each other. Returns false if that times out. For
   * the rest of the run, `progress` is also called periodically with the virtual time.
   */
  startAndJoinAll(progress: ProgressLogger): boolean {
    this.world.onProgress = () => {
      const sent = formatWithUnit(totalTraffic(this.world.traffic).messages, 'messages')
      progress(`${(this.nowMs / 1_000).toFixed(3)} s of virtual time, ${sent} sent`)
    }
    for (const peer of this.peers) {
      this.world.time.after(this.random.unit() * 1_000_000, { run: () => this.start(peer) })
    }
    if (this.#awaitsBootstrap) this.world.time.after(1_000_000, { run: () => this.#bootstrap(progress) })
    const untilMs = this.nowMs + joinTimeoutMs
    while (this.nowMs < untilMs) {
      if (this.world.runUntil(() => this.peers.every(({ isUp }) => isUp) && this.isMembershipComplete(), 1_000, 100))
        return true
      const known = (this.#liveCounts.reduce((sum, live) => sum + live, 0) / this.peers.length).toFixed(1)
      progress(`${Math.round(this.nowMs / 1_000)} s: a peer knows ${known} of ${this.peers.length - 1} others`)
    }
    return false
  }

  #bootstrap(progress: ProgressLogger): void {
    this.#awaitsBootstrap = false
    const newPeers = this.peers.map(({ name, gossip }) => ({ name, incarnation: gossip.view.incarnation }))
    const message = encodeBootstrapMessage(newPeers, this.#config)
    // The first peer is the sender of `message`, and can't receive its own message. Create a separate one for it, with
    // the last peer as the sender.
    const forFirst = encodeBootstrapMessage(newPeers.toReversed(), this.#config)
    for (const [i, peer] of this.peers.entries()) {
      peer.transport?.receiveFrame(i === 0 ? forFirst : message, peerNameForIndex(0))
      if ((i + 1) % 1_000 === 0) progress(`${i + 1} peers know all others`)
    }
  }

  /** Whether every running peer sees the correct number of live peers. */
  isMembershipComplete(): boolean {
    const up = this.peers.filter((peer) => peer.isUp)
    return up.length > 0 && up.every((peer) => this.#liveCounts[peer.index] === up.length - 1)
  }

  /** Advances time until all running peers agree. Returns false if they still differ after `maxMs`. */
  runUntilConverged(maxMs: number): boolean {
    return this.world.runUntil(() => findDifferences(this.world.up(), 1).length === 0, maxMs, 100)
  }

  /** Returns the traffic sent since the previous call. */
  takeTraffic(): Record<TrafficClass, Count> {
    const before = this.#previousTraffic
    this.#previousTraffic = trafficSince(this.world.traffic, createTrafficCounters())
    return trafficSince(this.world.traffic, before)
  }

  /** Builds the result of a scenario. */
  outcome(figures: Outcome['figures'], isConverged: boolean, curve: Outcome['curve'] = this.#curve): Outcome {
    // Take a final sample, because the cluster may have recovered since the previous one.
    this.#sample()
    const { violations } = this.world.checker
    return { figures, violations, isConverged, virtualMs: this.nowMs, trace: String(this.world.trace), curve }
  }

  #sample(): void {
    let up = 0
    let known = 0
    for (const { isUp, index } of this.peers) {
      if (!isUp) continue
      up++
      known += this.#liveCounts[index] ?? 0
    }
    if (up > 1) this.#curve.push([this.nowMs, Math.min(1, rounded(known / (up * (up - 1))))])
  }

  #scheduleSample(): void {
    this.world.time.after(this.#sampleIntervalMs * 1_000, {
      run: () => {
        this.#sample()
        if (this.#curve.length > maxSamples) {
          this.#curve = this.#curve.filter((_, i) => i % 2 === 0)
          this.#sampleIntervalMs *= 2
        }
        this.#scheduleSample()
      },
    })
  }
}
