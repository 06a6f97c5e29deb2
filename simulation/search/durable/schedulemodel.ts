/** Checks the history of schedules. */
import type { Call, History, Work } from './history.js'
import { checkRepeats } from './jobmodel.js'
import { calmMs } from './operator.js'
import type { ScheduleStep } from './plan.js'
import type { Check } from './rules.js'

/** A time is missed if no peer runs within so long after it. */
const missedMs = 10_000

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
  history: History, { command, to }: Call<ScheduleStep>, byTime: ReadonlyMap<number, readonly Work[]>, check: Check,
): void {
  const { id, everyMs, missed, overlap } = command
  const { endedAt } = history
  const hasJumped = history.had(['jump'], 0, Infinity)
  // with `all`, the times up to the wrong one have had their jobs
  if (hasJumped && missed === 'all') return
  const goesOn = [...byTime.keys()].some((time) => time > endedAt - calmMs && time <= endedAt)
  check('times', goesOn, endedAt, () => `${id} gave no job in the last ${calmMs} ms`)
  if (hasJumped || overlap === 'skip') return
  // The observer issues jobs too, and has no faults: so no time is missed.
  for (let time = Math.ceil((to + 1) / everyMs) * everyMs; time < endedAt - missedMs; time += everyMs) {
    check('times', byTime.has(time), time, () => `${id} gave no job for ${new Date(time).toISOString()}`)
  }
}

function checkOverlap(runs: readonly Work[], check: Check): void {
  for (const [i, run] of runs.entries()) {
    const before = runs[i - 1]
    check('overlap', (before?.to ?? 0) <= run.from, run.from, () => `${run.subject} began beside ${before?.subject}`)
  }
}
