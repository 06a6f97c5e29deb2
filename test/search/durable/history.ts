/** What the programs of a run did and saw. All times are true unix times, in milliseconds. */
import type { Command, Fault } from './plan.js'

/** `to` is Infinity while it lasts. */
export interface Span {
  readonly from: number
  to: number
}

/** The life of a process. */
export interface ProcessLifetime extends Span {
  readonly machine: number
  /** When it began to stop, or was killed. */
  leavesAt: number
  /** From when on its stops let it take no job. */
  drainEndsAt?: number
  /** The earliest end of the graces that its stops have named. */
  graceEndsAt?: number
  wasKilled: boolean
  /** The number of the job that killed it. */
  killedByJob?: number
}

/** A command, from its call to its answer. Without an answer it may have had its effect or not. */
export interface CommandCall<C extends Command = Command> extends Span {
  readonly command: C
  readonly by: ProcessLifetime
  response?: { readonly value: unknown }
}

/** A handler at work, or a function that holds a lock. It ends with its process, and when its signal aborts. */
export interface Execution extends Span {
  readonly by: ProcessLifetime
  /** The number of a job, the `call.key` of a scheduled one, or the name of a lock. */
  readonly subject: number | string
  /** Its attempt, or the token of a lock. */
  readonly count: number
  end?: 'returned' | 'threw' | 'aborted'
  /** Whether a stop has aborted it. */
  wasWithdrawn?: boolean
}

/** An outcome, as a process without faults has read it. `code` is undefined for a success. */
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
  readonly holds: Execution[] = []
  readonly outcomes: ObservedOutcome[] = []
  readonly faults: FaultSpan[] = []
  /** Errors that no program should get. */
  readonly errors: { readonly at: number; readonly message: string }[] = []
  /** From here on there are no faults, pauses and limits, and each machine has a process. */
  healedAt = Infinity
  endedAt = Infinity

  callsOf<O extends Command['op']>(...ops: O[]): CommandCall<Command & { op: O }>[] {
    return this.calls.filter(({ command }) => (ops as string[]).includes(command.op)) as CommandCall<
      Command & { op: O }
    >[]
  }

  /** Whether a machine, or any, had such a trouble between two times. */
  hadFault(ops: readonly Fault['op'][], from: number, to: number, machine?: number): boolean {
    return this.faults.some(
      (each) =>
        ops.includes(each.op) && each.from <= to && each.to >= from && (machine ?? each.machine) === each.machine,
    )
  }

  /** All of it in the order of time, for a reader. */
  *lines(): Iterable<string> {
    const lines: (readonly [at: number, text: string])[] = []
    const add = ({ from, to }: Span, machine: number, text: string, end: unknown): void => {
      lines.push([from, `${machine} ${text}`], [to, `${machine} ${text} ends: ${JSON.stringify(end)}`])
    }
    for (const life of this.processes) add(life, life.machine, 'process', life.wasKilled ? 'killed' : 'stopped')
    for (const call of this.calls) add(call, call.by.machine, JSON.stringify(call.command), call.response ?? 'failed')
    for (const work of [...this.handlers, ...this.holds]) {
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
