/**
 * Generates a random test plan for durable jobs. Each plan includes only a random subset of the commands and faults.
 */
import { randomChance, pick, seededRandom, shuffle, type Random } from '../../../lib/common/pure/random.js'
import { scheduleIds, type Command, type Fault, type JobStep, type Plan, type Step, type World } from './plan.js'
import { withStopVariation } from '../shutdown.js'

const features = ['after', 'dedupe', 'cancel', 'retry', 'pause', 'limit', 'schedule', 'lock', 'killer'] as const
const faults = ['crash', 'stop', 'stall', 'cut', 'away', 'fail', 'jump', 'outage'] as const

type Feature = (typeof features)[number]
type FaultKind = (typeof faults)[number]

const dayMs = 86_400_000

export function generatePlan(seed: number): Plan {
  const random = seededRandom(seed)
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const chosen = shuffle(random, [...features]).slice(0, oneOf(1, 1, 2, 2, 3, features.length))
  const world: World = {
    seed,
    machines: oneOf(1, 2, 2, 3, 3, 4),
    keepMs: oneOf(3_600_000, 3_600_000, 30_000, 2_000),
    latencyMs: oneOf([0, 0], [0.1, 1], [1, 20], [5, 60]),
    names: { a: oneOf(1, 4, 256), ...(randomChance(random, 0.5) && { [`b/${'ü'.repeat(40)}`]: oneOf(1, 4, 256) }) },
    leads: chosen.includes('lock'),
  }
  const kinds = shuffle(random, [...faults]).slice(0, oneOf(0, 1, 1, 2, 3, faults.length))
  const generator = new DurableStepGenerator(world, chosen, kinds, random.fork('steps'))
  const steps = withBoundedCatchUp(generator.generate(oneOf(20, 60, 150)))
  return { world, steps: randomChance(random, 0.5) ? withGroups(world, steps, random.fork('groups')) : steps }
}

/**
 * Limits forward clock jumps to ten minutes if a schedule runs all of its missed times. A month's worth would be
 * hundreds of thousands of jobs, which take hours to simulate and check.
 */
function withBoundedCatchUp(steps: Step[]): Step[] {
  if (!steps.some((step) => step.op === 'schedule' && step.missed === 'all')) return steps
  return steps.map((step) => (step.op === 'jump' ? { ...step, byMs: Math.min(step.byMs, 600_000) } : step))
}

/** Puts most jobs in groups, and adds concurrency limits: at the start, and now and then after a wait. */
function withGroups(world: World, steps: readonly Step[], random: Random): Step[] {
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const share = (name: string): Step => {
    const limits = { concurrency: oneOf(0, 0, 1, 3), groupConcurrency: oneOf(0, 1, 1, 2) }
    return { op: 'share', name, ...limits, machine: random.below(world.machines) }
  }
  const names = Object.keys(world.names)
  const changed = steps.flatMap((step): Step[] => {
    if (step.op === 'enqueue') return [{ ...step, group: oneOf('busy', 'busy', 'busy', 'quiet', 'rare', undefined) }]
    return step.op === 'wait' && randomChance(random, 0.03) ? [step, share(oneOf(...names))] : [step]
  })
  return [...names.map(share), { op: 'wait', ms: 200 }, ...changed]
}

class DurableStepGenerator {
  readonly #world: World
  readonly #features: readonly Feature[]
  readonly #faults: readonly FaultKind[]
  readonly #random: Random
  readonly #steps: Step[] = []
  /**
   * The command that created each schedule, by ID. It is reused so that a schedule never changes, which lets the checks
   * compute all of its scheduled times.
   */
  readonly #schedules = new Map<string, Command>()
  readonly #dedupedJobs = new Set<number>()
  #jobCount = 0
  #poisonJobsLeft: number

  constructor(world: World, chosen: readonly Feature[], kinds: readonly FaultKind[], random: Random) {
    this.#world = world
    this.#features = chosen
    this.#faults = kinds
    this.#random = random
    this.#poisonJobsLeft = chosen.includes('killer') ? this.#oneOf(1, 1, 1, 3) : 0
  }

  generate(length: number): Step[] {
    const random = this.#random
    for (let i = 0; i < length; i++) {
      const machine = random.below(this.#world.machines)
      const chance = random.unit()
      if (this.#poisonJobsLeft > 0 && randomChance(random, 0.1)) this.#addPoisonJob(machine)
      else if (chance < 0.35)
        for (let n = this.#oneOf(1, 1, 1, 3, 12); n > 0; n--) this.#addStep(machine, this.#createJob())
      else if (chance < 0.75) this.#addStep(machine, this.#createCommand())
      else if (chance < 0.9) this.#addFault(machine)
      else this.#addStep(machine, { op: 'start' })
      this.#addWait(this.#oneOf(0, 0, 1, 10, 40, 200, 1_000, 3_000))
    }
    return this.#steps
  }

  #createJob(): Command {
    const step = this.#createPlainJob()
    if (!this.#features.includes('dedupe') || randomChance(this.#random, 0.3)) return step
    this.#dedupedJobs.add(step.job)
    const dedupe = { id: this.#oneOf('x', 'x', 'y'), replace: randomChance(this.#random, 0.5) }
    return { ...step, isKeyed: false, after: [], dedupe }
  }

  #createPlainJob(): JobStep {
    const hasAfter = this.#features.includes('after') && this.#jobCount > 0 && randomChance(this.#random, 0.5)
    const after = hasAfter ? Array.from({ length: this.#oneOf(1, 1, 3) }, () => this.#pickRecentJob()) : []
    return {
      op: 'enqueue',
      job: this.#jobCount++,
      name: this.#pickJobName(),
      delay: this.#oneOf(0, 0, 0, 0, 500, 8_000),
      attempts: this.#oneOf(1, 2, 5),
      priority: this.#oneOf(0, 0, 0, 7),
      isKeyed: randomChance(this.#random, 0.3),
      after: after.filter((job) => !this.#dedupedJobs.has(job)),
      ...(randomChance(this.#random, 0.1) && { expiresInMs: this.#oneOf(50, 3_000) }),
      takesMs: this.#oneOf(0, 0, 5, 100, 1_500),
      throws: this.#oneOf(0, 0, 0, 0, 1, 5),
      heeds: randomChance(this.#random, 0.6),
    }
  }

  /**
   * Adds a poison job, which kills its workers, with healthy jobs before and after it. Sometimes one of the healthy
   * jobs runs for over a minute, to exceed the time for which one quarantined job can block the next.
   */
  #addPoisonJob(machine: number): void {
    this.#poisonJobsLeft--
    const healthy = { delay: 0, attempts: 5, throws: 0, takesMs: 1_500 }
    const [before, after] = [this.#oneOf(0, 1, 6), this.#oneOf(0, 3, 12)]
    if (randomChance(this.#random, 0.3))
      this.#addStep(machine, { ...this.#createPlainJob(), ...healthy, takesMs: 70_000 })
    for (let n = -before; n <= after; n++) {
      const kills = n === 0 && { isKeyed: false, killsInMs: this.#oneOf(0, 0, 5, 700) }
      this.#addStep(machine, { ...this.#createPlainJob(), ...healthy, ...kills })
    }
  }

  #createCommand(): Command {
    const feature = pick(this.#random, this.#features)
    switch (feature) {
      case 'cancel':
        return { op: 'cancel', job: this.#pickRecentJob() }
      case 'retry':
        return { op: this.#oneOf('retry', 'retry', 'discard'), job: this.#pickRecentJob() }
      case 'pause':
        return { op: this.#oneOf('pause', 'resume'), name: this.#pickJobName() }
      case 'limit':
        return { op: 'limit', name: this.#pickJobName(), perSecond: this.#oneOf(0, 1, 2, 5, 50) }
      case 'lock':
        return {
          op: 'lock',
          name: this.#oneOf('one', 'two'),
          takesMs: this.#oneOf(0, 50, 4_000),
          wait: this.#oneOf(0, 100, 9_000),
        }
      case 'schedule':
        return this.#getScheduleCommand(this.#oneOf(...scheduleIds))
      default:
        return this.#createJob()
    }
  }

  #getScheduleCommand(id: string): Command {
    const command = this.#schedules.get(id) ?? {
      op: 'schedule',
      id,
      everyMs: this.#oneOf(1_000, 3_000, 7_000, 20_000),
      missed: this.#oneOf('last', 'all', 'none'),
      overlap: this.#oneOf('allow', 'allow', 'skip'),
      takesMs: this.#oneOf(0, 100, 4_000),
    }
    this.#schedules.set(id, command)
    return command
  }

  #addFault(machine: number): void {
    const op = pick(this.#random, this.#faults)
    const ms = this.#oneOf(30, 1_000, 4_000, 15_000)
    if (op === undefined) return
    if (op === 'outage') this.#addOutage(machine)
    else if (op === 'fail') this.#addStep(machine, { op, ms, failures: this.#oneOf(0.05, 0.3, 0.8) })
    else if (op === 'jump') this.#addStep(machine, { op, ms, byMs: this.#oneOf(-dayMs, -4_000, 4_000, 30 * dayMs) })
    else if (op !== 'crash' && op !== 'stop') this.#addStep(machine, { op, ms })
    else {
      this.#addStep(machine, op === 'crash' ? { op } : { op, grace: this.#oneOf(0, 200, 5_000) })
      this.#addWait(this.#oneOf(0, 100, ms))
      if (randomChance(this.#random, 0.8)) this.#addStep(machine, { op: 'start' })
    }
  }

  /** Terminates all processes, so that scheduled occurrences are missed. */
  #addOutage(first: number): void {
    const machines = Array.from({ length: this.#world.machines }, (_, machine) => machine)
    for (const machine of machines)
      this.#addStep(machine, this.#oneOf<Fault>({ op: 'crash' }, { op: 'stop', grace: 200 }))
    this.#addWait(this.#oneOf(8_000, 15_000, 45_000))
    for (const machine of this.#oneOf([first], machines)) this.#addStep(machine, { op: 'start' })
    this.#addWait(this.#oneOf(0, 4_000))
  }

  #addStep(machine: number, step: Command | Fault): void {
    this.#steps.push({ ...(step.op === 'stop' ? withStopVariation(step, this.#steps.length) : step), machine })
  }

  #addWait(ms: number): void {
    if (ms > 0) this.#steps.push({ op: 'wait', ms })
  }

  #pickRecentJob(): number {
    return Math.max(0, this.#jobCount - 1 - this.#random.below(this.#oneOf(1, 4, 20)))
  }

  #pickJobName(): string {
    return this.#oneOf(...Object.keys(this.#world.names))
  }

  #oneOf<T>(...items: T[]): T {
    return pick(this.#random, items) as T
  }
}
