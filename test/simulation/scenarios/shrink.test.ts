import t from 'tap'
import type { Outcome, Scenario, Settings } from '../../../simulation/scenarios/scenario.js'
import { hasPassed, formatReplayCommand, shrink } from '../../../simulation/scenarios/shrink.js'
import { defaultSettings } from '../fixtures/settings.js'

const asked: Settings = { ...defaultSettings, seed: 5 }

/** A fake scenario that fails with 40 or more steps, unless `pause` steps are disabled. */
const scenario: Scenario = {
  name: 'chaos',
  about: '',
  chartTitle: '',
  options: ['count', 'steps', 'without', 'shrink'],
  run(settings): Outcome {
    const steps = Math.min(300, settings.steps ?? 300)
    const isWrong = steps >= 40 && !settings.without.includes('pause')
    const violation = { invariant: 'x', atMs: 0, peers: [], expected: '', found: '' }
    const violations = isWrong ? [violation] : []
    return { figures: { steps }, violations, isConverged: true, virtualMs: 0, trace: '', curve: [] }
  },
}

t.test('shrink() disables irrelevant kinds of step, and finds the fewest steps that still fail', async (t) => {
  const least = await shrink(scenario, asked, () => {})
  t.equal(least.steps, 40)
  t.notOk(least.without.includes('pause'))
  t.ok(least.without.includes('clog') && least.without.includes('set'))
  t.notOk(hasPassed(await scenario.run(least, () => {})))
  t.match(
    formatReplayCommand(scenario, least, 'simulate'),
    /^simulate chaos --seed 5 --steps 40 --without stranger,corruption,/,
  )
})

t.test('a run succeeds if it violates no invariant and converges', async (t) => {
  const well = await scenario.run({ ...asked, steps: 1 }, () => {})
  t.ok(hasPassed(well))
  t.notOk(hasPassed({ ...well, isConverged: false }))
})

t.test('the replay command includes all settings', async (t) => {
  const settings: Settings = { ...asked, peers: 4, loss: 0.5, latencyMs: [1, 2], times: 7, seconds: 9, pausing: 0.1 }
  t.equal(
    formatReplayCommand({ ...scenario, name: 'crash', options: ['crashes', 'seconds'] }, settings, 'simulate'),
    'simulate crash --seed 5 --peers 4 --loss 0.5 --latency 1,2 --crashes 7 --seconds 9 --pausing 0.1',
  )
})
