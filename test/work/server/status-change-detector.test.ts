import t from 'tap'
import { StatusChangeDetector } from '../../../lib/work/server/status-change-detector.js'

/**
 * Records 60 baseline statuses from `usual`, one per second, followed by the status `last`. Returns the detector's
 * score for that final change.
 */
function surpriseOf(usual: (second: number) => unknown, last: unknown): number {
  const surprise = new StatusChangeDetector()
  for (let second = 0; second < 60; second++) surprise.record(usual(second))
  surprise.largestChange = 0
  surprise.record(last)
  return surprise.largestChange
}

t.test('scores a status change relative to the usual variation, for any unit or nesting', async (t) => {
  for (const shape of [(n: number) => n, (n: number) => n * 1e-9, (n: number) => ['idle', { cpu: n }]]) {
    const noisy = (second: number): unknown => shape(10 + (second % 2) / 10)
    t.ok(surpriseOf(noisy, shape(10)) < 1.1)
    t.ok(surpriseOf(noisy, shape(1)) > 50)
    t.ok(surpriseOf(noisy, shape(1_000)) > 50)
  }
})

t.test('a status that has never varied scores Infinity when it changes, and 0 otherwise', async (t) => {
  for (const [before, after] of [
    ['idle', 'busy'],
    [0, Infinity],
    [1, NaN],
    [[1], [1, 2]],
    [new Date(1), new Date(2)],
    [undefined, new Map([[1, 2]])],
  ]) {
    t.strictSame([surpriseOf(() => before, after), surpriseOf(() => after, structuredClone(after))], [Infinity, 0])
  }
})
