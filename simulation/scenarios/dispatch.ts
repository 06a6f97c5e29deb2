import { happens, pick, seededRandom, shuffle, type Random } from '../../lib/common/pure/random.js'
import type { Telepathine } from '../../lib/telepathine.js'
import type { Call, CallError, CallOptions, Dispatcher, DispatcherOptions } from '../../lib/work/index.js'
import { Dispatch, type Gauges } from '../checks/dispatch.js'
import type { Conditions } from '../world/conditions.js'
import type { Violation } from '../checks/checker.js'
import { mixedReleases, present, releaseIn, type Release } from '../release.js'
import { Simulation } from '../simulation.js'
import { growth, quantile, rounded } from './figures.js'
import { choices } from './choices.js'
import type { Outcome, Scenario, Settings } from './scenario.js'

/** Kinds of step beside calls. */
const kinds = [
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
type Kind = (typeof kinds)[number]

/** The services of every peer, with `[concurrency, queue]`. Both are low, so that overload occurs. */
const services = ['quick', 'slow', 'narrow'] as const
const slots = { quick: [64, 64], slow: [16, 8], narrow: [2, 2] } as const

const callsMax = 60
const pendingMax = 40
const timeoutMsMax = 3_000
/** Time after the last fault in which all calls must end. */
const quietMs = 60_000

/** Settings that a cut applies to a link. */
const cuts: readonly Partial<Conditions>[] = [
  { datagrams: false },
  { streams: false },
  { datagrams: false, streams: false },
]

/**
 * Peers call each other's services while faults occur, as the seed determines. The {@link Dispatch} check watches all
 * calls.
 */
export const dispatch: Scenario = {
  ...choices.dispatch,
  chartTitle: 'Calls that have finished, by time since they were made',
  chartScale: 'logarithmic',
  async run(settings, progress) {
    const beside = settings.beside === undefined ? undefined : await releaseIn(settings.beside)
    const run = new DispatchRun(settings, beside)
    await run.sim.run(3_000)
    await run.injectFaults(progress)
    await run.endFaults()
    return run.outcome()
  },
}

/** One peer of the simulation with its dispatchers. */
interface DispatchNode {
  readonly work: Dispatcher
  /** Earlier dispatchers of the peer that are still stopping. */
  readonly stopping: Set<Dispatcher>
  isUp: boolean
}

class DispatchRun {
  readonly sim: Simulation
  readonly #beside: Release | undefined
  readonly #random: Random
  readonly #check: Dispatch
  readonly #found: Violation[] = []
  readonly #kinds: readonly Kind[]
  readonly #steps: number
  readonly #everyMs: number
  readonly #nodes: DispatchNode[] = []
  readonly #without: readonly string[]
  readonly #codes = new Map<string, number>()
  readonly #tookMs: number[] = []
  readonly #beganMs: number
  #isWell = false
  #calls = 0
  #executions = 0
  #taken = 0

  constructor(settings: Settings, beside: Release | undefined) {
    const random = seededRandom(settings.seed).fork('dispatch')
    this.#random = random
    this.#without = settings.without
    const peers = settings.peers ?? 3 + random.below(8)
    const loss = settings.loss ?? (happens(random, 0.5) ? random.unit() * 0.1 : 0)
    const { seed, latencyMs = [0.5, 1.5] as const } = settings
    this.#beside = beside
    this.sim = new Simulation({ peers, seed, loss, latencyMs, releaseOf: mixedReleases(seed, beside) })
    this.#beganMs = this.sim.now()
    this.#check = new Dispatch({
      nowMs: () => this.sim.now(),
      report: (invariant, who, expected, found) =>
        void this.#found.push({ invariant, atMs: this.sim.now(), peers: who, expected, found }),
    })
    const mixture = kinds.filter((kind) => kind === 'restart' || !happens(random, 0.35))
    this.#kinds = mixture.filter((kind) => !settings.without.includes(kind))
    this.#everyMs = 5 + random.below(60)
    this.#steps = Math.min(settings.steps ?? Infinity, Math.round((10_000 + random.below(20_000)) / this.#everyMs))
    for (let i = 0; i < peers; i++) this.#nodes.push(this.#node(i))
  }

  /** Carries out all steps: calls, and faults between them. */
  async injectFaults(progress: (line: string) => void): Promise<void> {
    for (; this.#taken < this.#steps; this.#taken++) {
      const dice = this.#random.fork(String(this.#taken))
      await this.sim.run(this.#everyMs * 2 * dice.unit())
      this.#sweep()
      const index = dice.below(this.#nodes.length)
      if (happens(dice, 0.9)) this.#callFrom(index, dice)
      else this.#step(pick(dice, this.#kinds), index, dice)
      progress(`${this.#taken} of ${this.#steps} steps, ${this.#check.settled} calls settled`)
    }
  }

  /** Ends all faults, waits for the calls to end, and checks that every service still works. */
  async endFaults(): Promise<void> {
    this.sim.heal()
    this.sim.network.set({ latencyMs: [0.5, 1.5], loss: 0, duplication: 0, reordering: 0, corruption: 0 })
    for (const [index, { isUp }] of this.#nodes.entries()) if (!isUp) this.#restart(index)
    await this.sim.run(quietMs)
    this.#sweep()
    for (const [index, node] of this.#nodes.entries()) this.#check.quiet(this.#name(index), this.#gauges(node))
    const task: Task = { id: 0, ms: 1 }
    const asked = this.#nodes.flatMap(({ work }) => services.map((service) => work.request(service, task)))
    let answered = 0
    for (const call of asked)
      call.then(
        () => answered++,
        () => undefined,
      )
    await this.sim.run(1_000)
    this.#isWell = answered === asked.length
  }

  outcome(): Outcome {
    const figures: Outcome['figures'] = {
      peers: this.#nodes.length,
      steps: this.#taken,
      calls: this.#calls,
      begun: this.#executions,
      outcomes: Object.fromEntries([...this.#codes].sort(([a], [b]) => (a < b ? -1 : 1))),
      p50Ms: rounded(quantile(this.#tookMs, 0.5)),
      maxMs: rounded(quantile(this.#tookMs, 1)),
    }
    return {
      figures,
      violations: [...this.#found, ...this.sim.violations],
      isConverged: this.#isWell,
      virtualMs: this.sim.now() - this.#beganMs,
      trace: this.sim.trace,
      curve: growth(
        this.#tookMs.toSorted((a, b) => a - b),
        this.#tookMs.length,
      ),
    }
  }

  #node(index: number): DispatchNode {
    const work = this.#dispatcher(index, { maxPending: pendingMax })
    for (const service of services) this.#serve(index, work, service)
    return { work, stopping: new Set(), isUp: true }
  }

  /** Creates a dispatcher of the same release as the peer. */
  #dispatcher(index: number, options?: DispatcherOptions): Dispatcher {
    const peer = this.sim.peers[index] as Telepathine
    const isBeside = this.#beside !== undefined && peer instanceof this.#beside.Telepathine
    return new (isBeside ? this.#beside : present).Dispatcher(peer, options)
  }

  #serve(index: number, work: Dispatcher, service: keyof typeof slots): void {
    const [concurrency, queue] = slots[service]
    const peer = this.sim.peers[index] as Telepathine
    work.serve(
      service,
      async ({ id, ms, fails, padding }: Task, call: Call) => {
        if (id !== 0) {
          this.#executions++
          this.#check.executed(id, peer.name)
        }
        if (ms > 0) await new Promise<void>((resolve) => peer.after(ms, () => resolve()))
        if (fails) throw new Error(`as asked, ${call.attempt}`)
        return padding === undefined ? { id } : { id, padding }
      },
      { concurrency, queue },
    )
  }

  #restart(index: number): void {
    this.#check.abandoned(this.#name(index))
    this.sim.restart(index)
    this.#nodes[index] = this.#node(index)
  }

  #name(index: number): string {
    return (this.sim.peers[index] as Telepathine).name
  }

  #gauges({ work, stopping }: DispatchNode): Gauges {
    const { pending, inflight, heldBytes } = work.stats
    const slotsMax = services.reduce((sum, service) => sum + slots[service][0] + slots[service][1], 0)
    const dispatchers = 1 + stopping.size
    // the dispatchers of one peer share all gauges except their admission queues
    const waiting = [work, ...stopping].reduce((sum, { stats }) => sum + stats.waiting, 0)
    return {
      pending,
      waiting,
      pendingMax: pendingMax * dispatchers,
      inflight,
      inflightMax: slotsMax * dispatchers,
      heldBytes,
      heldBytesMax: 256 << 20,
    }
  }

  #sweep(): void {
    for (const [index, node] of this.#nodes.entries()) {
      if (node.isUp) this.#check.swept(this.#name(index), this.#gauges(node))
    }
  }

  #callFrom(index: number, dice: Random): void {
    const { work, isUp } = this.#nodes[index] as DispatchNode
    if (!isUp) return
    for (let i = dice.below(happens(dice, 0.1) ? callsMax : 4); i >= 0; i--) {
      const id = ++this.#calls
      const timeout = 1 + dice.below(timeoutMsMax)
      const idempotent = happens(dice, 0.3)
      const isLarge = happens(dice, 0.03)
      const controller = happens(dice, 0.1) ? new AbortController() : undefined
      const options: CallOptions = { timeout, idempotent, wait: happens(dice, 0.3) }
      if (happens(dice, 0.2)) options.probe = 2 + dice.below(2)
      if (controller !== undefined) options.signal = controller.signal
      const task: Task = {
        id,
        ms: happens(dice, 0.3) ? 0 : dice.below(300),
        fails: happens(dice, 0.05),
        padding: isLarge ? new Uint8Array(dice.below(400_000)) : undefined,
      }
      const beganMs = this.sim.now()
      const peer = this.sim.peers[index]
      const caller = this.#name(index)
      this.#check.made({ id, caller, idempotent, dueMs: beganMs + timeout })
      const settles = (outcome: string, settled: Parameters<Dispatch['settles']>[1]): void => {
        // ignore outcomes of an instance that a restart has replaced
        if (this.sim.peers[index] !== peer) return
        this.#codes.set(outcome, (this.#codes.get(outcome) ?? 0) + 1)
        this.#tookMs.push(this.sim.now() - beganMs)
        this.#check.settles(id, settled)
      }
      work.request<{ id: number }>(pick(dice, services) ?? 'quick', task, options).then(
        (value) => settles('ok', { value: value.id }),
        (error: CallError) => settles(error.code, { code: error.code, maybeExecuted: error.maybeExecuted }),
      )
      if (controller !== undefined) this.sim.peers[index]?.after(dice.below(200), () => controller.abort())
    }
  }

  #step(kind: Kind | undefined, index: number, dice: Random): void {
    const node = this.#nodes[index] as DispatchNode
    const other = dice.below(this.#nodes.length)
    const { network } = this.sim
    switch (kind) {
      case 'restart':
        return node.isUp ? undefined : this.#restart(index)
      case 'partition':
        return this.sim.partition(shuffle(dice, [...this.#nodes.keys()]).slice(0, 1 + other))
      case 'cut':
        return network.link(index, other, pick(dice, cuts) ?? {})
      case 'clog':
        return network.clog(index, other, dice.below(3_000))
      case 'weather': {
        const leastMs = dice.unit() * 10
        const loss = this.#without.includes('loss') ? 0 : dice.unit() * 0.2
        return network.set({ latencyMs: [leastMs, leastMs + dice.unit() * 30], loss })
      }
      case 'heal':
        return this.sim.heal()
      default:
        if (node.isUp && kind !== undefined) this.#stepOf(kind, index, node, dice)
    }
  }

  #stepOf(kind: Kind, index: number, node: DispatchNode, dice: Random): void {
    switch (kind) {
      case 'crash':
      case 'vanish':
        node.isUp = false
        this.#check.abandoned(this.#name(index))
        return this.sim.crash(index, { silent: kind === 'vanish' })
      case 'leave':
        node.isUp = false
        return void this.sim.peers[index]?.stop()
      case 'pause': {
        const ms = dice.below(2_000)
        this.#check.stalls(this.#name(index), this.sim.now() + ms)
        return this.sim.pause(index, ms)
      }
      case 'withdraw': {
        // stopping a second dispatcher withdraws only its own services, and does not affect the first
        const second = this.#dispatcher(index)
        second.serve(`visit ${this.#taken}`, () => 1)
        return void second.stop({ grace: dice.below(500) })
      }
      case 'stop': {
        const { work, stopping } = node
        stopping.add(work)
        void work.stop({ grace: dice.below(500) }).then(() => stopping.delete(work))
        this.#nodes[index] = { ...this.#node(index), stopping }
        return
      }
      default:
    }
  }
}

/** Argument of a call: the worker waits for `ms`, then fails or returns `id` and `padding`. */
interface Task {
  readonly id: number
  readonly ms: number
  readonly fails?: boolean
  readonly padding?: Uint8Array | undefined
}
