/** Checks the history of jobs. */
import type { CommandCall, DurableHistory, Execution } from './history.js'
import type { JobStep, World } from './plan.js'
import type { Check } from './rules.js'

/** A rate limit allows a burst of this many milliseconds' worth of jobs. */
const burstMs = 100
/** A job is quarantined once this many workers have died while running it. */
const maxWorkerLosses = 2
/**
 * Quarantined jobs (those suspected of crashing workers) run one at a time. This is the longest time that one of them
 * can block the next.
 */
const maxQuarantineBlockMs = 60_000

export class JobModel {
  readonly #world: World
  readonly #history: DurableHistory
  readonly #check: Check
  readonly #enqueues: Map<number, CommandCall<JobStep>>
  /** The longest time between the engine dispatching a job and its handler starting, if there are no faults. */
  readonly #maxStartDelayMs: number

  constructor(world: World, history: DurableHistory, check: Check) {
    this.#world = world
    this.#history = history
    this.#check = check
    this.#enqueues = new Map(history.callsOf('enqueue').map((call) => [call.command.job, call]))
    this.#maxStartDelayMs = 1 + 4 * world.latencyMs[1]
  }

  check(): void {
    for (const enqueue of this.#enqueues.values()) {
      if (enqueue.command.dedupe !== undefined) continue
      const runs = this.#history.handlers.filter(({ subject }) => subject === enqueue.command.job)
      this.#checkOutcomes(enqueue, runs)
      this.#checkCancellations(enqueue, runs)
      this.#checkAttempts(enqueue, runs)
      for (const run of runs) this.#checkStart(enqueue, run)
      if (!this.#mayBeDuplicated(enqueue)) checkRetries(runs, this.#check)
    }
    this.#checkQuarantine()
    this.#checkHealthyJobsSurvive()
    for (const name of Object.keys(this.#world.names)) {
      const runs = this.#history.handlers.filter(
        ({ subject }) => this.#enqueues.get(subject as number)?.command.name === name,
      )
      this.#checkPauses(name, runs)
      this.#checkLimits(name, runs)
      this.#checkConcurrency(name, runs)
    }
  }

  /**
   * Whether retrying `enqueue` might have created a duplicate job. This can happen despite the idempotency key if the
   * original job had already been removed.
   */
  #mayBeDuplicated({ command, from, to, by }: CommandCall<JobStep>): boolean {
    const isLate = to - from >= this.#world.keepMs || this.#history.hadFault(['jump'], from, to)
    return command.isKeyed && isLate && this.#history.hadFault(['fail', 'away'], from, to, by.machine)
  }

  #checkOutcomes(enqueue: CommandCall<JobStep>, runs: readonly Execution[]): void {
    const {
      command: { job, throws },
      response,
      from,
    } = enqueue
    const history = this.#history
    if (response === undefined || this.#mayBeDuplicated(enqueue)) return
    const seen = history.outcomes.filter((each) => each.job === job)
    // The job's outcome might already have been removed by the time `enqueue` returns the job ID.
    const mayBeMissed = enqueue.to - from >= this.#world.keepMs || this.#mayBeAffectedByClockJump(enqueue)
    if (!mayBeMissed) this.#check('stored', seen.length > 0, history.endedAt, () => `job ${job} has no outcome`)
    const changes = this.#getCallsForJob(job, 'retry', 'discard', 'cancel')
    seen.forEach(({ at, code, value }, i) => {
      const isTrue =
        code === undefined
          ? value === job && runs.some((run) => run.end === 'returned' && run.to <= at)
          : code !== 'ERR_HANDLER' || (throws > 0 && runs.some((run) => run.end === 'threw'))
      this.#check('outcome', isTrue, at, () => `job ${job} has the outcome ${code ?? 'done'} without a cause`)
      const before = seen[i - 1]
      if (before === undefined) return
      // Any failed job could be a dead letter, so retrying, discarding or canceling it can change its outcome.
      const isChanged = changes.some((call) => call.from <= at && call.response?.value !== false)
      const mayChange = before.code !== undefined && isChanged
      this.#check('outcome', mayChange, at, () => `the outcome of job ${job} went from ${before.code} to ${code}`)
    })
  }

  /**
   * Whether a clock jump might have affected the delay of a job or of its dependencies, or the expiration of its
   * outcome.
   */
  #mayBeAffectedByClockJump({ command: { after }, from }: CommandCall<JobStep>): boolean {
    const isUnfinished = (job: number): boolean => !this.#history.outcomes.some((each) => each.job === job)
    return (
      this.#history.hadFault(['jump'], from, Infinity) ||
      after.some(
        (job) => isUnfinished(job) && this.#mayBeAffectedByClockJump(this.#enqueues.get(job) as CommandCall<JobStep>),
      )
    )
  }

  #checkCancellations(enqueue: CommandCall<JobStep>, runs: readonly Execution[]): void {
    const { job } = enqueue.command
    if (this.#mayBeDuplicated(enqueue)) return
    for (const { response, to } of this.#getCallsForJob(job, 'cancel', 'discard')) {
      if (response?.value !== true) continue
      const wrong = this.#history.outcomes.find(
        (each) => each.job === job && (each.code === undefined || (each.at > to && each.code !== 'ERR_ABORTED')),
      )
      this.#check('cancel', wrong === undefined, to, () => `job ${job} has the outcome ${wrong?.code ?? 'done'}`)
      const late = runs.find((run) => this.#wasDispatchedAfter(run, to))
      this.#check('cancel', late === undefined, late?.from ?? to, () => `job ${job} was begun after it was cancelled`)
    }
  }

  #checkAttempts(enqueue: CommandCall<JobStep>, runs: readonly Execution[]): void {
    const {
      command: { job, attempts },
      from,
    } = enqueue
    const history = this.#history
    if (this.#mayBeDuplicated(enqueue)) return
    const retries = this.#getCallsForJob(job, 'retry').filter(({ response }) => response?.value !== false).length
    // An attempt that was aborted by a graceful shutdown doesn't count.
    const counted = runs.filter(({ end, by, to }) => end !== 'aborted' && !(to >= by.leavesAt && !by.wasKilled))
    const isWithin = counted.length <= attempts * (retries + 1) && runs.every(({ count }) => count <= attempts)
    if (!history.hadFault(['fail', 'away'], from, Infinity)) {
      this.#check('attempts', isWithin, from, () => `job ${job} was begun ${counted.length} times, of ${attempts}`)
    }
    // Skip the remaining checks if there is latency or one of these faults, because a crash could then use up an
    // attempt before the handler starts.
    if (this.#world.latencyMs[1] > 0 || history.hadFault(['stall', 'fail', 'away'], from, Infinity)) return
    // When a job kills its process, the other jobs in the same batch lose an attempt too, even if they haven't started.
    // They stop losing attempts once they are quarantined.
    const kills = history.processes.filter(({ killedByJob, to }) => killedByJob !== undefined && to >= from).length
    const unstarted = Math.min(kills, maxWorkerLosses * (retries + 1))
    runs.forEach(({ count, from: at }, earlier) => {
      this.#check(
        'attempts',
        count <= earlier + 1 + unstarted,
        at,
        () => `job ${job} has attempt ${count} after ${earlier} begins`,
      )
    })
    const lost = history.outcomes.find((each) => each.job === job && each.code === 'ERR_PEER_LOST')
    const isEarned = lost === undefined || runs.length + unstarted >= attempts
    this.#check('attempts', isEarned, from, () => `job ${job} was given up after ${runs.length} begins`)
  }

  #checkQuarantine(): void {
    const { handlers } = this.#history
    const quarantined = handlers.filter(({ subject, from }) => {
      const enqueue = this.#enqueues.get(subject as number)
      if (enqueue === undefined || enqueue.command.dedupe !== undefined || this.#mayBeDuplicated(enqueue)) return false
      if (this.#getCallsForJob(enqueue.command.job, 'retry').some((call) => call.from <= from)) return false
      const lost = handlers.filter((run) => run.subject === subject && run.end === undefined && run.by.to < from)
      return lost.filter(({ by }) => by.wasKilled).length >= maxWorkerLosses
    })
    for (const [at, run] of quarantined.entries()) {
      const other = quarantined.slice(0, at).findLast(({ by }) => by === run.by)
      if (other === undefined) continue
      const holds = other.to <= run.from || other.from + maxQuarantineBlockMs <= run.from + 1
      this.#check('quarantine', holds, run.from, () => `job ${run.subject} began beside job ${other.subject}`)
    }
  }

  #checkHealthyJobsSurvive(): void {
    const { processes, outcomes, endedAt } = this.#history
    const [killer, ...others] = new Set(processes.flatMap((life) => (life.wasKilled ? [life.killedByJob] : [])))
    if (killer === undefined || others.length > 0 || this.#getCallsForJob(killer, 'retry').length > 0) return
    // While the queue is failing, a process that shuts down might be unable to return its jobs to the queue.
    if (this.#history.hadFault(['fail', 'away'], 0, Infinity)) return
    for (const [job, { command }] of this.#enqueues) {
      if (job === killer || command.attempts < 5 || command.throws > 0 || command.dedupe !== undefined) continue
      const lost = outcomes.find((each) => each.job === job && each.code === 'ERR_PEER_LOST')
      this.#check('bystander', lost === undefined, lost?.at ?? endedAt, () => `job ${job} died with job ${killer}`)
    }
  }

  #checkStart({ command: { job, delay, after }, from, to }: CommandCall<JobStep>, run: Execution): void {
    const history = this.#history
    if (!history.hadFault(['jump'], from, run.from)) {
      this.#check('early', run.from >= from + delay - 1, run.from, () => `job ${job} began before its delay had ended`)
    }
    for (const first of after) {
      const enqueue = this.#enqueues.get(first) as CommandCall<JobStep>
      const seen = history.outcomes.filter((each) => each.job === first)
      // A dependency is treated as finished once the queue has removed it, so skip the check if that might have
      // happened.
      const endedAt = seen.length === 0 ? enqueue.from : Math.max(enqueue.from, (seen[0]?.at ?? 0) - 500)
      const storedAt = Math.min(to, run.from)
      if (storedAt >= endedAt + this.#world.keepMs - this.#maxStartDelayMs) continue
      if (history.hadFault(['jump'], enqueue.from, storedAt)) continue
      const isDone = history.handlers.some(
        (each) => each.subject === first && each.end === 'returned' && each.to <= run.from,
      )
      const holds = isDone && (seen.length === 0 || seen.some(({ code }) => code === undefined))
      this.#check('after', holds, run.from, () => `job ${job} began although job ${first} had not succeeded`)
    }
  }

  #checkPauses(name: string, runs: readonly Execution[]): void {
    const calls = this.#history.callsOf('pause', 'resume').filter(({ command }) => command.name === name)
    for (const { call, until } of settingsInEffect(calls, ({ op }) => op)) {
      if (call.command.op !== 'pause') continue
      const started = runs.find((run) => run.from < until && this.#wasDispatchedAfter(run, call.to))
      this.#check(
        'pause',
        started === undefined,
        started?.from ?? 0,
        () => `job ${started?.subject} began during a pause`,
      )
    }
  }

  #checkLimits(name: string, runs: readonly Execution[]): void {
    const history = this.#history
    const calls = history.callsOf('limit').filter(({ command }) => command.name === name)
    for (const {
      call: {
        command: { perSecond },
        to,
      },
      until,
    } of settingsInEffect(calls, (command) => command.perSecond)) {
      if (perSecond === 0) continue
      const started = runs.filter((run) => run.from < until && this.#wasDispatchedAfter(run, to))
      for (const [i, first] of started.entries()) {
        for (const [later, last] of started.slice(i + 1, i + 40).entries()) {
          // After a stall, a process immediately starts all the jobs that it received in the meantime.
          if (history.hadFault(['stall', 'jump'], first.from - this.#maxStartDelayMs - 1_000, last.from)) continue
          const ms = last.from - first.from
          const holds = later + 2 <= 1 + Math.ceil((perSecond * (ms + this.#maxStartDelayMs + burstMs)) / 1_000)
          this.#check('limit', holds, last.from, () => `${later + 2} jobs began in ${ms} ms, at ${perSecond} a second`)
        }
      }
    }
  }

  #checkConcurrency(name: string, runs: readonly Execution[]): void {
    const calls = this.#history.callsOf('share').filter(({ command }) => command.name === name)
    const jobOf = ({ subject }: Execution) => (this.#enqueues.get(subject as number) as CommandCall<JobStep>).command
    // A limit doesn't apply to a job that was already claimed, however long that job then waits for its worker.
    const earliestClaim = (run: Execution): number =>
      runs.findLast((it) => it.subject === run.subject && it.from < run.from)?.from ??
      (this.#enqueues.get(run.subject as number) as CommandCall).from
    for (const { call, until } of settingsInEffect(calls, (it) => `${it.concurrency} ${it.groupConcurrency}`)) {
      const { concurrency, groupConcurrency } = call.command
      for (const run of runs.filter((each) => each.from < until && earliestClaim(each) > call.to)) {
        const { group } = jobOf(run)
        const at = run.from
        const others = runs.slice(0, runs.indexOf(run)).filter((it) => it.to > at)
        const inGroup = others.filter((it) => group !== undefined && jobOf(it).group === group)
        const holds = others.length < (concurrency || Infinity) && inGroup.length < (groupConcurrency || Infinity)
        const describe = () => `job ${run.subject} began while jobs ${others.map((it) => it.subject).join()} ran`
        this.#check('concurrency', holds, at, describe)
      }
    }
  }

  /** Whether the engine definitely dispatched this run after time `at`. */
  #wasDispatchedAfter({ from, by }: Execution, at: number): boolean {
    return (
      from > at + this.#maxStartDelayMs &&
      !this.#history.hadFault(['stall'], at - this.#maxStartDelayMs, from, by.machine)
    )
  }

  #getCallsForJob(job: number, ...ops: ('cancel' | 'retry' | 'discard')[]): CommandCall[] {
    return this.#history.callsOf(...ops).filter(({ command }) => command.job === job)
  }
}

/** Checks that a job's runs don't overlap, and that it only runs again after a failure or the loss of its worker. */
export function checkRetries(runs: readonly Execution[], check: Check): void {
  for (const [i, run] of runs.entries()) {
    const before = runs[i - 1]
    if (before === undefined) continue
    const hasCause = before.end !== 'returned' || before.by.leavesAt <= run.from
    check('repeat', before.to <= run.from, run.from, () => `job ${run.subject} runs twice at a time`)
    check('repeat', hasCause, run.from, () => `job ${run.subject} was begun again after it had succeeded`)
  }
}

/**
 * Returns the successful calls that changed a setting (a pause or a limit). Each is paired with `until`, the
 * earliest time at which another call might have changed the setting again.
 */
function settingsInEffect<C extends CommandCall>(calls: readonly C[], settingOf: (command: C['command']) => unknown) {
  return calls
    .filter(({ response }) => response !== undefined)
    .map((call) => {
      // Include calls that got no response because their process was killed, because they can take effect at any time
      // before the kill.
      const others = calls.filter(
        (other) => settingOf(other.command) !== settingOf(call.command) && Math.min(other.to, other.by.to) >= call.from,
      )
      return { call, until: Math.min(...others.map(({ from }) => from)) }
    })
}
