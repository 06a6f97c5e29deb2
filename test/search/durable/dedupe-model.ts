/**
 * Checks the history of jobs that use `dedupe`. Each `enqueue` call has its own input, but deduplicated calls return
 * the same job ID.
 */
import type { CommandCall, DurableHistory, Execution } from './history.js'
import type { JobStep, World } from './plan.js'
import type { Check } from './rules.js'

export function checkDedupes(world: World, history: DurableHistory, check: Check): void {
  const byId = new Map<string, CommandCall<JobStep>[]>()
  for (const call of history.callsOf('enqueue')) {
    const { name, dedupe } = call.command
    if (dedupe !== undefined) byId.set(`${dedupe.id} ${name}`, [...(byId.get(`${dedupe.id} ${name}`) ?? []), call])
  }
  for (const calls of byId.values()) new DedupeIdModel(world, history, check, calls).check()
}

/** Checks the jobs that share one job name and `dedupe` ID. */
class DedupeIdModel {
  readonly #world: World
  readonly #history: DurableHistory
  readonly #check: Check
  /** The `enqueue` calls, by the job number in their input. */
  readonly #calls: Map<unknown, CommandCall<JobStep>>
  readonly #runs: readonly Execution[]
  /** The longest time that any job's handler takes. */
  readonly #longestHandlerMs: number

  constructor(world: World, history: DurableHistory, check: Check, calls: readonly CommandCall<JobStep>[]) {
    this.#world = world
    this.#history = history
    this.#check = check
    this.#calls = new Map(calls.map((call) => [call.command.job, call]))
    this.#longestHandlerMs = Math.max(...history.callsOf('enqueue').map(({ command }) => command.takesMs))
    this.#runs = history.handlers.filter(({ subject }) => this.#calls.has(subject))
  }

  check(): void {
    this.#runs.forEach((run, at) => this.#checkStart(run, this.#runs[at - 1]))
    const responded = [...this.#calls.values()].filter(({ response }) => response !== undefined)
    for (const call of responded) {
      this.#checkOutcome(call)
      const before = responded.findLast((other) => other.to < call.from)
      if (before !== undefined) this.#checkReturnedJobId(before, call)
    }
  }

  #checkStart({ subject, from }: Execution, before: Execution | undefined): void {
    const call = this.#calls.get(subject) as CommandCall<JobStep>
    if (!this.#history.hadFault(['jump'], call.from, from)) {
      const isDue = from >= call.from + call.command.delay - 1
      this.#check('early', isDue, from, () => `job ${subject} began before its delay had ended`)
    }
    // Overlap is allowed in two cases: a job that is added after a cancellation doesn't wait for the canceled job, and
    // a retried dead letter can run at any time.
    if (before === undefined || this.#wasCalled(['retry'], from) || this.#wasCancelled(before.subject, from)) return
    this.#check('successor', before.to <= from, from, () => `job ${subject} began while job ${before.subject} ran`)
  }

  /**
   * Checks the outcome of an `enqueue` call. The run that produced it must have started after the call, and must have
   * used the correct input.
   */
  #checkOutcome(call: CommandCall<JobStep>): void {
    const history = this.#history
    const { job, dedupe } = call.command
    const seen = history.outcomes.filter((each) => each.job === job)
    if (call.to - call.from < this.#world.keepMs && !history.hadFault(['jump'], 0, Infinity)) {
      this.#check('stored', seen.length > 0, history.endedAt, () => `job ${job} has no outcome`)
    }
    const done = seen.find(({ code }) => code === undefined)
    if (done === undefined) return
    const { value, at } = done
    const isFresh = this.#runs.some((run) => run.subject === value && run.end === 'returned' && run.from >= call.from)
    this.#check('dedupe', isFresh, at, () => `job ${job} has the result of a run that began before it was enqueued`)
    const source = this.#calls.get(value)
    if (source === undefined || source === call) return
    if (dedupe?.replace === true) {
      const isLater = Math.min(source.to, source.by.to) >= call.from
      this.#check('replace', isLater, at, () => `job ${job} did not replace the input of job ${source.command.job}`)
    }
    if (source.command.dedupe?.replace !== true && !this.#mayHaveEndedWithoutRun(source.to)) {
      this.#check('replace', source.from <= call.to, at, () => `job ${source.command.job} has replaced job ${job}`)
    }
  }

  /**
   * Checks that `enqueue` was deduplicated, meaning that it returned the previous job's ID. This isn't required if a
   * worker might already have claimed that job, or if the job might have ended.
   */
  #checkReturnedJobId(before: CommandCall<JobStep>, call: CommandCall<JobStep>): void {
    const [token, until] = [before.response?.value, call.to + 1 + 4 * this.#world.latencyMs[1]]
    // In the following cases, a worker might have claimed the job without starting it yet, because the job is waiting
    // for the worker's process, or for a canceled handler to free its slot.
    const hadFault =
      this.#history.hadFault(['stall', 'cut', 'away', 'fail'], 0, until) ||
      this.#history.processes.some(({ leavesAt }) => leavesAt <= until) ||
      this.#wasCalled(['cancel', 'retry'], until) ||
      this.#history
        .callsOf('cancel')
        .some(({ from, to }) => from <= until && to >= before.from - this.#longestHandlerMs)
    if (token === call.response?.value || hadFault || this.#mayHaveEndedWithoutRun(until)) return
    const hasStarted = this.#runs.some((run) => run.from <= until && this.#getJobId(run.subject) === token)
    this.#check(
      'dedupe',
      hasStarted,
      call.to,
      () => `job ${call.command.job} was added while ${before.command.job} waited`,
    )
  }

  /**
   * Whether a waiting job might have ended by time `at` without running. This happens if it expires, or if its worker
   * is killed during its last attempt.
   */
  #mayHaveEndedWithoutRun(at: number): boolean {
    return (
      this.#history.processes.some(({ wasKilled, to }) => wasKilled && to <= at) ||
      [...this.#calls.values()].some(({ command, from }) => command.expiresInMs !== undefined && from <= at)
    )
  }

  #wasCancelled(job: unknown, at: number): boolean {
    const token = this.#getJobId(job)
    return this.#wasCalled(['cancel'], at, (named) => token === undefined || this.#getJobId(named) === token)
  }

  #wasCalled(ops: ('cancel' | 'retry')[], at: number, matches: (job: number) => boolean = () => true): boolean {
    return this.#history
      .callsOf(...ops)
      .some(
        ({ command: { job }, from, response }) =>
          from <= at && response?.value !== false && this.#calls.has(job) && matches(job),
      )
  }

  #getJobId(job: unknown): unknown {
    return this.#calls.get(job)?.response?.value
  }
}
