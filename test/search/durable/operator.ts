import type { TelepathineError } from '../../../lib/common/errors.js'
import type { SimulatedProcess } from '../../../lib/common/time/clock.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { MemoryQueueState } from '../../../lib/queue/memory/connection.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import { Dispatcher, type QueueFaults } from '../../../lib/work/index.js'
import { MemoryQueue } from '../../../lib/work/queues/memory-queue.js'
import { Simulation } from '../../../simulation/simulation.js'
import { embeddedIndexFaults } from '../../queue/fixtures/group-index.js'
import { ActiveFaults } from '../active-faults.js'
import { DurableHistory } from './history.js'
import type { Fault, Plan, Step } from './plan.js'
import { DurableProgram, type DurableContext } from './program.js'

/**
 * How often job outcomes are polled. This is shorter than the lowest `keep` option, so that no outcome is removed
 * before it is read.
 */
const pollIntervalMs = 500
/** Time limit for all jobs to finish after the last fault. */
const settleTimeoutMs = 600_000
/** How long the supervisor takes to restart a process that a job has killed. */
const restartDelayMs = 300
/** How long the run continues after the jobs have finished, to check that schedules and leader election recover. */
export const faultFreeMs = 30_000

/** Runs a plan on an in-memory queue, then removes all faults and waits for the jobs to finish. */
export function executePlan(plan: Plan): Promise<DurableHistory> {
  return new DurableOperator(plan).run()
}

class DurableOperator {
  readonly #plan: Plan
  readonly #sim: Simulation
  readonly #store: MemoryQueueState
  readonly #context: DurableContext
  readonly #programs: DurableProgram[]
  /**
   * The dispatcher of an extra peer that is exempt from faults and only reads job outcomes. It doesn't serve jobs or
   * run schedules.
   */
  readonly #outcomeReader: Dispatcher
  readonly #lastOutcomeByJob = new Map<number, string>()
  /** The faults that are currently active, by kind and machine. */
  readonly #activeFaults: ActiveFaults

  constructor(plan: Plan) {
    const { world } = plan
    this.#store = new MemoryQueueState(world.keepMs)
    const queue = new MemoryQueue(this.#store)
    const sim = new Simulation({ peers: world.machines + 1, seed: world.seed })
    this.#plan = plan
    this.#sim = sim
    this.#activeFaults = new ActiveFaults(sim)
    const tokens = new Map<number, string>()
    const onEnqueued = (job: number, token: string): void => {
      tokens.set(job, token)
      // Read the outcome as soon as it exists, because a process whose clock is ahead can remove it between polls.
      this.#outcomeReader.outcome(token).then(
        () => this.#pollOutcome(job, token),
        () => this.#pollOutcome(job, token),
      )
    }
    const observer = sim.peers.at(-1) as Telepathine
    const { outside } = getPeerPort(observer).clock.simulated as SimulatedProcess
    const crash = (machine: number): void => {
      sim.crash(machine)
      outside.after(restartDelayMs, () => this.#startProcess(machine))
    }
    this.#context = { world, queue, history: new DurableHistory(), tokens, now: () => sim.now(), onEnqueued, crash }
    queue.setFaults({ latencyMs: world.latencyMs })
    this.#programs = sim.peers.slice(0, -1).map((peer, machine) => new DurableProgram(this.#context, machine, peer))
    queue.of(observer).setFaults({})
    // Remove the engine's `records` capability so that this peer doesn't run schedules. That way, scheduled occurrences
    // are missed while all the other processes are down.
    Object.assign(queue.of(observer).engine, { records: undefined })
    this.#outcomeReader = new Dispatcher(observer, { queue })
    observer.every(pollIntervalMs, () => tokens.forEach((token, job) => this.#pollOutcome(job, token)))
  }

  async run(): Promise<DurableHistory> {
    const { history, world, tokens } = this.#context
    await this.#activeFaults.wait(1_000)
    for (const step of this.#plan.steps) {
      await this.#performStep(step)
      this.#checkIndex()
    }
    // Wait for any stalls, shutdowns and commands that are still in flight.
    await this.#activeFaults.wait(16_000)
    for (let machine = 0; machine < world.machines; machine++) await this.#performStep({ op: 'start', machine })
    await this.#activeFaults.wait(1_000)
    const killed = (): number => history.processes.filter(({ killedByJob }) => killedByJob !== undefined).length
    const isBusy = (): boolean => [...tokens.keys()].some((job) => !this.#lastOutcomeByJob.has(job))
    // A job that kills a process is also a fault, so the recovery starts over whenever that happens.
    for (let before = -1; before < killed();) {
      before = killed()
      for (const name of Object.keys(world.names)) {
        await this.#performStep({ op: 'resume', name, machine: 0 })
        await this.#performStep({ op: 'limit', name, perSecond: 0, machine: 0 })
      }
      history.healedAt = this.#sim.now()
      for (let ms = 0; ms < settleTimeoutMs && isBusy(); ms += 2_000) await this.#activeFaults.wait(2_000)
      await this.#activeFaults.wait(faultFreeMs)
    }
    this.#checkIndex()
    history.endedAt = this.#sim.now()
    return history
  }

  #checkIndex(): void {
    this.#context.history.indexChecks.push({ at: this.#sim.now(), faults: embeddedIndexFaults(this.#store.table) })
  }

  async #performStep(step: Step): Promise<void> {
    if (step.op === 'wait') return this.#activeFaults.wait(step.ms)
    const { machine } = step
    const program = this.#programs[machine] as DurableProgram
    if (step.op === 'start') {
      return this.#startProcess(machine) ? this.#activeFaults.wait(0) : undefined
    }
    if (!program.isRunning) return
    switch (step.op) {
      case 'crash':
        // Let pending promises settle first. Otherwise, the process could be killed between a queue operation and its
        // response even if the queue has no latency.
        await this.#activeFaults.wait(0)
        program.recordExit(true)
        return this.#sim.crash(machine)
      case 'stall':
      case 'cut':
      case 'away':
      case 'fail':
      case 'jump':
        return this.#injectFault(step, program)
      default:
        // A stalled process can't run commands.
        if (this.#activeFaults.has(`stall ${machine}`)) return
        if (step.op === 'stop') void program.stop(step)
        else program.run(step)
    }
  }

  /** Starts a process, unless the machine already has one that isn't shutting down. Returns true if it started one. */
  #startProcess(machine: number): boolean {
    const program = this.#programs[machine] as DurableProgram
    if (program.isRunning) return false
    program.recordExit(true)
    this.#programs[machine] = new DurableProgram(this.#context, machine, this.#sim.restart(machine))
    return true
  }

  #injectFault(fault: Extract<Fault, { ms: number }>, { life: { machine }, queue }: DurableProgram): void {
    const sim = this.#sim
    const { op, ms } = fault
    const key = op === 'cut' ? op : `${op === 'away' ? 'fail' : op} ${machine}`
    if (this.#activeFaults.has(key)) return
    const { latencyMs } = this.#plan.world
    const setFaults = (faults: QueueFaults): void => queue.setFaults({ latencyMs, ...faults })
    let end = (): void => setFaults({})
    if (fault.op === 'fail') setFaults({ failures: fault.failures })
    else if (fault.op === 'jump') {
      sim.skewClock(machine, fault.byMs)
      end = () => sim.skewClock(machine, -fault.byMs)
    } else if (op === 'away') setFaults({ isAway: true })
    else if (op === 'cut') {
      sim.partition([machine])
      end = () => sim.heal()
    } else {
      sim.pause(machine, ms)
      end = () => undefined
    }
    this.#context.history.faults.push({ op, machine, from: sim.now(), to: sim.now() + ms })
    this.#activeFaults.add(key, ms, end)
  }

  #pollOutcome(job: number, token: string): void {
    void this.#outcomeReader.peek(token).then((outcome) => {
      if (outcome === undefined) return
      const { value } = outcome
      const error = outcome.error as TelepathineError | undefined
      const seen = JSON.stringify([value, error?.code, error?.message])
      if (this.#lastOutcomeByJob.get(job) === seen) return
      this.#lastOutcomeByJob.set(job, seen)
      this.#context.history.outcomes.push({ at: this.#sim.now(), job, code: error?.code, value })
    })
  }
}
