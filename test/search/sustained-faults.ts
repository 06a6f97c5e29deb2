import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import {
  convergenceTimeoutMs,
  minMtu,
  timingPresets,
  type Command,
  type Plan,
  type StartStep,
  type Step,
  type World,
} from './plan.js'
import { commandsIn, limitRange, runningAfter, settle } from './rewrite.js'
import { maxEncodedBytes } from './values.js'

/** The highest MTU to test. At about this size and above, a datagram of `maxDatagramBytes` fits. */
const maxMtu = 1_420
/** Each fault needs one degraded peer and two healthy ones, to check that the healthy peers still see each other. */
const minPeers = 3
/**
 * Maximum cluster size for the steps in this file. In larger clusters, simulating the waits takes too much CPU time,
 * and each short-lived peer has to copy all the data.
 */
const maxPeers = 30
const shortLivedPeerLimits = { maxPeers: 6, maxBytes: 50_000 }

/**
 * Generates steps for the end of a plan, which inject long-lasting faults into a converged cluster, one at a time. The
 * processes write data, and their state is checked while the fault is still active.
 */
export class SustainedFaultGenerator {
  readonly #basePlan: Plan
  readonly #world: World
  readonly #random: Random
  readonly #steps: Step[] = []
  readonly #features: readonly ('keys' | 'maps' | 'events')[]
  #machineCount: number
  #writeCount = 0

  constructor(before: Plan, random: Random) {
    this.#basePlan = before
    this.#world = before.world
    this.#random = random
    this.#features = before.world.features.filter((name) => name === 'keys' || name === 'maps' || name === 'events')
    this.#machineCount = 1 + Math.max(...before.steps.map((step) => ('machine' in step ? step.machine : 0)))
  }

  generate(): Step[] {
    const { length } = this.#getRunningPeers()
    if (length === 0 || length > maxPeers) return []
    const hasVisitors = this.#canAffordShortLivedPeers() && randomChance(this.#random, 0.6)
    const [deafen, narrow, endSeed] = [
      () => this.#blockInboundTraffic(),
      () => this.#lowerMTU(),
      () => this.#terminateSeed(),
    ]
    // If the run adds short-lived peers to make digests large, start with the faults that interact with large digests,
    // because those peers are soon forgotten.
    const faults = hasVisitors ? [endSeed, narrow, deafen] : shuffle(this.#random, [deafen, narrow, endSeed])
    for (const startFault of faults.slice(0, this.#oneOf(1, 2, 3))) {
      while (this.#getRunningPeers().length < minPeers) this.#addSteps(this.#createJoinStep(), { op: 'ready' })
      if (hasVisitors && startFault === endSeed) this.#addShortLivedPeers()
      if (this.#steps.length > 0 && this.#steps.at(-1) !== settle) this.#addSteps(settle)
      startFault()
      for (let left = this.#oneOf(1, 2, 3); left > 0; left--) this.#writeAndInspect()
      this.#addSteps(settle)
    }
    return this.#steps
  }

  // ---- Faults

  #blockInboundTraffic(): void {
    this.#addSteps({ op: 'deafen', machine: this.#randomPeer().machine })
  }

  #lowerMTU(): void {
    if (randomChance(this.#random, 0.3)) this.#addSteps(this.#createJoinStep())
    this.#addSteps({ op: 'narrow', mtu: this.#oneOf(minMtu, minMtu, this.#randomBetween(minMtu, maxMtu)) })
  }

  /** Terminates a seed peer, or any process if the seeds are a hostname or are already down. */
  #terminateSeed(): void {
    const running = this.#getRunningPeers()
    const isSeed = ({ machine }: StartStep): boolean =>
      running.some((other) => other.machine !== machine && other.seeds !== 'name' && other.seeds.includes(machine))
    const { machine } = pick(this.#random, running.filter(isSeed)) ?? this.#randomPeer()
    this.#addSteps({ op: 'end', machine, how: this.#oneOf('stop', 'kill', 'vanish') })
  }

  /** Makes so many peers join and leave that a digest of all logs nearly fills a datagram, or no longer fits. */
  #addShortLivedPeers(): void {
    const count = this.#randomBetween(140, 200)
    this.#addSteps({ op: 'visit', first: this.#machineCount, count, seed: this.#randomPeer().machine })
    this.#machineCount += count
  }

  #canAffordShortLivedPeers(): boolean {
    const sizes = commandsIn(this.#basePlan.steps).map((command) =>
      'count' in command ? command.count * (100 + ('shape' in command ? maxEncodedBytes(command) : 0)) : 0,
    )
    // A departed peer's log only appears in digests for half of `forgetAfterMS`, so that option must be long enough.
    const [forgetMs] = limitRange(this.#basePlan, 'forgetAfterMS')
    const isSmall =
      this.#getRunningPeers().length <= shortLivedPeerLimits.maxPeers &&
      sizes.reduce((a, b) => a + b, 0) <= shortLivedPeerLimits.maxBytes
    return isSmall && forgetMs >= 120_000
  }

  #createJoinStep(): StartStep {
    const model = this.#randomPeer()
    return { ...model, machine: this.#machineCount++, seeds: model.seeds === 'name' ? 'name' : [model.machine] }
  }

  // ---- Workload

  /**
   * Makes up to four peers write once each, and then inspects all peers. Each writer is idle before and after its
   * write, because another write could dislodge a stuck batch and hide the bug.
   */
  #writeAndInspect(): void {
    const { slowness } = timingPresets[this.#world.pace]
    this.#addSteps({ op: 'wait', ms: this.#oneOf(1, 1_000, 4_000) * slowness })
    for (const { machine } of shuffle(this.#random, this.#getRunningPeers()).slice(0, 4)) {
      const feature = pick(this.#random, this.#features)
      if (feature !== undefined)
        this.#addSteps({ op: 'run', machine, command: this.#createWriteCommand(feature, slowness) })
    }
    this.#addSteps({ op: 'wait', ms: convergenceTimeoutMs * slowness }, { op: 'inspect' })
  }

  /** Generates a batch of writes, which usually almost fills a datagram. */
  #createWriteCommand(feature: 'keys' | 'maps' | 'events', slowness: number): Command {
    const count = this.#oneOf(1, 1, 1, 2, 5)
    const bytes = randomChance(this.#random, 0.7)
      ? this.#randomBetween(1_100, 1_400)
      : 2 ** (4 + 12 * this.#random.unit())
    const writing = { shape: 'bytes', size: Math.round(bytes / count), count, heedsDrain: false } as const
    if (feature !== 'events') return { op: 'set', space: feature, key: `lasting ${this.#writeCount++}.`, ...writing }
    return { op: 'say', ...writing, durationMS: 2 * convergenceTimeoutMs * slowness, newcomers: true, buffer: false }
  }

  // ---- Helpers

  #getRunningPeers(): StartStep[] {
    return runningAfter([...this.#basePlan.steps, ...this.#steps])
  }

  #randomPeer(): StartStep {
    return this.#oneOf(...this.#getRunningPeers())
  }

  #addSteps(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  #randomBetween(min: number, max: number): number {
    return min + this.#random.below(max - min + 1)
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
