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

/** Offset from the seed of the run to that of the message fuzzer. */
const fuzzerSeedOffset = 2 ** 40

/** Kinds of step. Each seed omits some of them, so that rare combinations occur too. */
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

/** Settings that a cut applies to a link. */
const linkCuts: readonly Partial<Conditions>[] = [
  { datagrams: false },
  { streams: false },
  { datagrams: false, streams: false },
  { datagrams: false, streams: false },
]

/** Relative frequency of each kind. */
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
 * The seed determines the number of peers, the network conditions and all faults. No invariant may be violated while
 * faults occur. After the last fault, the cluster must converge within a time limit.
 */
export const chaos = createChaosScenario(choices.chaos, {})

/** Like {@link chaos}, with authenticated connections and signed logs. */
export const signed = createChaosScenario(choices.signed, { identified: true, udp: false })

/** Like {@link chaos}, in small clusters whose peers write to the same maps. */
export const maps = createChaosScenario(
  choices.maps,
  { forgetAfterMs: 8_000 },
  (cluster) => new SharedMapsLayer(cluster),
)

/** A layer on the protocol that takes part in the run. */
interface Layer {
  /** Its own kinds of step, with their relative frequencies. */
  readonly weights: Readonly<Record<string, number>>
  /** What it adds to the results of the run. */
  readonly figures: ScenarioMetrics
  /** A running peer does one of them. */
  step(kind: string, peer: BarePeer, random: Random): void
  /** Where the running peers still disagree. */
  differences(): string[]
}

function createChaosScenario(
  choice: ScenarioInfo,
  config: Partial<GossipConfig>,
  createLayer?: (cluster: Cluster) => Layer,
): Scenario {
  return {
    ...choice,
    chartTitle: membershipChartTitle,
    async run(settings, progress) {
      const beside = settings.beside === undefined ? undefined : await loadRelease(settings.beside)
      const faults = new FaultInjector(settings, config, beside, createLayer)
      const { cluster } = faults
      cluster.assemble(progress)
      faults.inject()
      faults.end()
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

/** Builds the cluster that the seed describes, and carries out its steps. */
class FaultInjector {
  readonly cluster: Cluster
  steps = 0
  readonly #random: Random
  readonly #kinds: string[]
  readonly #maxSteps: number
  readonly #excludedKinds: readonly string[]
  readonly #meanIntervalMs: number
  #valueCount = 0
  #hasEnded = false
  readonly #layer: Layer | undefined

  constructor(
    settings: Settings,
    config: Partial<GossipConfig>,
    beside: Release | undefined,
    createLayer: ((cluster: Cluster) => Layer) | undefined,
  ) {
    // not drawn from the random numbers of the run: `--peers` must not change the other choices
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
    // a run with maps is shorter, because few peers are forgotten soon
    const longMs = this.#layer === undefined ? 50_000 : 15_000
    const drawn = Math.round((10_000 + this.#random.below(longMs)) / this.#meanIntervalMs)
    this.#maxSteps = Math.min(drawn, settings.steps ?? Infinity)
    const all: Readonly<Record<string, number>> = { ...weights, ...this.#layer?.weights }
    const names = new Set<string>([...mixture, ...Object.keys(this.#layer?.weights ?? {})])
    const bag = [...names].flatMap((kind) => Array.from({ length: all[kind] ?? 0 }, () => kind))
    this.#kinds = bag.filter((kind) => !this.#excludedKinds.includes(kind))
    // its own seed again: `--without stranger` must not change the other choices
    const random = seededRandom(settings.seed + fuzzerSeedOffset)
    if (randomChance(random, 0.5) && !this.#excludedKinds.includes('stranger')) this.#startFuzzer(random)
  }

  /** Carries out all steps. */
  inject(): void {
    for (; this.steps < this.#maxSteps; this.steps++) {
      // random numbers by step: with fewer steps or kinds, the remaining steps stay the same
      const random = this.#random.fork(String(this.steps))
      this.cluster.world.run(this.#meanIntervalMs * 2 * random.unit())
      const kind = pick(random, this.#kinds)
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
  end(): void {
    const { network } = this.cluster.world
    this.#hasEnded = true
    network.heal()
    network.set({ ...localNetwork, loss: 0.01 })
    for (const peer of this.cluster.peers) if (!peer.isUp) this.cluster.start(peer)
  }

  /** Checks that a new key and a new event of each peer reach all others exactly once. */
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
      // No peer is a newcomer any more, so both kinds of events reach all.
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

  /** Whether the layer converges too, within `maxMs`. */
  waitForLayerConvergence(maxMs: number): boolean {
    return this.cluster.world.runUntil(() => (this.#layer?.differences() ?? []).length === 0, maxMs, 100)
  }

  /** Where the running peers disagree. */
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
        world.network.link(peer.index, other.index, pick(random, linkCuts) ?? {})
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

  /** Draws new conditions for all links. */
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

  /** Returns a value that no key or event had before: a number, then padding. */
  #uniqueValue(bytes: number): Uint8Array {
    const value = new Uint8Array(8 + bytes)
    new DataView(value.buffer).setFloat64(0, ++this.#valueCount)
    return value
  }
}
