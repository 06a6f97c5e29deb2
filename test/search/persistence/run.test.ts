import t from 'tap'
import { thresholds } from '../../../lib/common/pure/thresholds.js'
import { generatePlan } from './generate-plan.js'
import type { Plan } from './plan.js'
import { rules } from './rules.js'
import { run } from './run.js'
import { readPlan } from '../plan-file.js'
import { Tally } from '../tally.js'
import { loweredPersistenceThresholds } from '../thresholds.js'

t.test('fixed random seeds exercise every persistence rule and threshold, and find no violations', async (t) => {
  const total = new Tally()
  for (const seed of [2, 4, 10, 27, 38, 45, 49, 56, 58]) {
    const { findings, tally } = await run(generatePlan(seed))
    t.strictSame(findings, [], `seed ${seed}`)
    total.merge(tally)
  }
  for (const rule of Object.keys(rules)) t.ok(total.count('checks', rule) > 0, rule)
  for (const name of Object.keys(loweredPersistenceThresholds)) t.ok(total.count('thresholds', name) > 0, name)
  t.ok(total.count('writerIds', 'continued') > 0, 'a process adds under an inherited writer ID')
  for (const fault of ['ENOSPC', 'killed in ready()', 'killed in flushShared()', 'killed in stop()']) {
    t.ok(total.count('faults', fault) > 0, fault)
  }
})

t.test('a plan replays identically from JSON, and the internal thresholds are restored afterwards', async (t) => {
  const before = { ...thresholds }
  const first = await run(generatePlan(38))
  const second = await run(JSON.parse(JSON.stringify(generatePlan(38))) as Plan)
  t.equal(second.history.lines().join('\n'), first.history.lines().join('\n'))
  t.strictSame(thresholds, before)
})

t.test("if the clock goes back after a value expires during shutdown, its old value doesn't return", async (t) => {
  const plan = await readPlan<Plan>(new URL('../fixtures/expiry-during-stop.json', import.meta.url))
  t.strictSame((await run(plan)).findings, [])
})
