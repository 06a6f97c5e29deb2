/** Checks the history of schedules. */
import type { Call, History, Work } from './history.js'
import { checkRepeats } from './job-model.js'
import { calmMs } from './operator.js'
import type { ScheduleStep } from './plan.js'
import type { Check } from './rules.js'

/** A time is missed if no peer runs within so long after it. */
const missedMs = 10_000
/** The scheduler counts whole milliseconds. */
const roundingMs = 2
/** Longest time until a peer notices a schedule that another one has defined. */
const lookMs = 5_000
/** Longest time that a peer takes to read a schedule and to issue its jobs, at the highest latency. */
const roundMs = 2_000

export function checkSchedules(history: History, check: Check): void {
  const defined = history.callsOf('schedule').filter(({ answer }) => answer !== undefined)
  for (const id of new Set(history.callsOf('schedule').map(({ command }) => command.id))) {
    const prefix = `schedule:${id}:`
    const runs = history.handlers.filter(({ subject }) => String(subject).startsWith(prefix))
    const byTime = new Map<number, Work[]>()
    for (const run of runs) {
      const time = Date.parse(String(run.subject).slice(prefix.length))
      byTime.set(time, [...(byTime.get(time) ?? []), run])
      if (history.had(['jump'], 0, run.from)) continue
      check('early', run.from >= time, run.from, () => `${run.subject} began ${time - run.from} ms early`)
    }
    for (const same of byTime.values()) checkRepeats(same, check)
    const first = defined.find(({ command }) => command.id === id)
    if (first === undefined) continue
    checkTimes(history, first, byTime, check)
    if (first.command.overlap === 'skip') checkOverlap(runs, check)
  }
}

function checkTimes(
  history: History,
  { command, to }: Call<ScheduleStep>,
  byTime: ReadonlyMap<number, readonly Work[]>,
  check: Check,
): void {
  const { id, everyMs, missed, overlap } = command
  const { endedAt } = history
  const hasJumped = history.had(['jump'], 0, Infinity)
  // with `all`, the times up to the wrong one have had their jobs
  if (hasJumped && missed === 'all') return
  const goesOn = [...byTime.keys()].some((time) => time > endedAt - calmMs && time <= endedAt)
  check('times', goesOn, endedAt, () => `${id} gave no job in the last ${calmMs} ms`)
  if (hasJumped) return
  for (let time = Math.ceil((to + 1) / everyMs) * everyMs; time < endedAt - missedMs; time += everyMs) {
    const hasJob = byTime.has(time)
    const message = (): string =>
      `${id} gave ${hasJob ? 'a' : 'no'} job for ${new Date(time).toISOString()}, with missed: ${missed}`
    const isMissed = !hasRun(history, time, time + missedMs + roundingMs)
    if (isMissed && (missed !== 'all' || overlap === 'skip')) {
      // a peer that starts before the next time finds this one to be the last
      const mayBeLast = missed !== 'none' && hasRun(history, time, time + everyMs)
      check('missed', mayBeLast || !hasJob, time, message)
    }
    if (overlap === 'skip') continue
    const decidedAt = decisionBy(history, to, time)
    // a peer that starts later takes the time for missed, and may be faster than a troubled one that ran
    const isInTime = !history.lives.some(({ from }) => from > time + missedMs - roundingMs && from <= decidedAt)
    const isOwed = missed === 'all' || isInTime || (missed === 'last' && decidedAt < time + everyMs)
    if (isOwed) check(isMissed ? 'missed' : 'times', hasJob, time, message)
  }
}

/** Whether any process ran between two times. */
function hasRun({ lives }: History, from: number, to: number): boolean {
  return lives.some((life) => life.from <= to && life.to >= from)
}

/** The latest moment by which a process without troubles has issued a time, or has passed over it. */
function decisionBy({ lives, troubles }: History, definedAt: number, time: number): number {
  return Math.min(
    ...lives.map(({ machine, from, leavesAt }) => {
      let at = Math.max(time, from, definedAt + lookMs) + roundMs
      for (const trouble of troubles) {
        const isInTheWay =
          trouble.machine === machine && trouble.op !== 'cut' && trouble.from <= at && trouble.to >= from
        if (isInTheWay) at = Math.max(at, trouble.to + lookMs + roundMs)
      }
      return at <= leavesAt ? at : Infinity
    }),
  )
}

function checkOverlap(runs: readonly Work[], check: Check): void {
  for (const [i, run] of runs.entries()) {
    const before = runs[i - 1]
    check('overlap', (before?.to ?? 0) <= run.from, run.from, () => `${run.subject} began beside ${before?.subject}`)
  }
}
