import { inspect } from 'node:util'
import { TelepathineError } from '../../../lib/common/errors.js'
import { randomChance, seededRandom, type Random } from '../../../lib/common/pure/random.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import type { EngineValues } from '../../../lib/queue/engine.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { openQueue, type MemoryQueue, type QueueFaults } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/simulation.js'
import { ActiveFaults } from '../active-faults.js'
import { EntityHistory } from './history.js'
import type { Plan, Step, TimedFault } from './plan.js'
import { EntityProgram, type EntityContext } from './program.js'

/** After the last fault and the last call, the cluster has this long to recover. */
const recoveryTimeoutMs = 15_000

/** Runs a plan, removes all faults, waits for recovery, and then calls every key from every process. */
export async function executePlan(plan: Plan): Promise<EntityHistory> {
  const operator = new EntityOperator(plan, plan.world.hasQueue ? await openQueue('memory:') : undefined)
  const { history, now } = operator.context
  const crashed = (error: unknown): void => void history.errors.push({ at: now(), message: inspect(error) })
  process.on('uncaughtException', crashed)
  await operator
    .run()
    .catch(crashed)
    .finally(() => process.off('uncaughtException', crashed))
  return history
}

class EntityOperator {
  readonly context: EntityContext
  readonly #steps: readonly Step[]
  readonly #sim: Simulation
  readonly #random: Random
  /** The faults that are currently active, by kind and machine. */
  readonly #activeFaults: ActiveFaults
  readonly #programs: EntityProgram[]
  /** The maximum write delay for each machine that currently has a `late` fault. */
  readonly #maxWriteDelayMs = new Map<number, number>()

  constructor({ world, steps }: Plan, queue: MemoryQueue | undefined) {
    const sim = new Simulation({ peers: world.machines, seed: world.seed })
    const start = sim.now()
    let last = 0
    const now = (): number => (last = Math.max(last + 1e-7, sim.now() - start))
    this.#steps = steps
    this.#sim = sim
    this.#random = seededRandom(world.seed).fork('operator')
    this.#activeFaults = new ActiveFaults(sim)
    this.context = { world, queue, history: new EntityHistory(), random: this.#random.fork('loads'), now }
    sim.skewClock(0, world.skewMs)
    queue?.setFaults({ latencyMs: world.latencyMs })
    this.#programs = sim.peers.map((peer, machine) => this.#createProgram(machine, peer))
  }

  async run(): Promise<void> {
    const { world, history, now } = this.context
    const activeFaults = this.#activeFaults
    await activeFaults.wait(1_000)
    for (const step of this.#steps) await this.#performStep(step)
    await activeFaults.wait(Math.max(0, ...history.faults.map(({ to }) => to - now())))
    await this.#waitUntil(() => this.#programs.every(({ isIdle }) => isIdle))
    for (const machine of this.#programs.keys()) await this.#performStep({ op: 'start', machine })
    await activeFaults.wait(recoveryTimeoutMs)
    history.healedAt = now()
    for (const program of this.#programs) {
      for (const method of ['read', 'write'] as const) {
        const usual = { op: 'call', method, takesMs: 0, heeds: true, timeout: 5_000 } as const
        const calls = Array.from({ length: world.keys }, (_, key) => program.call({ ...usual, key }))
        await this.#waitUntil(() => calls.every(({ to }) => to < Infinity))
      }
    }
    await activeFaults.wait(1_000)
    history.violations.push(...this.#sim.violations)
  }

  /**
   * Advances time until `isDone` returns true. It gives up after two minutes, and the checks then report whatever
   * didn't finish.
   */
  async #waitUntil(isDone: () => boolean): Promise<void> {
    for (let ms = 0; ms < 120_000 && !isDone(); ms += 10) await this.#activeFaults.wait(10)
  }

  async #performStep(step: Step): Promise<void> {
    if (step.op === 'wait') return this.#activeFaults.wait(step.ms)
    const { machine } = step
    const program = this.#programs[machine] as EntityProgram
    if (step.op === 'start') {
      if (program.isRunning) return
      await this.#activeFaults.wait(0)
      program.recordExit(true)
      this.#programs[machine] = this.#createProgram(machine, this.#sim.restart(machine))
      return this.#activeFaults.wait(0)
    }
    if (!program.isRunning) return
    if (step.op === 'crash') {
      await this.#activeFaults.wait(0)
      program.recordExit(true)
      return this.#sim.crash(machine, { silent: step.isSilent })
    }
    if (step.op === 'call' || step.op === 'load' || step.op === 'surge' || step.op === 'listen' || step.op === 'stop') {
      // A stalled process can't run commands.
      if (this.#activeFaults.has(`stall ${machine}`)) return
      if (step.op !== 'stop') return program.perform(step)
      void program.stop(step)
      if (step.waits) await this.#waitUntil(() => program.process.to < Infinity)
      return
    }
    // Let pending promises settle before a stall starts.
    await this.#activeFaults.wait(0)
    this.#injectFault(step, program)
  }

  #injectFault(fault: TimedFault, program: EntityProgram): void {
    const { op, ms } = fault
    const { machine } = program.process
    const isNetwork = op === 'cut' || op === 'refuse'
    const isQueue = op === 'away' || op === 'fail' || op === 'slow'
    const name = isNetwork ? 'network' : `${isQueue ? 'queue' : op} ${machine}`
    if (this.#activeFaults.has(name) || ((isQueue || op === 'late') && program.queue === undefined)) return
    const from = this.context.now()
    // Responses that are already in flight are still slow after the fault ends.
    const to = from + ms + (fault.op === 'slow' || fault.op === 'late' ? 2 * fault.byMs : 0)
    for (const each of fault.op === 'refuse' && fault.isMutual ? this.#programs.keys() : [machine]) {
      this.context.history.faults.push({ op, machine: each, from, to })
    }
    this.#activeFaults.add(name, ms, this.#applyFault(fault, program))
  }

  /** Applies a fault, and returns a function that removes it. */
  #applyFault(fault: TimedFault, { process: { machine }, queue }: EntityProgram): () => void {
    const sim = this.#sim
    const { latencyMs } = this.context.world
    const withFaults = (faults: QueueFaults): (() => void) => {
      queue?.setFaults({ latencyMs, ...faults })
      return () => queue?.setFaults({ latencyMs })
    }
    switch (fault.op) {
      case 'away':
        return withFaults({ isAway: true })
      case 'fail':
        return withFaults({ failures: fault.failures })
      case 'slow':
        return withFaults({ latencyMs: [0, fault.byMs] })
      case 'late':
        this.#maxWriteDelayMs.set(machine, fault.byMs)
        return () => this.#maxWriteDelayMs.delete(machine)
      case 'jump':
        sim.skewClock(machine, fault.byMs)
        return () => sim.skewClock(machine, -fault.byMs)
      case 'stall':
        sim.pause(machine, fault.ms)
        return () => undefined
      case 'cut':
        sim.partition([machine])
        return () => sim.heal()
      default:
        for (const other of this.#programs.keys()) {
          if (other !== machine) sim.network.refuse(other, machine)
          if (other !== machine && fault.isMutual) sim.network.refuse(machine, other)
        }
        return () => sim.heal()
    }
  }

  #createProgram(machine: number, peer: Telepathine): EntityProgram {
    const { queue } = this.context
    if (queue !== undefined) this.#allowLateWrites(machine, peer, queue)
    return new EntityProgram(this.context, machine, peer)
  }

  /**
   * Wraps a machine's queue writes to implement the `late` fault, in which the server executes a write after the client
   * has given up on it. An in-memory queue never does that on its own.
   */
  #allowLateWrites(machine: number, peer: Telepathine, queue: MemoryQueue): void {
    const { engine } = queue.of(peer)
    const [own, server] = [
      requireCapability(engine, 'values', 'the search'),
      requireCapability(queue.engine, 'values', 'the search'),
    ]
    const outside = getPeerPort(peer).clock.simulated?.outside
    const replace: EngineValues['replace'] = async (...args) => {
      const lateMs = this.#maxWriteDelayMs.get(machine)
      if (lateMs === undefined || randomChance(this.#random, 0.5)) return own.replace(...args)
      outside?.after(lateMs * this.#random.unit(), () => void server.replace(...args))
      throw new TelepathineError('ERR_QUEUE', 'the queue did not answer')
    }
    Object.assign(engine, { values: { ...own, replace } })
  }
}
