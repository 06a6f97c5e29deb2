/**
 * Records what the programs in a run did and observed. All times are Unix times in milliseconds, without clock skew.
 */
import type { Command, Fault } from './plan.js'

/** A time interval. `to` is Infinity until it ends. */
export interface Span {
  readonly from: number
  to: number
}

/** The lifetime of a process. */
export interface ProcessLifetime extends Span {
  readonly machine: number
  /** When the process started to shut down, or was killed. */
  leavesAt: number
  /** The time after which the process must not start any more jobs, because it is shutting down. */
  drainEndsAt?: number
  /** The earliest deadline among the process's `stop()` calls that passed an explicit `grace` period. */
  graceEndsAt?: number
  wasKilled: boolean
  /** The number of the job that killed the process. */
  killedByJob?: number
}

/**
 * One execution of a command, from the call until its response. A command without a response may or may not have taken
 * effect.
 */
export interface CommandCall<C extends Command = Command> extends Span {
  readonly command: C
  readonly by: ProcessLifetime
  response?: { readonly value: unknown }
}

/**
 * One run of a job handler, or of a function that holds a lock. It ends when the function settles, its process exits or
 * its signal aborts.
 */
export interface Execution extends Span {
  readonly by: ProcessLifetime
  /** Identifies what ran: a job's number, a scheduled job's `call.key`, or a lock's name. */
  readonly subject: number | string
  /** The job's attempt number, or the lock's fencing token. */
  readonly count: number
  end?: 'returned' | 'threw' | 'aborted'
  /** Whether a shutdown aborted the handler. */
  wasWithdrawn?: boolean
}

/**
 * A job's outcome, as read by a monitoring process that is exempt from faults. `code` is undefined if the job
 * succeeded.
 */
export interface ObservedOutcome {
  readonly at: number
  readonly job: number
  readonly code: string | undefined
  readonly value: unknown
}

export interface FaultSpan extends Span {
  readonly op: Fault['op']
  readonly machine: number
}

export class DurableHistory {
  readonly processes: ProcessLifetime[] = []
  readonly calls: CommandCall[] = []
  readonly handlers: Execution[] = []
  readonly lockHolds: Execution[] = []
  readonly outcomes: ObservedOutcome[] = []
  readonly faults: FaultSpan[] = []
  /** Unexpected errors that the test programs received. */
  readonly errors: { readonly at: number; readonly message: string }[] = []
  /** The results of comparing the group index with the jobs. */
  readonly indexChecks: { readonly at: number; readonly faults: readonly string[] }[] = []
  /**
   * When the final, fault-free phase starts. From then on, no job name is paused or rate limited, and every machine has
   * a running process. Concurrency limits stay in place, so that a leaked slot stalls jobs.
   */
  healedAt = Infinity
  endedAt = Infinity

  callsOf<O extends Command['op']>(...ops: O[]): CommandCall<Command & { op: O }>[] {
    return this.calls.filter(({ command }) => (ops as string[]).includes(command.op)) as CommandCall<
      Command & { op: O }
    >[]
  }

  /** Whether one of these faults was active between two times, on `machine` or, if that is omitted, on any machine. */
  hadFault(ops: readonly Fault['op'][], from: number, to: number, machine?: number): boolean {
    return this.faults.some(
      (each) =>
        ops.includes(each.op) && each.from <= to && each.to >= from && (machine ?? each.machine) === each.machine,
    )
  }

  /** Yields the history as human-readable lines, in chronological order. */
  *lines(): Iterable<string> {
    const lines: (readonly [at: number, text: string])[] = []
    const add = ({ from, to }: Span, machine: number, text: string, end: unknown): void => {
      lines.push([from, `${machine} ${text}`], [to, `${machine} ${text} ends: ${JSON.stringify(end)}`])
    }
    for (const life of this.processes) add(life, life.machine, 'process', life.wasKilled ? 'killed' : 'stopped')
    for (const call of this.calls) add(call, call.by.machine, JSON.stringify(call.command), call.response ?? 'failed')
    for (const work of [...this.handlers, ...this.lockHolds]) {
      add(work, work.by.machine, `runs ${work.subject} (${work.count})`, work.end)
    }
    for (const fault of this.faults) add(fault, fault.machine, fault.op, 'over')
    for (const { at, job, code } of this.outcomes) lines.push([at, `- outcome of ${job}: ${code ?? 'done'}`])
    const start = this.processes[0]?.from ?? 0
    for (const [at, text] of lines.filter(([time]) => time < Infinity).sort(([a], [b]) => a - b)) {
      yield `${(at - start).toFixed(1).padStart(10)} ${text}`
    }
  }
}
