/**
 * What the programs of a run did and saw. Times are true milliseconds since its start. No two are equal, so they also
 * order what happens within one virtual instant.
 */
import type { Violation } from '../../../simulation/checks/checker.js'
import type { ProcessLifetime, Span } from '../durable/history.js'
import type { CallStep, TimedFault } from './plan.js'

export interface EntityProcess extends ProcessLifetime {
  /** Of its stop; Infinity before that. */
  grace: number
}

/** What each method returns: the state that it found. */
export interface ObservedState {
  /** The id of the call that wrote it; 0 for a new or deleted state. */
  readonly last: number
  readonly isKept: boolean
}

/** A call, until its answer or error. With neither, its process was killed. */
export interface EntityCall extends Span {
  /** From 1. */
  readonly id: number
  readonly step: CallStep
  readonly by: EntityProcess
  /** The runs of its method. */
  readonly runs: MethodRun[]
  response?: ObservedState
  error?: { readonly code: string; readonly maybeExecuted: boolean; readonly message: string }
}

/** The value that a call leaves if it takes effect. */
export function valueAfter({ id, step: { method }, runs }: EntityCall): number {
  if (method === 'read' || method === 'throw') return runs[0]?.saw ?? 0
  return method === 'delete' ? 0 : id
}

/** An instance, from its `open` until its signal aborts or its process ends. */
export interface Instance extends Span {
  readonly key: number
  readonly by: EntityProcess
  readonly token: number
}

/** A method or hook at work. */
export interface MethodRun extends Span {
  readonly instance: Instance
  readonly what: 'open' | 'close' | number
  /** {@link Seen.last} when it began. */
  readonly saw: number
  /** When the signal of its call aborted. */
  abortedAt: number
}

/** An event names the call that emitted it. */
export type ReceivedEvent = { readonly at: number; readonly id: number | 'missed' }

export interface Listener extends Span {
  readonly key: number
  readonly by: EntityProcess
  readyAt: number
  readonly heard: ReceivedEvent[]
}

export interface EntityFaultSpan extends Span {
  readonly op: TimedFault['op']
  readonly machine: number
}

export class EntityHistory {
  readonly processes: EntityProcess[] = []
  /** In the order of their ids. */
  readonly calls: EntityCall[] = []
  readonly instances: Instance[] = []
  readonly runs: MethodRun[] = []
  readonly listeners: Listener[] = []
  /** A firewall is the trouble of each machine whose port it closes. */
  readonly faults: EntityFaultSpan[] = []
  /** Errors that no program should get. */
  readonly errors: { readonly at: number; readonly message: string }[] = []
  readonly violations: Violation[] = []
  /** From here on the cluster has had time to recover from the last fault, and each machine has a process. */
  healedAt = Infinity

  /** The troubles of these kinds that a machine, or any, had between two times. */
  faultsBetween(ops: readonly TimedFault['op'][], from: number, to: number, machine?: number): EntityFaultSpan[] {
    const during = this.faults.filter((each) => each.from <= to && each.to >= from && ops.includes(each.op))
    return machine === undefined ? during : during.filter((each) => each.machine === machine)
  }

  /** All of it in the order of time, for a reader. */
  lines(): string[] {
    const lines: (readonly [at: number, machine: number, text: string])[] = []
    const span = ({ from, to }: Span, machine: number, text: string, start = '', end = ''): void => {
      lines.push([from, machine, `${text} ${start}`], [to, machine, `${text} ends ${end}`])
    }
    for (const each of this.processes) {
      span(each, each.machine, 'process', '', each.wasKilled ? 'killed' : 'stopped')
      if (!each.wasKilled) lines.push([each.leavesAt, each.machine, `process stops, grace ${each.grace}`])
    }
    for (const each of this.faults) span(each, each.machine, each.op)
    for (const each of this.instances) span(each, each.by.machine, `k${each.key} instance`, `token ${each.token}`)
    for (const each of this.runs) {
      span(each, each.instance.by.machine, `k${each.instance.key} run ${each.what}`, `saw ${each.saw}`)
    }
    for (const { id, step, by, response, error, ...times } of this.calls) {
      const { op: _, key, ...rest } = step
      span(times, by.machine, `k${key} call ${id}`, JSON.stringify(rest), JSON.stringify(response ?? error))
    }
    this.listeners.forEach(({ key, by, readyAt, heard, ...times }, index) => {
      const name = `k${key} listener ${index}`
      span(times, by.machine, name)
      for (const { at, id } of [{ at: readyAt, id: 'ready' }, ...heard]) lines.push([at, by.machine, `${name}: ${id}`])
    })
    return lines
      .filter(([at]) => at < Infinity)
      .sort(([a], [b]) => a - b)
      .map(([at, machine, text]) => `${at.toFixed(1).padStart(10)} ${machine} ${text}`)
  }
}
