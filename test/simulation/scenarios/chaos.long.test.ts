import t from 'tap'
import { chaos, signed } from '../../../simulation/scenarios/chaos.js'
import type { Scenario } from '../../../simulation/scenarios/scenario.js'
import { hasPassed, formatReplayCommand } from '../../../simulation/scenarios/shrink.js'
import { defaultSettings } from '../fixtures/settings.js'

/** Random seeds that once exposed a bug. They run without the message fuzzer, as they did when they failed. */
const seeds = [2, 5, 7, 9, 16, 20, 1020, 1130, 1164, 1172, 2012, 3054, 3057, 5051, 10501]

for (const seed of seeds) {
  t.test(`the chaos scenario passes with regression seed ${seed}`, async (t) => {
    const settings = { ...defaultSettings, seed, without: ['stranger'] }
    const outcome = await chaos.run(settings, () => {})
    t.strictSame(outcome.violations.slice(0, 3), [], formatReplayCommand(chaos, settings, 'npm run simulate --'))
    t.ok(hasPassed(outcome), 'and the cluster converges')
  })
}

/**
 * Regression runs with every kind of action and fault enabled. Each entry has the scenario, the random seed, and
 * optionally the number of peers. Add any seed that fails to this list.
 */
const runs: readonly (readonly [Scenario, number, number?])[] = [
  [signed, 9],
  [signed, 23],
  [chaos, 201167],
  [chaos, 1798248996],
  [chaos, 500283, 3],
  [chaos, 1799170575],
]

for (const [scenario, seed, peers] of runs) {
  t.test(`the ${scenario.name} scenario passes with seed ${seed} and all actions and faults enabled`, async (t) => {
    const settings = { ...defaultSettings, seed, peers }
    const outcome = await scenario.run(settings, () => {})
    t.strictSame(outcome.violations.slice(0, 3), [], formatReplayCommand(scenario, settings, 'npm run simulate --'))
    t.ok(hasPassed(outcome), 'and the cluster converges')
  })
}
