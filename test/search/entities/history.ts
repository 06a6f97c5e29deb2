/**
 * The lifetime of a process in an entity test. All times in this file are milliseconds since the run started, without
 * clock skew. No two times are equal, so they also order events that happen at the same virtual time.
 */
import type { Violation } from '../../../simulation/checks/checker.js'
import type { ProcessLifetime, Span } from '../durable/history.js'
import type { CallStep, TimedFault } from './plan.js'

export interface EntityProcess extends ProcessLifetime {
  /** The grace period of the process's shutdown, or Infinity if it hasn't started one. */
  grace: number
}

/** The entity's state at the moment that a method started. The method returns this to its caller. */
export interface ObservedState {
  /** The ID of the call that wrote the state, or 0 if the state is new or was deleted. */
  readonly last: number
  readonly isKept: boolean
}

/** A call, from its start until its response or error. If it has neither, the calling process was killed. */
export interface EntityCall extends Span {
  /** The call's ID, starting at 1. */
  readonly id: number
  readonly step: CallStep
  readonly by: EntityProcess
  /** Each execution of the call's method. */
  readonly runs: MethodRun[]
  response?: ObservedState
  error?: { readonly code: string; readonly maybeExecuted: boolean; readonly message: string }
}

/**
 * Returns the entity's value after a call, assuming that the call takes effect. The value is the ID of the last call
 * that wrote it, or 0.
 */
export function valueAfter({ id, step: { method }, runs }: EntityCall): number {
  if (method === 'read' || method === 'throw') return runs[0]?.saw ?? 0
  return method === 'delete' ? 0 : id
}

/** An entity instance, from its `open` hook until its signal aborts or its process exits. */
export interface Instance extends Span {
  readonly key: number
  readonly by: EntityProcess
  readonly token: number
}

/** One execution of a method or hook. */
export interface MethodRun extends Span {
  readonly instance: Instance
  readonly what: 'open' | 'close' | number
  /** The value of {@link ObservedState.last} when the execution started. */
  readonly saw: number
  /** When the call's signal aborted. */
  abortedAt: number
}

/**
 * An event that a listener received. `id` is the ID of the call that emitted it, or `missed` if the listener was told
 * that it missed events.
 */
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

/** A `stop()` call that rejected. Its message has one line for each loss. */
export interface RejectedStop {
  readonly at: number
  readonly by: EntityProcess
  readonly message: string
}

export class EntityHistory {
  readonly processes: EntityProcess[] = []
  /** All calls, in ID order. */
  readonly calls: EntityCall[] = []
  readonly instances: Instance[] = []
  readonly runs: MethodRun[] = []
  readonly listeners: Listener[] = []
  /** The injected faults. A `refuse` fault is recorded once for each machine whose port it blocks. */
  readonly faults: EntityFaultSpan[] = []
  /** Unexpected errors that the test programs received. */
  readonly errors: { readonly at: number; readonly message: string }[] = []
  readonly rejectedStops: RejectedStop[] = []
  readonly violations: Violation[] = []
  /** By this time, the cluster should have recovered from the last fault, and every machine has a running process. */
  healedAt = Infinity

  /**
   * Returns the faults of these kinds that were active between two times, on `machine` or, if omitted, on any machine.
   */
  faultsBetween(ops: readonly TimedFault['op'][], from: number, to: number, machine?: number): EntityFaultSpan[] {
    const during = this.faults.filter((each) => each.from <= to && each.to >= from && ops.includes(each.op))
    return machine === undefined ? during : during.filter((each) => each.machine === machine)
  }

  /** Returns the history as human-readable lines, in chronological order. */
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
