import type { Clock } from '../../../lib/common/time/clock.js'
import { TelepathineError } from '../../../lib/common/errors.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import type { Telepathine } from '../../../lib/telepathine.js'
import {
  Dispatcher,
  DuplicateJobError,
  type Call as JobCall,
  type LockHold,
  type MemoryQueue,
} from '../../../lib/work/index.js'
import type { CommandCall, DurableHistory, ProcessLifetime, Execution } from './history.js'
import { scheduleIds, type Command, type JobStep, type ScheduleStep, type World } from './plan.js'
import { runStop, type StopStep } from '../shutdown.js'

/**
 * The errors that a command is allowed to receive, because the queue can fail and the command's process can shut down.
 */
const expectedCodes = new Set(['ERR_QUEUE', 'ERR_STOPPED', 'ERR_BUSY', 'ERR_ABORTED'])

/** The state that all test programs in a run share. */
export interface DurableContext {
  readonly world: World
  readonly queue: MemoryQueue
  readonly history: DurableHistory
  /** The ID of each job whose `enqueue` call has resolved, by the job's number in the plan. */
  readonly tokens: Map<number, string>
  now(): number
  onEnqueued(job: number, token: string): void
  /** Kills a process, and restarts it shortly afterward. */
  crash(machine: number): void
}

/**
 * The test program for one process, which serves all job names and runs the plan's commands. It records handler runs
 * and commands in the history.
 */
export class DurableProgram {
  readonly life: ProcessLifetime
  readonly queue: MemoryQueue
  readonly #context: DurableContext
  readonly #peer: Telepathine
  readonly #work: Dispatcher
  /** The process's clock, whose timers keep running after the peer has stopped. */
  readonly #clock: Clock

  constructor(context: DurableContext, machine: number, peer: Telepathine) {
    const { world, history, queue } = context
    this.life = { machine, from: context.now(), to: Infinity, leavesAt: Infinity, wasKilled: false }
    history.processes.push(this.life)
    this.#context = context
    this.#peer = peer
    this.#clock = getPeerPort(peer).clock.simulated?.clock as Clock
    this.queue = queue.of(peer)
    this.#work = new Dispatcher(peer, { queue })
    peer.on('error', (error: unknown) => this.#recordUnexpectedError(error))
    for (const [name, concurrency] of Object.entries(world.names)) {
      this.#work.serve(name, (step: JobStep, call) => this.#handleJob(step, call), { durable: true, concurrency })
    }
    for (const id of scheduleIds) {
      this.#work.serve(
        `${id} job`,
        async ({ takesMs }: ScheduleStep, call) => {
          await this.#simulateWork(history.handlers, call.key as string, call.attempt, call.signal, takesMs, true)
        },
        { durable: true },
      )
    }
    if (world.leads) this.#work.lead('leader', (hold) => this.#holdLock('leader', hold, 20_000))
  }

  get isRunning(): boolean {
    return this.life.leavesAt === Infinity
  }

  run(command: Command): void {
    const { history, tokens } = this.#context
    if (command.op !== 'enqueue' && 'job' in command && !tokens.has(command.job)) return
    // Record only the dependencies that already have a job ID, because only those are passed to `enqueue`.
    const given = command.op === 'enqueue' ? { ...command, after: command.after.filter((n) => tokens.has(n)) } : command
    const call: CommandCall = { command: given, by: this.life, from: this.#context.now(), to: Infinity }
    history.calls.push(call)
    this.#performCommand(given).then(
      (value) => {
        if (!this.#isAlive) return
        call.to = this.#context.now()
        call.response = { value }
        if (given.op === 'enqueue') this.#context.onEnqueued(given.job, value as string)
      },
      (error: unknown) => {
        if (this.#isAlive) call.to = this.#context.now()
        if (!(error instanceof TelepathineError && expectedCodes.has(error.code))) this.#recordUnexpectedError(error)
      },
    )
  }

  async #performCommand(command: Command): Promise<unknown> {
    const work = this.#work
    switch (command.op) {
      case 'enqueue':
        return this.#enqueue(command)
      case 'cancel':
      case 'retry':
      case 'discard':
        return work[command.op](this.#context.tokens.get(command.job) as string)
      case 'pause':
      case 'resume':
        return work[command.op](command.name)
      case 'limit':
        return work.limit(command.name, command.perSecond || Infinity)
      case 'share': {
        const { name, concurrency, groupConcurrency } = command
        return work.limit(name, {
          concurrency: concurrency || Infinity,
          groupConcurrency: groupConcurrency || Infinity,
        })
      }
      case 'lock':
        return this.queue.lock(command.name, (hold) => this.#holdLock(command.name, hold, command.takesMs), {
          wait: command.wait,
        })
      default: {
        const { id, everyMs, missed, overlap } = command
        return work.schedule(`${id} job`, everyMs, command, { id, missed, overlap, attempts: 1_000, backoff: 10 })
      }
    }
  }

  async #enqueue(step: JobStep): Promise<string> {
    const { job, name, delay, attempts, priority, isKeyed, group, expiresInMs } = step
    const options = {
      delay,
      attempts,
      priority,
      backoff: 100,
      group,
      ...(isKeyed && { key: `job ${job}` }),
      ...(step.dedupe && { dedupe: step.dedupe.id, replace: step.dedupe.replace }),
      ...(step.after.length > 0 && { after: step.after.map((each) => this.#context.tokens.get(each) as string) }),
      ...(expiresInMs !== undefined && { expiresAt: this.#clock.wall() + expiresInMs }),
    }
    const add = (): Promise<string> => this.#work.enqueue(name, step, options)
    // If the first attempt stored the job and it has expired since, the retry is rejected with the job's token.
    const tokenIfExpired = (error: unknown): string => {
      if (error instanceof DuplicateJobError && expiresInMs !== undefined) return error.token
      throw error
    }
    return isKeyed ? add().catch(() => add().catch(tokenIfExpired)) : add()
  }

  async #handleJob({ job, takesMs, throws, heeds, killsInMs }: JobStep, { attempt, signal }: JobCall): Promise<number> {
    const spent = this.#simulateWork(this.#context.history.handlers, job, attempt, signal, takesMs, heeds)
    if (killsInMs === 0) this.#kill(job)
    else if (killsInMs !== undefined) this.#clock.after(killsInMs, () => this.#kill(job))
    const work = await spent
    if (heeds) signal.throwIfAborted()
    if (attempt > throws) return job
    if (work.end === 'returned') work.end = 'threw'
    throw new Error('as planned')
  }

  #kill(job: number): void {
    if (!this.#isAlive) return
    this.life.killedByJob = job
    this.recordExit(true)
    this.#context.crash(this.life.machine)
  }

  async #holdLock(name: string, { token, signal }: LockHold, takesMs: number): Promise<void> {
    await this.#simulateWork(this.#context.history.lockHolds, name, token, signal, takesMs, true)
  }

  /** Waits for `ms`, and records the execution in `list`. If `heeds` is true, resolves early when the signal aborts. */
  #simulateWork(
    list: Execution[],
    subject: Execution['subject'],
    count: number,
    signal: AbortSignal,
    ms: number,
    heeds: boolean,
  ): Promise<Execution> {
    const work: Execution = { by: this.life, subject, count, from: this.#context.now(), to: Infinity }
    if (this.#isAlive) list.push(work)
    const end = (how: 'returned' | 'aborted'): void => {
      if (work.end !== undefined || !this.#isAlive) return
      work.end = how
      work.to = this.#context.now()
    }
    return new Promise((resolve) => {
      const aborted = (): void => {
        if (work.end === undefined && String(signal.reason).endsWith('was withdrawn')) work.wasWithdrawn = true
        end('aborted')
        if (heeds) resolve({ ...work })
      }
      const returned = (): void => {
        end('returned')
        resolve(work)
      }
      if (signal.aborted) aborted()
      signal.addEventListener('abort', aborted)
      if (ms === 0) returned()
      else this.#clock.after(ms, returned)
    })
  }

  /** Shuts down gracefully, and then exits. */
  async stop(step: StopStep): Promise<void> {
    const { life } = this
    const { now } = this.#context
    life.leavesAt = now()
    const onStopCalled = (drainMs: number, graceMs: number): void => {
      life.drainEndsAt = Math.min(life.drainEndsAt ?? Infinity, now() + drainMs)
      life.graceEndsAt = Math.min(life.graceEndsAt ?? Infinity, now() + drainMs + graceMs)
    }
    // Unfinished jobs stay in the queue, so this shutdown has nothing to lose.
    const onRejected = (error: unknown): void => this.#recordUnexpectedError(error)
    await runStop(step, { peer: this.#peer, work: this.#work, clock: this.#clock, onStopCalled, onRejected })
    await this.queue.close().catch(onRejected)
    await this.#peer.stop().catch(onRejected)
    this.recordExit(false)
  }

  recordExit(wasKilled: boolean): void {
    if (!this.#isAlive) return
    const { life } = this
    const { handlers, lockHolds } = this.#context.history
    life.to = this.#context.now()
    life.leavesAt = Math.min(life.leavesAt, life.to)
    life.wasKilled = wasKilled
    for (const work of [...handlers, ...lockHolds]) if (work.by === life) work.to = Math.min(work.to, life.to)
  }

  /**
   * Whether the process hasn't exited yet. Callbacks must check this, because a killed process's promises can still
   * settle in a simulation.
   */
  get #isAlive(): boolean {
    return this.life.to === Infinity
  }

  #recordUnexpectedError(error: unknown): void {
    if (this.#isAlive) this.#context.history.errors.push({ at: this.#context.now(), message: String(error) })
  }
}
