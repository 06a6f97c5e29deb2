import t from 'tap'
import { AdvertisementBudget } from '../../../lib/work/routing/advert-budget.js'

/**
 * Simulates workers whose load changes every second for four minutes. Returns how many advertisements each worker was
 * allowed to send in the last two minutes.
 */
function advertsOf(workers: number, foreignPerSecond = 0): number[] {
  const budget = new AdvertisementBudget(() => workers)
  const all = Array.from({ length: workers }, () => ({ at: 0, count: 0 }))
  for (let second = 1; second <= 240; second++) {
    for (let i = 0; i < foreignPerSecond; i++) budget.recordAdvertisement(second * 1_000)
    for (const [i, worker] of all.entries()) {
      const now = (second + i / workers) * 1_000
      if (!budget.allows({ inflight: 2, previousInflight: 1, ageMs: now - worker.at, statusChange: 0 }, now)) continue
      budget.recordAdvertisement(now)
      worker.at = now
      if (second > 120) worker.count++
    }
  }
  return all.map(({ count }) => count)
}

t.test('five workers can each advertise their load once per second', async (t) => {
  t.strictSame(advertsOf(5), [120, 120, 120, 120, 120])
})

t.test('any number of workers fairly share a budget of five load advertisements per second', async (t) => {
  for (const workers of [10, 100, 300]) {
    const counts = advertsOf(workers)
    t.ok(counts.reduce((sum, count) => sum + count) <= 5.5 * 120)
    t.ok(Math.min(...counts) >= Math.floor((0.8 * 5 * 120) / workers))
  }
})

t.test('workers that ignore the advertisement budget do not starve the other workers', async (t) => {
  t.ok(Math.min(...advertsOf(100, 50)) >= 1)
})

t.test('when advertisements are throttled, large load changes go first and callers probe workers', async (t) => {
  const budget = new AdvertisementBudget(() => 100)
  t.notOk(budget.shouldProbe(0))
  for (let i = 0; i < 40; i++) budget.recordAdvertisement(0)
  const allows = (inflight: number, statusChange: number) =>
    budget.allows({ inflight, previousInflight: 0, ageMs: 1_000, statusChange }, 0)
  t.strictSame([allows(1, 0), allows(4, 0)], [false, true])
  t.strictSame([allows(0, 1), allows(0, 10)], [false, true], 'so does an unusual step of the status')
  let probes = 0
  for (; budget.shouldProbe(0); probes++) budget.recordProbe(0)
  t.equal(probes, 4)
  t.ok(budget.shouldProbe(1_000))
  t.notOk(budget.shouldProbe(10_000))
})
