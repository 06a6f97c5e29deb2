import { randomChance, pick, shuffle, type Random } from '../../lib/common/pure/random.js'
import type { Plan, StartStep, Step } from './plan.js'
import { countMachines, runningAfter, settle } from './rewrite.js'

/**
 * Maximum cluster size for the counter handoff steps. This many peers, plus one replacement, fit within the lowest
 * `maxPeers` option that a plan can have.
 */
const maxPeers = 5

interface HandoffOptions {
  readonly isMixed: boolean
  readonly hasNetworkFaults: boolean
}

/**
 * Generates steps that test `counterHandoff` by replacing peers at the end of a plan. Each old peer increments the
 * counter just before it stops, and its replacement does so as soon as it has joined.
 */
export class CounterHandoffGenerator {
  readonly #basePlan: Plan
  readonly #options: HandoffOptions
  readonly #random: Random
  readonly #steps: Step[] = []
  #machines: number

  constructor(before: Plan, options: HandoffOptions, random: Random) {
    this.#basePlan = before
    this.#options = options
    this.#random = random
    this.#machines = countMachines(before.steps)
  }

  generate(): Step[] {
    const { length } = this.#getRunningPeers()
    if (length === 0 || length > maxPeers || !this.#basePlan.world.features.includes('counters')) return []
    while (this.#getRunningPeers().length < 3)
      this.#addSteps(this.#createStartStep(this.#oneOf(...this.#getRunningPeers())), { op: 'ready' })
    if (this.#steps.length > 0) this.#addSteps(settle)
    const faultChance = this.#options.hasNetworkFaults ? this.#oneOf(0, 0.5, 1, 1) : 0
    // Kills are rare, because each one widens the range of acceptable counter totals for the rest of the run.
    const killChance = this.#oneOf(0, 0, 0.3)
    for (let rounds = this.#oneOf(1, 3); rounds > 0; rounds--) {
      for (let left = this.#oneOf(2, 4); left > 0; left--) this.#replacePeer(faultChance, killChance)
      this.#addSteps(settle)
    }
    return this.#steps
  }

  #replacePeer(faultChance: number, killChance: number): void {
    const [leaver, seed, other] = shuffle(this.#random, this.#getRunningPeers()) as [StartStep, StartStep, StartStep]
    const { machine } = leaver
    const how = this.#oneOf('cycle', 'in place', 'stop first', 'overlap', 'overlap', 'overlap')
    const successor = this.#createStartStep(seed, how === 'cycle' || how === 'in place' ? machine : this.#machines++)
    const end: Step = { op: 'end', machine, how: randomChance(this.#random, killChance) ? 'kill' : 'stop' }
    const hasFault = randomChance(this.#random, faultChance)
    const joinsSlowly = hasFault && how === 'overlap' && randomChance(this.#random, 0.7)
    const isCutOff = hasFault && how !== 'overlap' && randomChance(this.#random, 0.4)
    if (hasFault && !joinsSlowly && !isCutOff)
      this.#delayIncrements(machine, this.#oneOf(successor, seed, other).machine)
    if (joinsSlowly) this.#startWithStaleSync(successor, machine)
    else if (how === 'overlap') this.#addSteps(successor, this.#createShortWait())
    if (isCutOff) this.#incrementWhilePartitioned(leaver)
    else this.#increment(leaver)
    // Unlike the `end` step, the `stop` command lets the next steps run while the peer is still leaving.
    if (how === 'overlap') this.#addSteps({ op: 'run', machine, command: { op: 'stop' } })
    else if (how === 'cycle') this.#addSteps({ op: 'cycle', machine, ms: this.#oneOf(0, 50) })
    else this.#addSteps(end, successor)
    if (randomChance(this.#random, 0.2)) this.#increment(successor)
    this.#addSteps({ op: 'ready' })
    this.#increment(successor)
    // Sometimes increment on another peer too, because a peer's first increment can reuse a departed peer's writer ID.
    if (randomChance(this.#random, 0.3)) this.#increment(this.#oneOf(seed, other))
    if (how === 'overlap') this.#addSteps(this.#createShortWait(), end)
    if (faultChance > 0 && randomChance(this.#random, 0.5)) this.#addSteps({ op: 'heal' })
  }

  /**
   * Adds a fault that delays the leaving peer's last increments. Machine `to` might then learn that the peer has
   * released its writer ID (the key of its counter share) before those increments arrive.
   */
  #delayIncrements(from: number, to: number): void {
    const bytesPerSecond = this.#oneOf(20_000, 100_000)
    this.#addSteps(
      this.#oneOf<Step>(
        { op: 'weather', changes: { loss: this.#oneOf(0.1, 0.4), duplication: 0.05, reordering: 0.3 } },
        { op: 'weather', changes: { latencyMs: [1, this.#oneOf(50, 300)] } },
        { op: 'throttle', machines: [to], bandwidth: { receiveBytesPerSecond: bytesPerSecond } },
        { op: 'partition', machines: [to] },
        { op: 'link', from, to, changes: { datagrams: false, streams: false } },
        { op: 'clog', from, to, ms: this.#oneOf(100, 3_000) },
      ),
    )
  }

  /**
   * Starts a peer in a way that makes its initial sync outdated. Its requests get a high latency, and broadcasts to it
   * are then dropped.
   */
  #startWithStaleSync(joiner: StartStep, leaver: number): void {
    const machines = this.#getRunningPeers().map(({ machine }) => machine)
    const ms = this.#oneOf(100, 200)
    for (const to of machines)
      this.#addSteps({ op: 'link', from: joiner.machine, to, changes: { latencyMs: [ms, ms] } })
    this.#addSteps(joiner, this.#createShortWait(ms))
    for (const from of machines) {
      this.#addSteps({ op: 'link', from, to: joiner.machine, changes: { datagrams: false, streams: from !== leaver } })
    }
  }

  /** Returns a step that waits for a few network hops, so that a join and a shutdown can overlap at any stage. */
  #createShortWait(hopMs = this.#basePlan.world.latencyMs[1]): Step {
    return { op: 'wait', ms: Math.round((2 + 5 * this.#random.unit()) * hopMs) }
  }

  /**
   * Increments the counter on a peer while it is partitioned. The partition lasts long enough that the increment can be
   * dropped from the peer's log. Only anti-entropy can then deliver it to the peer's replacement.
   */
  #incrementWhilePartitioned(peer: StartStep): void {
    this.#addSteps({ op: 'partition', machines: [peer.machine] })
    this.#increment(peer)
    this.#addSteps({ op: 'wait', ms: this.#oneOf(2_000, 8_000) }, { op: 'heal' })
  }

  #increment({ machine }: StartStep): void {
    this.#addSteps({ op: 'run', machine, command: { op: 'add', amount: this.#oneOf(1, 41, 41, -7) } })
  }

  #createStartStep({ machine: seed, seeds, profile, listens }: StartStep, machine = this.#machines++): StartStep {
    const step: StartStep = { op: 'start', machine, seeds: seeds === 'name' ? seeds : [seed], profile, listens }
    // Always draw this random number, so that a random seed produces the same steps in a mixed cluster.
    const otherRelease = this.#random.below(4) === 0 && this.#options.isMixed
    return otherRelease ? { ...step, otherRelease } : step
  }

  #getRunningPeers(): StartStep[] {
    return runningAfter([...this.#basePlan.steps, ...this.#steps])
  }

  #addSteps(...steps: Step[]): void {
    this.#steps.push(...steps)
  }

  #oneOf<const T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
