import t from 'tap'
import { Tally } from '../tally.js'
import { generatePlan } from './generate-plan.js'
import { run } from './run.js'

t.test('fixed random seeds exercise the rules for counter deletions, and find no violations', async (t) => {
  const total = new Tally()
  for (let seed = 1; seed <= 8; seed++) {
    const { findings, tally } = await run(generatePlan(seed))
    t.strictSame(findings, [], `seed ${seed}`)
    total.merge(tally)
  }
  for (const rule of ['realIncrements', 'staysDeleted', 'keepsUnseen', 'agrees'])
    t.ok(total.count('checks', rule), rule)
  for (const step of ['delete', 'partition', 'stop', 'kill', 'sleep', 'forget']) t.ok(total.count('steps', step), step)
})
