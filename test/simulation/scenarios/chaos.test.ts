import { chaos } from '../../../simulation/scenarios/chaos.js'
import { defaultSettings } from '../fixtures/settings.js'
import { long } from '../../fixtures/long.js'

long('a run depends only on its seed', async (t) => {
  const run = async (seed: number): Promise<string> => {
    const { trace } = await chaos.run({ ...defaultSettings, seed, steps: 40 }, () => {})
    return trace
  }
  t.equal(await run(1), await run(1))
  t.not(await run(1), await run(2))
})
