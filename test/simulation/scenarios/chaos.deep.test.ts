/** Runs fixed seeds that have never failed. Regression seeds are in `chaos.long.test.ts`. */
import t from 'tap'
import { chaos } from '../../../simulation/scenarios/chaos.js'
import { hasPassed, formatReplayCommand } from '../../../simulation/scenarios/shrink.js'
import { defaultSettings } from '../fixtures/settings.js'

for (let seed = 101; seed <= 120; seed++) {
  t.test(`the chaos scenario passes with seed ${seed} and every kind of action and fault enabled`, async (t) => {
    const settings = { ...defaultSettings, seed, peers: undefined }
    const outcome = await chaos.run(settings, () => {})
    t.strictSame(
      [outcome.violations.slice(0, 3), hasPassed(outcome)],
      [[], true],
      formatReplayCommand(chaos, settings, 'npm run simulate --'),
    )
  })
}
