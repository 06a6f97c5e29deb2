import type { GossipConfig } from '../../lib/gossip/config.js'
import { randomChance, pick, seededRandom, shuffle, type Random } from '../../lib/common/pure/random.js'
import type { BarePeer } from '../peers/bare-peer.js'
import { findDifferences } from '../checks/convergence.js'
import { localNetwork, type Conditions } from '../world/conditions.js'
import { loadRelease, type Release } from '../release.js'
import type { ScenarioMetrics } from '../report/labels.js'
import { MessageFuzzer } from '../world/message-fuzzer.js'
import { Cluster, membershipChartTitle } from './cluster.js'
import { rounded } from './statistics.js'
import { SharedMapsLayer } from './shared-maps.js'
import { choices, type ScenarioInfo } from './choices.js'
import type { Scenario, Settings } from './scenario.js'

/** Time limit for convergence after the last fault. */
const convergenceTimeoutMs = 60_000

/** Time limit for new keys and events to reach all peers of the converged cluster. */
const deliveryTimeoutMs = 10_000

/** Added to the run's random seed to get a separate seed for the `MessageFuzzer`, which sends invalid messages. */
const fuzzerSeedOffset = 2 ** 40

/**
 * The kinds of step (writes and faults) that a run performs. Each run omits some kinds at random, so that rare
 * combinations also occur.
 */
const stepKinds = [
  'set',
  'expire',
  'delete',
  'say',
  'burst',
  'large',
  'crash',
  'vanish',
  'restart',
  'leave',
  'pause',
  'jump',
  'partition',
  'cut',
  'clog',
  'weather',
  'heal',
] as const

/** The ways in which a `cut` step can break a link. */
const linkFaults: readonly Partial<Conditions>[] = [
  { datagrams: false },
  { streams: false },
  { datagrams: false, streams: false },
  { datagrams: false, streams: false },
]

/** The relative frequency of each kind of step. */
const weights: Readonly<Record<(typeof stepKinds)[number], number>> = {
  set: 30,
  expire: 8,
  delete: 10,
  say: 15,
  burst: 3,
  large: 2,
  crash: 2,
  vanish: 2,
  restart: 6,
  leave: 1,
  pause: 4,
  jump: 2,
  partition: 1,
  cut: 3,
  clog: 3,
  weather: 2,
  heal: 4,
}

/**
 * Runs random writes and faults. The random seed determines the number of peers, the network conditions and all faults.
 * No invariant may be violated, and the cluster must converge within a time limit after the last fault.
 */
export const chaos = createChaosScenario(choices.chaos, {})

/** Like {@link chaos}, with authenticated connections and signed logs. */
export const signed = createChaosScenario(choices.signed, { identified: true, udp: false })

/** Like {@link chaos}, but with small clusters whose peers write to the same shared maps. */
export const maps = createChaosScenario(
  choices.maps,
  { forgetAfterMs: 8_000 },
  (cluster) => new SharedMapsLayer(cluster),
)

/** A layer on top of the protocol that adds its own steps and checks to the run. */
interface ChaosLayer {
  /** The layer's kinds of step, with their relative frequencies. */
  readonly weights: Readonly<Record<string, number>>
  /** The metrics that the layer adds to the run's results. */
  readonly figures: ScenarioMetrics
  /** Performs one of the layer's steps on a running peer. */
  step(kind: string, peer: BarePeer, random: Random): void
  /** Describes the differences that remain between the running peers' data in this layer. */
  differences(): string[]
}

function createChaosScenario(
  choice: ScenarioInfo,
  config: Partial<GossipConfig>,
  createLayer?: (cluster: Cluster) => ChaosLayer,
): Scenario {
  return {
    ...choice,
    chartTitle: membershipChartTitle,
    async run(settings, progress) {
      const beside = settings.beside === undefined ? undefined : await loadRelease(settings.beside)
      const faults = new FaultInjector(settings, config, beside, createLayer)
      const { cluster } = faults
      cluster.startAndJoinAll(progress)
      faults.injectFaults()
      faults.endFaults()
      const endedMs = cluster.nowMs
      const isConverged =
        cluster.runUntilConverged(convergenceTimeoutMs) && faults.waitForLayerConvergence(convergenceTimeoutMs)
      const convergedMs = rounded(cluster.nowMs - endedMs)
      const expected = `agreement within ${convergenceTimeoutMs} ms`
      if (!isConverged) faults.report('all converge', expected, faults.differences())
      else faults.checkDelivery()
      const figures = { peers: cluster.peers.length, steps: faults.steps, convergedMs, ...faults.layerMetrics }
      return cluster.outcome(figures, isConverged)
    },
  }
}

/** Builds a cluster from the random seed, and performs random steps on it. */
class FaultInjector {
  readonly cluster: Cluster
  steps = 0
  readonly #random: Random
  readonly #weightedKinds: string[]
  readonly #maxSteps: number
  readonly #excludedKinds: readonly string[]
  readonly #meanIntervalMs: number
  #valueCount = 0
  #hasEnded = false
  readonly #layer: ChaosLayer | undefined

  constructor(
    settings: Settings,
    config: Partial<GossipConfig>,
    beside: Release | undefined,
    createLayer: ((cluster: Cluster) => ChaosLayer) | undefined,
  ) {
    // Compute the number of peers without the run's random generator, so that passing `--peers` doesn't change the
    // other random choices.
    const peers = settings.peers ?? 3 + ((settings.seed * 7919) % (createLayer === undefined ? 18 : 6))
    const loss = settings.loss
    this.cluster = new Cluster({
      peers,
      seed: settings.seed,
      config: { tombstoneGraceMs: 5_000 + ((settings.seed * 31) % 4) * 10_000, ...config },
      conditions: settings.latencyMs === undefined ? {} : { latencyMs: settings.latencyMs },
      beside,
    })
    this.#layer = createLayer?.(this.cluster)
    this.#random = this.cluster.random.fork('storm')
    this.#excludedKinds = settings.without
    this.#randomizeConditions(loss)
    const mixture = stepKinds.filter((kind) => kind === 'set' || !randomChance(this.#random, 0.3))
    this.#meanIntervalMs = 20 + this.#random.below(400)
    // Runs with maps are shorter, because they have few peers and forget departed ones quickly.
    const longMs = this.#layer === undefined ? 50_000 : 15_000
    const drawn = Math.round((10_000 + this.#random.below(longMs)) / this.#meanIntervalMs)
    this.#maxSteps = Math.min(drawn, settings.steps ?? Infinity)
    const all: Readonly<Record<string, number>> = { ...weights, ...this.#layer?.weights }
    const names = new Set<string>([...mixture, ...Object.keys(this.#layer?.weights ?? {})])
    const bag = [...names].flatMap((kind) => Array.from({ length: all[kind] ?? 0 }, () => kind))
    this.#weightedKinds = bag.filter((kind) => !this.#excludedKinds.includes(kind))
    // The fuzzer has its own seed, so that disabling it with `--without stranger` doesn't change the other random
    // choices.
    const random = seededRandom(settings.seed + fuzzerSeedOffset)
    if (randomChance(random, 0.5) && !this.#excludedKinds.includes('stranger')) this.#startFuzzer(random)
  }

  /** Performs all of the run's steps, at random intervals. */
  injectFaults(): void {
    for (; this.steps < this.#maxSteps; this.steps++) {
      // Each step has its own random generator, so that the random choices in one step don't affect those in later
      // steps.
      const random = this.#random.fork(String(this.steps))
      this.cluster.world.run(this.#meanIntervalMs * 2 * random.unit())
      const kind = pick(random, this.#weightedKinds)
      if (kind !== undefined) this.#step(kind, random)
    }
  }

  /** Sends invalid messages to random peers until the faults end. */
  #startFuzzer(random: Random): void {
    const { world, peers } = this.cluster
    const fuzzer = new MessageFuzzer(world, random)
    const everyMs = 10 + random.below(500)
    const scheduleNext = (): void => {
      world.time.after(everyMs * 2_000 * random.unit(), {
        run: () => {
          if (this.#hasEnded) return
          fuzzer.send((pick(random, peers) as BarePeer).name)
          scheduleNext()
        },
      })
    }
    scheduleNext()
  }

  /** Ends all faults: repairs the network and starts all peers that are down. */
  endFaults(): void {
    const { network } = this.cluster.world
    this.#hasEnded = true
    network.heal()
    network.set({ ...localNetwork, loss: 0.01 })
    for (const peer of this.cluster.peers) if (!peer.isUp) this.cluster.start(peer)
  }

  /** Makes each peer set a key and publish an event, and checks that both reach every other peer exactly once. */
  checkDelivery(): void {
    const up = this.cluster.world.up()
    const received = new Map<string, number>()
    this.cluster.onNotice = (_, notice) => {
      const what = notice.kind === 'event' ? notice.event : notice.kind === 'set' ? notice.key : undefined
      if (what?.startsWith('last ') === true && 'peer' in notice) {
        const id = `${what} ${notice.peer}`
        received.set(id, (received.get(id) ?? 0) + 1)
      }
    }
    for (const peer of this.cluster.peers) {
      if (!peer.isUp) continue
      peer.set('last word', this.#uniqueValue(20))
      // All peers have joined by now, so the event must reach all of them regardless of the last argument,
      // `forJoiners`.
      peer.say('last call', this.#uniqueValue(20), 20_000, peer.index % 2 === 0)
    }
    const others = up.length - 1
    const wrong = (): [string, number][] => [...received].filter(([, times]) => times !== others)
    const isDelivered = (): boolean => received.size === up.length * 2 && wrong().length === 0
    if (others < 1 || this.cluster.world.runUntil(isDelivered, deliveryTimeoutMs)) return
    const found = wrong().map(([id, times]) => `${id} at ${times}`)
    const expected = `${up.length * 2} keys and events at ${others} peers each`
    this.report('news reach all', expected, [`${received.size} keys and events`, ...found])
  }

  report(invariant: string, expected: string, found: readonly string[]): void {
    this.cluster.world.checker.report(invariant, [], expected, found.join('; '))
  }

  get layerMetrics(): ScenarioMetrics {
    return this.#layer?.figures ?? {}
  }

  /** Runs until the layer converges, and returns whether it did so within `maxMs`. */
  waitForLayerConvergence(maxMs: number): boolean {
    return this.cluster.world.runUntil(() => (this.#layer?.differences() ?? []).length === 0, maxMs, 100)
  }

  /** Describes up to five differences between the running peers. */
  differences(): string[] {
    return [...findDifferences(this.cluster.world.up()), ...(this.#layer?.differences() ?? [])].slice(0, 5)
  }

  #step(kind: string, random: Random): void {
    const { world, peers } = this.cluster
    const peer = pick(random, peers) as BarePeer
    const other = pick(random, peers) as BarePeer
    switch (kind) {
      case 'restart':
        if (!peer.isUp) this.cluster.start(peer)
        return
      case 'partition':
        world.network.partition(
          shuffle(
            random,
            peers.map(({ index }) => index),
          ).slice(0, 1 + random.below(peers.length)),
        )
        return
      case 'cut':
        world.network.link(peer.index, other.index, pick(random, linkFaults) ?? {})
        return
      case 'clog':
        world.network.clog(peer.index, other.index, random.below(5_000))
        return
      case 'weather':
        this.#randomizeConditions()
        return
      case 'heal':
        world.network.heal()
        return
      default:
        if (peer.isUp) this.#stepOnPeer(peer, kind, random)
    }
  }

  #stepOnPeer(peer: BarePeer, kind: string, random: Random): void {
    const key = `key ${random.below(8)}`
    switch (kind) {
      case 'set':
        return void peer.set(key, this.#uniqueValue(random.below(200)))
      case 'expire':
        return void peer.set(key, this.#uniqueValue(random.below(200)), random.below(8_000))
      case 'delete':
        return void peer.delete(key)
      case 'say': {
        const number = random.below(3)
        return void peer.say(`event ${number}`, this.#uniqueValue(random.below(200)), random.below(20_000), number < 2)
      }
      case 'burst':
        for (let i = 0; i < 100; i++) peer.set(`key ${i}`, this.#uniqueValue(random.below(100)))
        return
      case 'large':
        return void peer.set(key, this.#uniqueValue(10_000 + random.below(500_000)))
      case 'crash':
        return peer.crash(false)
      case 'vanish':
        return peer.crash(true)
      case 'leave':
        return peer.leave()
      case 'pause':
        return peer.machine.pause(random.below(4_000))
      case 'jump':
        peer.machine.clockSkewMs += (random.unit() - 0.5) * 7_200_000
        return
      default:
        this.#layer?.step(kind, peer, random)
    }
  }

  /** Picks new random network conditions for all links. */
  #randomizeConditions(loss?: number): void {
    const random = this.#random.fork('weather')
    const sometimes = (what: string, max: number): number => {
      const drawn = randomChance(random, 0.5) ? random.unit() * max : 0
      return this.#excludedKinds.includes(what) ? 0 : drawn
    }
    const minMs = random.unit() * 10
    this.cluster.world.network.set({
      latencyMs: [minMs, minMs + random.unit() * 50],
      loss: loss ?? sometimes('loss', 0.3),
      duplication: sometimes('duplication', 0.1),
      reordering: sometimes('reordering', 0.1),
      corruption: sometimes('corruption', 0.02),
    })
  }

  /** Returns a value that no key or event has used before: a sequence number, followed by padding. */
  #uniqueValue(bytes: number): Uint8Array {
    const value = new Uint8Array(8 + bytes)
    new DataView(value.buffer).setFloat64(0, ++this.#valueCount)
    return value
  }
}
