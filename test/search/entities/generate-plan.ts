/** Generates a random test plan for entities. Each plan includes only a random subset of the methods and faults. */
import { randomChance, pick, seededRandom, shuffle, type Random } from '../../../lib/common/pure/random.js'
import {
  recoveryTimeMs,
  type CallStep,
  type Command,
  type Fault,
  type Method,
  type Plan,
  type Step,
  type World,
} from './plan.js'
import { withStopVariation } from '../shutdown.js'

const features = ['delete', 'throw', 'keep', 'slow', 'abort'] as const
const faults = ['crash', 'stop', 'outage', 'stall', 'cut', 'refuse', 'away', 'fail', 'slow', 'late', 'jump'] as const

type Feature = (typeof features)[number]
type FaultKind = (typeof faults)[number] | 'deploy'

const gracefulStop: Fault = { op: 'stop', grace: 10_000, waits: true }

export function generatePlan(seed: number): Plan {
  const random = seededRandom(seed)
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const isDuel = randomChance(random, 0.4)
  const hasQueue = isDuel || randomChance(random, 0.7)
  const isGraceful = randomChance(random, hasQueue ? 0.15 : 0.6)
  const machines = isDuel ? oneOf(2, 2, 3) : oneOf(isGraceful ? 2 : 1, 2, 2, 3, 3, 4, 5)
  const world: World = {
    seed,
    machines,
    hosts: machines > 2 && randomChance(random, 0.3) ? machines - 1 : machines,
    keys: isDuel ? oneOf(1, 2, 4) : oneOf(1, 2, 4, 12),
    hasQueue,
    provesExits: randomChance(seededRandom(seed).fork('exits'), 0.25),
    latencyMs: oneOf([0, 0], [0.1, 1], [0.1, 1], [1, 20], [5, 60]),
    leaseMS: oneOf(2_000, 5_000, 5_000),
    waitForLease: hasQueue && randomChance(random, isDuel ? 0.2 : 0.4),
    idleMS: oneOf(20, 500, 4_000, 600_000),
    maxWaiting: oneOf(10_000, 10_000, 10_000, 5),
    hookMs: oneOf(0, 0, 3, 200),
    hooksWrite: randomChance(random, 0.3),
    nests: randomChance(seededRandom(seed).fork('nests'), 0.3),
    skewMs: oneOf(0, 0, -4_000, 86_400_000),
  }
  if (randomChance(seededRandom(seed).fork('surge'), 0.15)) return generateOverloadPlan(world, random)
  const chosen = shuffle(random, [...features]).slice(0, oneOf(0, 1, 2, 3, features.length))
  const some = shuffle<FaultKind>(random, [...faults, 'deploy']).slice(0, oneOf(1, 1, 2, 2, 3, 4, faults.length + 1))
  const script = new EntityStepGenerator(world, chosen, isGraceful ? ['deploy'] : some, random.fork('steps'))
  return { world, steps: isDuel ? script.generateOwnershipConflicts(oneOf(2, 5)) : script.generate(oneOf(10, 20, 40)) }
}

/**
 * Generates a plan in which slow methods or a slow queue temporarily overload one key. It has no other faults, which
 * could mask the recovery.
 */
function generateOverloadPlan(baseWorld: World, random: Random): Plan {
  const oneOf = <T>(...items: T[]): T => pick(random, items) as T
  const world = { ...baseWorld, keys: 3, nests: false, maxWaiting: 10_000, maxPending: oneOf(30, 10_000) }
  // Without a queue, hosts wait for their seed peers at startup, so start the overload after that.
  const steps: Step[] = [{ op: 'wait', ms: 6_000 }]
  for (let left = oneOf(1, 2); left > 0; left--) {
    const isQueue = world.hasQueue && randomChance(random, 0.5)
    const timeout = isQueue ? Math.max(world.leaseMS, oneOf(2_000, 5_000)) : oneOf(2_000, 5_000, 30_000)
    let ms = timeout * oneOf(1, 2.5)
    if (isQueue) {
      const byMs = oneOf(150, 400, 3_000)
      for (let machine = 0; machine < world.machines; machine++) steps.push({ op: 'slow', machine, ms, byMs })
      // Responses that are already in flight are still slow after the fault ends.
      ms += 2 * byMs
    }
    const [slowMs, takesMs] = [isQueue ? 0 : timeout * oneOf(0.15, 0.6, 3), timeout * oneOf(0, 0.05, 0.3)]
    const [machine, key, everyMs] = [random.below(world.machines), random.below(2), timeout / oneOf(10, 40)]
    steps.push({ op: 'surge', machine, key, ms, slowMs, takesMs, heeds: randomChance(random, 0.5), timeout, everyMs })
    steps.push({ op: 'wait', ms: ms + recoveryTimeMs({ timeout, takesMs }) + 2 * timeout })
  }
  return { world, steps }
}

class EntityStepGenerator {
  readonly #world: World
  readonly #features: readonly Feature[]
  readonly #faults: readonly FaultKind[]
  readonly #random: Random
  readonly #methods: Method[] = ['read', 'read', 'read', 'write', 'write', 'write']
  readonly #steps: Step[] = []

  constructor(world: World, chosen: readonly Feature[], kinds: readonly FaultKind[], random: Random) {
    this.#random = random
    this.#faults = kinds
    this.#features = chosen
    this.#world = world
    for (const method of ['delete', 'throw', 'keep'] as const) if (chosen.includes(method)) this.#methods.push(method)
    if (chosen.includes('keep')) this.#methods.push('release')
  }

  generate(length: number): Step[] {
    for (let n = this.#oneOf(0, 1, 4); n > 0; n--) this.#addListener()
    for (let left = length; left > 0; left--) {
      const chance = this.#random.unit()
      if (chance < 0.4)
        for (let n = this.#oneOf(1, 1, 3, 12); n > 0; n--) this.#addStep(this.#randomMachine(), this.#createCall())
      else if (chance < 0.5) this.#addLoad(this.#randomMachine(), this.#oneOf(300, 3_000))
      else if (chance < 0.6) this.#addListener()
      else if (chance < 0.9) this.#addFault(this.#randomMachine())
      else this.#addStep(this.#randomMachine(), { op: 'start' })
      this.#addWait(this.#oneOf(0, 0, 1, 10, 40, 200, 1_000, 3_000))
    }
    // End with a handoff and make no more calls after it, so that only the entities that used `keepOpen` reopen.
    if (this.#features.includes('keep')) {
      this.#addWait(20_000)
      this.#addStep(
        this.#randomMachine(),
        this.#faults.includes('crash') ? this.#createExitStep('crash') : gracefulStop,
      )
    }
    return this.#steps
  }

  /**
   * Generates steps in which an entity's owner loses its lease while all processes are calling its keys. Random faults
   * alone rarely produce two simultaneous owners.
   */
  generateOwnershipConflicts(count: number): Step[] {
    const { leaseMS, waitForLease } = this.#world
    for (let left = count; left > 0; left--) {
      const machine = this.#randomMachine()
      this.#addListener()
      for (let n = this.#oneOf(1, 4); n > 0; n--) this.#addStep(this.#randomMachine(), this.#createCall())
      this.#addWait(this.#oneOf(0, 300) + this.#random.below(1_000))
      const queueFault = this.#oneOf('slow', 'late', undefined)
      if (queueFault !== undefined)
        this.#addStep(machine, { op: queueFault, ms: 2_000, byMs: this.#oneOf(30, 150, 600) })
      const op = this.#oneOf<'refuse' | 'stall' | 'cut'>('refuse', 'refuse', 'stall', 'cut')
      const ms = op !== 'refuse' || waitForLease ? leaseMS + 4_000 : this.#oneOf(300, 1_500)
      const fault = op === 'refuse' ? { op, ms, isMutual: true } : { op, ms }
      // Sometimes start the fault before the load. In that case, adding the same fault again below has no effect.
      if (op === 'refuse' && randomChance(this.#random, 0.5)) this.#addStep(machine, fault)
      for (const caller of this.#allMachines()) this.#addLoad(caller, op === 'refuse' ? 1_200 : ms + 300, 40)
      this.#addWait(this.#random.below(100))
      if (op === 'stall') this.#startReads(machine)
      this.#addStep(machine, fault)
      if (op === 'cut') {
        this.#addWait(this.#oneOf(0, 3_000))
        this.#addStep(machine, { op: 'away', ms })
      }
      this.#addWait(ms + this.#oneOf(500, 3_000))
      // Restart the hosts to reset their failure detection. A host assumes that a refused connection means a dead peer,
      // but stops doing so once that assumption has proved wrong.
      if (op === 'refuse') this.#addGracefulRestarts(this.#allMachines())
    }
    return this.#steps
  }

  /**
   * Adds slow reads that are still running when the next step starts. Their timeout is long enough to outlast a stall.
   */
  #startReads(machine: number): void {
    for (let key = 0; key < this.#world.keys; key++) {
      this.#addStep(machine, { op: 'call', key, method: 'read', takesMs: 100, heeds: false, timeout: 20_000 })
    }
    this.#addWait(50)
  }

  #createCall(): CallStep {
    const isSlow = this.#features.includes('slow')
    const aborts = this.#features.includes('abort')
    return {
      op: 'call',
      key: this.#random.below(this.#world.keys),
      method: this.#oneOf(...this.#methods),
      takesMs: isSlow ? this.#oneOf(0, 0, 5, 100, 100, 1_500, 1_500, 7_000, 40_000) : this.#oneOf(0, 0, 5),
      heeds: randomChance(this.#random, 0.5),
      timeout: aborts ? this.#oneOf(3, 50, 1_000, 10_000) : this.#oneOf(10_000, 20_000),
      ...(aborts && randomChance(this.#random, 0.3) && { abortMs: this.#oneOf(0, 2, 50) }),
    }
  }

  #addLoad(machine: number, ms: number, calls = this.#oneOf(10, 30, 60)): void {
    // Sometimes generate only reads, to keep a stale entity instance open. A write would close the instance if another
    // peer has taken over the entity.
    const methods = this.#oneOf(this.#methods, this.#methods, ['read' as const])
    const everyMs = Math.max(2, ms / calls)
    this.#addStep(machine, { op: 'load', ms, everyMs, methods, takesMs: this.#oneOf(0, 0, 5, 30) })
  }

  #addListener(): void {
    const key = this.#random.below(this.#world.keys)
    this.#addStep(this.#randomMachine(), {
      op: 'listen',
      key,
      ...(randomChance(this.#random, 0.3) && { ms: this.#oneOf(5, 4_000) }),
    })
  }

  #addFault(machine: number): void {
    const op = this.#oneOf(...this.#faults)
    const { leaseMS } = this.#world
    const ms = this.#oneOf(30, 1_000, Math.round(leaseMS * (0.6 + this.#random.unit())), 2 * leaseMS, 15_000)
    // Most race conditions require calls to be in flight when the fault starts or ends.
    for (const caller of [machine, this.#randomMachine()]) {
      if (randomChance(this.#random, 0.6)) this.#addLoad(caller, this.#oneOf(300, ms + 1_000))
    }
    this.#addWait(this.#oneOf(0, 20, 100))
    if (op === 'deploy') this.#addRollingDeploy()
    else if (op === 'outage') this.#addOutage()
    else if (op === 'crash' || op === 'stop') this.#addRestart(machine, op, ms)
    else if (op === 'refuse') this.#addStep(machine, { op, ms, isMutual: randomChance(this.#random, 0.7) })
    else if (op === 'jump')
      this.#addStep(machine, { op, ms, byMs: this.#oneOf(-86_400_000, -4_000, 4_000, 86_400_000) })
    else if (op === 'stall' || op === 'cut') this.#addStep(machine, { op, ms })
    else this.#addQueueFault(machine, op, ms)
  }

  #addQueueFault(machine: number, op: 'away' | 'fail' | 'slow' | 'late', ms: number): void {
    const [failures, byMs] = [this.#oneOf(0.05, 0.3, 0.8), this.#oneOf(100, 1_000, 6_000)]
    for (const each of this.#oneOf([machine], [machine], this.#allMachines())) {
      this.#addStep(each, op === 'away' ? { op, ms } : op === 'fail' ? { op, ms, failures } : { op, ms, byMs })
    }
  }

  #addRestart(machine: number, how: 'crash' | 'stop', ms: number): void {
    this.#addStep(machine, this.#createExitStep(how))
    this.#addWait(this.#oneOf(0, 100, ms))
    if (randomChance(this.#random, 0.8)) this.#addStep(machine, { op: 'start' })
  }

  #addGracefulRestarts(machines: readonly number[]): void {
    for (const machine of machines)
      for (const step of [gracefulStop, { op: 'start' } as const]) this.#addStep(machine, step)
    this.#addWait(300)
  }

  /** Performs a rolling deploy of some processes, replacing each one after the previous one has joined. */
  #addRollingDeploy(): void {
    for (const machine of shuffle(this.#random, this.#allMachines()).slice(0, this.#oneOf(1, 2, 5))) {
      this.#addLoad(this.#randomMachine(), 500)
      this.#addStep(machine, gracefulStop)
      this.#addWait(this.#oneOf(0, 5, 300))
      this.#addStep(machine, { op: 'start' })
      this.#addLoad(this.#oneOf(machine, this.#randomMachine()), 500)
      this.#addWait(this.#oneOf(60, 300, 2_000))
    }
  }

  /** Terminates all processes, and then restarts them. */
  #addOutage(): void {
    for (const machine of this.#allMachines())
      this.#addStep(machine, this.#createExitStep(this.#oneOf('crash', 'stop')))
    this.#addWait(this.#oneOf(0, 500, 15_000))
    for (const machine of this.#allMachines()) this.#addStep(machine, { op: 'start' })
  }

  #createExitStep(op: 'crash' | 'stop'): Fault {
    if (op === 'crash') return { op, isSilent: randomChance(this.#random, 0.4) }
    return { op, grace: this.#oneOf(0, 200, 10_000), waits: randomChance(this.#random, 0.3) }
  }

  #allMachines(): number[] {
    return [...Array(this.#world.machines).keys()]
  }

  #randomMachine(): number {
    return this.#random.below(this.#world.machines)
  }

  #oneOf<T>(...items: T[]): T {
    return items[this.#random.below(items.length)] as T
  }

  #addWait(ms: number): void {
    if (ms !== 0) this.#steps.push({ op: 'wait', ms })
  }

  #addStep(machine: number, step: Command | Fault): void {
    this.#steps.push({
      ...(step.op === 'stop' ? withStopVariation(step, this.#steps.length, step !== gracefulStop) : step),
      machine,
    })
  }
}
