/** Checks the history of schedules. */
import type { CommandCall, DurableHistory, Execution } from './history.js'
import { checkRetries } from './job-model.js'
import { faultFreeMs } from './operator.js'
import type { ScheduleStep } from './plan.js'
import type { Check } from './rules.js'

/** A scheduled occurrence is treated as missed if no peer is running within this many milliseconds after it is due. */
const missedAfterMs = 10_000
/** The scheduler rounds to whole milliseconds. */
const roundingToleranceMs = 2
/** The longest time that a peer takes to notice a schedule that another peer defined. */
const pollIntervalMs = 5_000
/** The longest time that a peer takes to read a schedule and enqueue its jobs, at the highest latency. */
const maxSchedulingMs = 2_000

export function checkSchedules(history: DurableHistory, check: Check): void {
  const defined = history.callsOf('schedule').filter(({ response }) => response !== undefined)
  for (const id of new Set(history.callsOf('schedule').map(({ command }) => command.id))) {
    const prefix = `schedule:${id}:`
    const runs = history.handlers.filter(({ subject }) => String(subject).startsWith(prefix))
    const byTime = new Map<number, Execution[]>()
    for (const run of runs) {
      const time = Date.parse(String(run.subject).slice(prefix.length))
      byTime.set(time, [...(byTime.get(time) ?? []), run])
      if (history.hadFault(['jump'], 0, run.from)) continue
      check('early', run.from >= time, run.from, () => `${run.subject} began ${time - run.from} ms early`)
    }
    for (const same of byTime.values()) checkRetries(same, check)
    const first = defined.find(({ command }) => command.id === id)
    if (first === undefined) continue
    checkTimes(history, first, byTime, check)
    if (first.command.overlap === 'skip') checkOverlap(runs, check)
  }
}

function checkTimes(
  history: DurableHistory,
  { command, to }: CommandCall<ScheduleStep>,
  byTime: ReadonlyMap<number, readonly Execution[]>,
  check: Check,
): void {
  const { id, everyMs, missed, overlap } = command
  const { endedAt } = history
  const hasJumped = history.hadFault(['jump'], 0, Infinity)
  // With `missed: 'all'`, a forward clock jump enqueues all the skipped occurrences early, so the checks below don't
  // apply.
  if (hasJumped && missed === 'all') return
  const isStillFiring = [...byTime.keys()].some((time) => time > endedAt - faultFreeMs && time <= endedAt)
  check('times', isStillFiring, endedAt, () => `${id} gave no job in the last ${faultFreeMs} ms`)
  if (hasJumped) return
  for (let time = Math.ceil((to + 1) / everyMs) * everyMs; time < endedAt - missedAfterMs; time += everyMs) {
    const hasJob = byTime.has(time)
    const message = (): string =>
      `${id} gave ${hasJob ? 'a' : 'no'} job for ${new Date(time).toISOString()}, with missed: ${missed}`
    const isMissed = !wasAnyProcessUp(history, time, time + missedAfterMs + roundingToleranceMs)
    if (isMissed && (missed !== 'all' || overlap === 'skip')) {
      // The most recent missed occurrence can still be enqueued. That applies to `time` if a peer starts before the
      // next occurrence is due.
      const mayBeLast = missed !== 'none' && wasAnyProcessUp(history, time, time + everyMs)
      check('missed', mayBeLast || !hasJob, time, message)
    }
    if (overlap === 'skip') continue
    const decidedAt = getSchedulingDeadline(history, to, time)
    // A peer that starts long after `time` treats that occurrence as missed. It can then skip the occurrence before
    // another peer, delayed by a fault, enqueues its job.
    const isInTime = !history.processes.some(
      ({ from }) => from > time + missedAfterMs - roundingToleranceMs && from <= decidedAt,
    )
    const isRequired = missed === 'all' || isInTime || (missed === 'last' && decidedAt < time + everyMs)
    if (isRequired) check(isMissed ? 'missed' : 'times', hasJob, time, message)
  }
}

/** Whether any process was running at some point between `from` and `to`. */
function wasAnyProcessUp({ processes }: DurableHistory, from: number, to: number): boolean {
  return processes.some((life) => life.from <= to && life.to >= from)
}

/**
 * Returns the deadline for either enqueuing or skipping the occurrence at `time`, allowing for delays caused by faults.
 */
function getSchedulingDeadline({ processes, faults }: DurableHistory, definedAt: number, time: number): number {
  return Math.min(
    ...processes.map(({ machine, from, leavesAt }) => {
      let at = Math.max(time, from, definedAt + pollIntervalMs) + maxSchedulingMs
      for (const fault of faults) {
        const isInTheWay = fault.machine === machine && fault.op !== 'cut' && fault.from <= at && fault.to >= from
        if (isInTheWay) at = Math.max(at, fault.to + pollIntervalMs + maxSchedulingMs)
      }
      return at <= leavesAt ? at : Infinity
    }),
  )
}

function checkOverlap(runs: readonly Execution[], check: Check): void {
  for (const [i, run] of runs.entries()) {
    const before = runs[i - 1]
    check('overlap', (before?.to ?? 0) <= run.from, run.from, () => `${run.subject} began beside ${before?.subject}`)
  }
}
