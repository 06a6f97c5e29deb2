import { randomChance, pick, seededRandom, shuffle, type Random } from '../../lib/common/pure/random.js'
import type { Telepathine } from '../../lib/telepathine.js'
import type { Call, CallError, CallOptions, Dispatcher, DispatcherOptions } from '../../lib/work/index.js'
import { DispatchCheck, type DispatcherGauges } from '../checks/dispatch.js'
import type { Conditions } from '../world/conditions.js'
import type { Violation } from '../checks/checker.js'
import { mixedReleases, present, loadRelease, type Release } from '../release.js'
import { Simulation } from '../simulation.js'
import { cumulativeCurve, quantile, rounded } from './statistics.js'
import { choices } from './choices.js'
import type { Outcome, Scenario, Settings } from './scenario.js'

/** The kinds of fault and recovery step that a run performs between calls. */
const allStepKinds = [
  'crash',
  'vanish',
  'restart',
  'leave',
  'pause',
  'partition',
  'cut',
  'clog',
  'weather',
  'heal',
  'withdraw',
  'stop',
] as const
type StepKind = (typeof allStepKinds)[number]

/**
 * The services that every peer offers. `slots` gives each service's `[concurrency, queue]` options, which are low
 * enough to cause overload.
 */
const services = ['quick', 'slow', 'narrow'] as const
const slots = { quick: [64, 64], slow: [16, 8], narrow: [2, 2] } as const

const maxBurstCalls = 60
const maxPending = 40
const maxTimeoutMs = 3_000
/** All calls must settle within this time after the last fault. */
const callSettleTimeoutMs = 60_000

/** The ways in which a `cut` step can break a link. */
const linkFaults: readonly Partial<Conditions>[] = [
  { datagrams: false },
  { streams: false },
  { datagrams: false, streams: false },
]

/** Peers call each other's services under random faults, while {@link DispatchCheck} verifies every call. */
export const dispatch: Scenario = {
  ...choices.dispatch,
  chartTitle: 'Calls that have finished, by time since they were made',
  chartScale: 'logarithmic',
  async run(settings, progress) {
    const beside = settings.beside === undefined ? undefined : await loadRelease(settings.beside)
    const run = new DispatchRun(settings, beside)
    await run.sim.run(3_000)
    await run.injectFaults(progress)
    await run.endFaults()
    return run.outcome()
  },
}

/** A simulated peer's dispatchers. */
interface DispatchNode {
  readonly work: Dispatcher
  /** The peer's previous dispatchers that are still shutting down. */
  readonly stopping: Set<Dispatcher>
  isUp: boolean
}

class DispatchRun {
  readonly sim: Simulation
  readonly #otherRelease: Release | undefined
  readonly #random: Random
  readonly #check: DispatchCheck
  readonly #violations: Violation[] = []
  readonly #stepKinds: readonly StepKind[]
  readonly #maxSteps: number
  readonly #meanIntervalMs: number
  readonly #nodes: DispatchNode[] = []
  readonly #excludedKinds: readonly string[]
  readonly #outcomeCounts = new Map<string, number>()
  readonly #latenciesMs: number[] = []
  readonly #startMs: number
  #hasRecovered = false
  #callCount = 0
  #executionCount = 0
  #stepsDone = 0

  constructor(settings: Settings, beside: Release | undefined) {
    const random = seededRandom(settings.seed).fork('dispatch')
    this.#random = random
    this.#excludedKinds = settings.without
    const peers = settings.peers ?? 3 + random.below(8)
    const loss = settings.loss ?? (randomChance(random, 0.5) ? random.unit() * 0.1 : 0)
    const { seed, latencyMs = [0.5, 1.5] as const } = settings
    this.#otherRelease = beside
    this.sim = new Simulation({ peers, seed, loss, latencyMs, releaseOf: mixedReleases(seed, beside) })
    this.#startMs = this.sim.now()
    this.#check = new DispatchCheck({
      nowMs: () => this.sim.now(),
      report: (invariant, who, expected, found) =>
        void this.#violations.push({ invariant, atMs: this.sim.now() - this.#startMs, peers: who, expected, found }),
    })
    const mixture = allStepKinds.filter((kind) => kind === 'restart' || !randomChance(random, 0.35))
    this.#stepKinds = mixture.filter((kind) => !settings.without.includes(kind))
    this.#meanIntervalMs = 5 + random.below(60)
    this.#maxSteps = Math.min(
      settings.steps ?? Infinity,
      Math.round((10_000 + random.below(20_000)) / this.#meanIntervalMs),
    )
    for (let i = 0; i < peers; i++) this.#nodes.push(this.#createNode(i))
  }

  /** Performs all steps, which are calls interleaved with faults. */
  async injectFaults(progress: (line: string) => void): Promise<void> {
    for (; this.#stepsDone < this.#maxSteps; this.#stepsDone++) {
      const random = this.#random.fork(String(this.#stepsDone))
      await this.sim.run(this.#meanIntervalMs * 2 * random.unit())
      this.#checkDispatchers()
      const index = random.below(this.#nodes.length)
      if (randomChance(random, 0.9)) this.#makeRandomCalls(index, random)
      else this.#step(pick(random, this.#stepKinds), index, random)
      progress(`${this.#stepsDone} of ${this.#maxSteps} steps, ${this.#check.settledCount} calls settled`)
    }
  }

  /** Removes all faults, waits for the calls to settle, and checks that every service still works. */
  async endFaults(): Promise<void> {
    this.sim.heal()
    this.sim.network.set({ latencyMs: [0.5, 1.5], loss: 0, duplication: 0, reordering: 0, corruption: 0 })
    for (const [index, { isUp }] of this.#nodes.entries()) if (!isUp) this.#restart(index)
    await this.sim.run(callSettleTimeoutMs)
    this.#checkDispatchers()
    for (const [index, node] of this.#nodes.entries())
      this.#check.checkIdle(this.#getPeerName(index), this.#getGauges(node))
    const task: Task = { id: 0, ms: 1 }
    const requests = this.#nodes.flatMap(({ work }) => services.map((service) => work.request(service, task)))
    let succeeded = 0
    for (const call of requests)
      call.then(
        () => succeeded++,
        () => undefined,
      )
    await this.sim.run(1_000)
    this.#hasRecovered = succeeded === requests.length
  }

  outcome(): Outcome {
    const figures: Outcome['figures'] = {
      peers: this.#nodes.length,
      steps: this.#stepsDone,
      calls: this.#callCount,
      begun: this.#executionCount,
      outcomes: Object.fromEntries([...this.#outcomeCounts].sort(([a], [b]) => (a < b ? -1 : 1))),
      p50Ms: rounded(quantile(this.#latenciesMs, 0.5)),
      maxMs: rounded(quantile(this.#latenciesMs, 1)),
    }
    return {
      figures,
      violations: [...this.#violations, ...this.sim.violations],
      isConverged: this.#hasRecovered,
      virtualMs: this.sim.now() - this.#startMs,
      trace: this.sim.trace,
      curve: cumulativeCurve(
        this.#latenciesMs.toSorted((a, b) => a - b),
        this.#latenciesMs.length,
      ),
    }
  }

  #createNode(index: number): DispatchNode {
    const work = this.#createDispatcher(index, { maxPending })
    for (const service of services) this.#serve(index, work, service)
    return { work, stopping: new Set(), isUp: true }
  }

  /** Creates a dispatcher from the same release as the peer. */
  #createDispatcher(index: number, options?: DispatcherOptions): Dispatcher {
    const peer = this.sim.peers[index] as Telepathine
    const isOtherRelease = this.#otherRelease !== undefined && peer instanceof this.#otherRelease.Telepathine
    return new (isOtherRelease ? this.#otherRelease : present).Dispatcher(peer, options)
  }

  #serve(index: number, work: Dispatcher, service: keyof typeof slots): void {
    const [concurrency, queue] = slots[service]
    const peer = this.sim.peers[index] as Telepathine
    work.serve(
      service,
      async ({ id, ms, fails, padding }: Task, call: Call) => {
        if (id !== 0) {
          this.#executionCount++
          this.#check.recordExecution(id, peer.name)
        }
        if (ms > 0) await new Promise<void>((resolve) => peer.after(ms, () => resolve()))
        if (fails) throw new Error(`as asked, ${call.attempt}`)
        return padding === undefined ? { id } : { id, padding }
      },
      { concurrency, queue },
    )
  }

  #restart(index: number): void {
    this.#check.abandonCalls(this.#getPeerName(index))
    this.sim.restart(index)
    this.#nodes[index] = this.#createNode(index)
  }

  #getPeerName(index: number): string {
    return (this.sim.peers[index] as Telepathine).name
  }

  #getGauges({ work, stopping }: DispatchNode): DispatcherGauges {
    const { pending, inflight, heldBytes } = work.stats
    const maxSlots = services.reduce((sum, service) => sum + slots[service][0] + slots[service][1], 0)
    const dispatchers = 1 + stopping.size
    // All dispatchers on a peer report the same stats, except for `waiting`, which has to be summed.
    const waiting = [work, ...stopping].reduce((sum, { stats }) => sum + stats.waiting, 0)
    return {
      pending,
      waiting,
      maxPending: maxPending * dispatchers,
      inflight,
      maxInflight: maxSlots * dispatchers,
      heldBytes,
      maxHeldBytes: 256 << 20,
    }
  }

  #checkDispatchers(): void {
    for (const [index, node] of this.#nodes.entries()) {
      if (node.isUp) this.#check.checkDispatcher(this.#getPeerName(index), this.#getGauges(node))
    }
  }

  #makeRandomCalls(index: number, random: Random): void {
    const { work, isUp } = this.#nodes[index] as DispatchNode
    if (!isUp) return
    for (let i = random.below(randomChance(random, 0.1) ? maxBurstCalls : 4); i >= 0; i--) {
      const id = ++this.#callCount
      const timeout = 1 + random.below(maxTimeoutMs)
      const idempotent = randomChance(random, 0.3)
      const isLarge = randomChance(random, 0.03)
      const controller = randomChance(random, 0.1) ? new AbortController() : undefined
      const options: CallOptions = { timeout, idempotent, wait: randomChance(random, 0.3) }
      if (randomChance(random, 0.2)) options.probe = 2 + random.below(2)
      if (controller !== undefined) options.signal = controller.signal
      const task: Task = {
        id,
        ms: randomChance(random, 0.3) ? 0 : random.below(300),
        fails: randomChance(random, 0.05),
        padding: isLarge ? new Uint8Array(random.below(400_000)) : undefined,
      }
      const startMs = this.sim.now()
      const peer = this.sim.peers[index]
      const caller = this.#getPeerName(index)
      this.#check.recordCall({ id, caller, idempotent, dueMs: startMs + timeout })
      const recordOutcome = (outcome: string, settled: Parameters<DispatchCheck['recordOutcome']>[1]): void => {
        // Ignore outcomes from a peer instance that was replaced by a restart.
        if (this.sim.peers[index] !== peer) return
        this.#outcomeCounts.set(outcome, (this.#outcomeCounts.get(outcome) ?? 0) + 1)
        this.#latenciesMs.push(this.sim.now() - startMs)
        this.#check.recordOutcome(id, settled)
      }
      work.request<{ id: number }>(pick(random, services) ?? 'quick', task, options).then(
        (value) => recordOutcome('ok', { value: value.id }),
        (error: CallError) => recordOutcome(error.code, { code: error.code, maybeExecuted: error.maybeExecuted }),
      )
      if (controller !== undefined) this.sim.peers[index]?.after(random.below(200), () => controller.abort())
    }
  }

  #step(kind: StepKind | undefined, index: number, random: Random): void {
    const node = this.#nodes[index] as DispatchNode
    const other = random.below(this.#nodes.length)
    const { network } = this.sim
    switch (kind) {
      case 'restart':
        return node.isUp ? undefined : this.#restart(index)
      case 'partition':
        return this.sim.partition(shuffle(random, [...this.#nodes.keys()]).slice(0, 1 + other))
      case 'cut':
        return network.link(index, other, pick(random, linkFaults) ?? {})
      case 'clog':
        return network.clog(index, other, random.below(3_000))
      case 'weather': {
        const minMs = random.unit() * 10
        const loss = this.#excludedKinds.includes('loss') ? 0 : random.unit() * 0.2
        return network.set({ latencyMs: [minMs, minMs + random.unit() * 30], loss })
      }
      case 'heal':
        return this.sim.heal()
      default:
        if (node.isUp && kind !== undefined) this.#stepOnNode(kind, index, node, random)
    }
  }

  #stepOnNode(kind: StepKind, index: number, node: DispatchNode, random: Random): void {
    switch (kind) {
      case 'crash':
      case 'vanish':
        node.isUp = false
        this.#check.abandonCalls(this.#getPeerName(index))
        return this.sim.crash(index, { silent: kind === 'vanish' })
      case 'leave':
        node.isUp = false
        // The scenario's own checks account for any work that the shutdown loses.
        return void this.sim.peers[index]?.stop().catch(() => undefined)
      case 'pause': {
        const ms = random.below(2_000)
        this.#check.recordStall(this.#getPeerName(index), this.sim.now() + ms)
        return this.sim.pause(index, ms)
      }
      case 'withdraw': {
        // Stopping a second dispatcher must withdraw only its own services, without affecting the first.
        const second = this.#createDispatcher(index)
        second.serve(`visit ${this.#stepsDone}`, () => 1)
        return void second.stop({ grace: random.below(500) })
      }
      case 'stop': {
        const { work, stopping } = node
        stopping.add(work)
        void work.stop({ grace: random.below(500) }).then(() => stopping.delete(work))
        this.#nodes[index] = { ...this.#createNode(index), stopping }
        return
      }
      default:
    }
  }
}

/** A call's input. The worker waits for `ms`, and then either fails or returns `id` and `padding`. */
interface Task {
  readonly id: number
  readonly ms: number
  readonly fails?: boolean
  readonly padding?: Uint8Array | undefined
}
