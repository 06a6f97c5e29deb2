import fc from 'fast-check'
import t from 'tap'
import { createTimetable } from '../../../lib/common/time/timetable.js'
import {
  type DueRules,
  getDueRuns,
  type MissedRunPolicy,
  getNextRunTime,
  skipUntilNow,
  type ScheduleProgress,
} from '../../../lib/work/schedules/due-times.js'
import { assertProperty } from '../../fixtures/holds.js'

const hourMs = 3_600_000
const start = 500_000 * hourMs
const seconds = await createTimetable({ everyMs: 1_000 })
const hours = await createTimetable({ everyMs: hourMs })
const at = (nowMs: number) => ({ nowMs, missedBeforeMs: nowMs - 10_000 })
const rulesOf = (missed: MissedRunPolicy, more: Partial<DueRules> = {}): DueRules => ({
  missed,
  sinceMs: 0,
  limit: 10,
  ...more,
})

t.test('the "missed" option decides whether the last missed occurrence runs, or all of them, or none', async (t) => {
  for (const missed of ['last', 'all', 'none'] as const) {
    const due = (lastMs: number) => getDueRuns(seconds, { lastMs, gaps: [] }, at(start + 500), rulesOf(missed))?.times
    t.strictSame(due(start - 2_000), [start - 1_000, start], `${missed}: only late`)
    t.equal(due(start), undefined, `${missed}: nothing new`)
  }
  const due = (missed: MissedRunPolicy, more?: Partial<DueRules>, lastMs = start - 2 * hourMs) =>
    getDueRuns(hours, { lastMs, gaps: [] }, at(start + 600_000), rulesOf(missed, more))?.times
  t.strictSame(due('last'), [start])
  t.strictSame(due('all'), [start - hourMs, start])
  t.strictSame(due('all', { limit: 1 }), [start - hourMs], 'the rest comes later')
  t.strictSame(due('all', { limit: undefined }), [start])
  t.strictSame(due('all', { sinceMs: start }), [start])
  t.equal(due('last', { sinceMs: start + 1 }), undefined)
  t.equal(due('none'), undefined)
  t.equal(due('none', { limit: undefined }), undefined)
  t.equal(due('last', {}, start), undefined, 'it was issued')
})

t.test('after a clock jump is corrected, a schedule runs the occurrences that the jump skipped', async (t) => {
  let progress: ScheduleProgress = { lastMs: start, gaps: [] }
  const step = (hour: number): number[] => {
    const due = getDueRuns(hours, progress, at(start + hour * hourMs), rulesOf('last'))
    progress = due?.progress ?? progress
    return due?.times.map((time) => (time - start) / hourMs) ?? []
  }
  t.strictSame([5.5, 0.5].map(step), [[5], []])
  t.equal(getNextRunTime(hours, progress, start + hourMs / 2), start + hourMs)
  t.strictSame([1, 3.5, 4].map(step), [[1], [3], [4]])
  t.equal(getNextRunTime(hours, progress, start + 4.5 * hourMs), start + 6 * hourMs)
  t.strictSame([5, 6].map(step), [[], [6]], 'the time that came early has had its job')
})

t.test('runs skipped while a schedule was paused stay skipped, even if a clock is slightly behind', async (t) => {
  const resumed = skipUntilNow({ lastMs: start, gaps: [] }, start + hourMs)
  t.equal(getDueRuns(seconds, resumed, at(start + hourMs - 5_000), rulesOf('all')), undefined)
})

t.test('a scheduled run is never due twice or early, even if the clock jumps at random', async (t) => {
  const step = fc.record({
    nowMs: fc.integer({ min: 0, max: 60 }).map((n) => start + n * 7_300),
    missed: fc.constantFrom<MissedRunPolicy>('last', 'all', 'none'),
    limit: fc.constantFrom(undefined, 1, 100),
    isPassedOver: fc.integer({ min: 0, max: 5 }).map((n) => n === 0),
  })
  let count = 0
  assertProperty(
    fc.property(fc.array(step, { maxLength: 40, size: 'max' }), (steps) => {
      let progress = skipUntilNow(undefined, start + 100_000)
      const issued = new Set<number>()
      for (const { nowMs, missed, limit, isPassedOver } of steps) {
        if (isPassedOver) progress = skipUntilNow(progress, nowMs)
        const due = getDueRuns(seconds, progress, at(nowMs), rulesOf(missed, { limit }))
        if (due === undefined) continue
        const isWrong = due.times.some((time) => time > nowMs || issued.has(time))
        if (isWrong || due.progress.lastMs < progress.lastMs) return false
        for (const time of due.times) issued.add(time)
        progress = due.progress
      }
      count += issued.size
      return true
    }),
    500,
  )
  t.ok(count > 10_000)
})
