import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { chaos, maps, signed } from '../../simulation/scenarios/chaos.js'
import { dispatch } from '../../simulation/scenarios/dispatch.js'
import type { Scenario } from '../../simulation/scenarios/scenario.js'
import { hasPassed, formatReplayCommand } from '../../simulation/scenarios/shrink.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { buildCurrentPackage, previousRelease, releasedPackage } from '../fixtures/release.js'
import { defaultSettings } from './fixtures/settings.js'

t.setTimeout(fileTimeoutMs)

const runs: readonly (readonly [Scenario, readonly number[]])[] = [
  [chaos, [5, 16, 1130]],
  [signed, [23]],
  [maps, [5, 16]],
  [dispatch, [2, 3]],
]
const { version } = previousRelease
for (const [scenario, seeds] of runs) {
  for (const seed of seeds) {
    t.test(`the ${scenario.name} scenario passes with seed ${seed} and peers on version ${version}`, async (t) => {
      const settings = { ...defaultSettings, seed, beside: await releasedPackage() }
      const outcome = await scenario.run(settings, () => {})
      t.strictSame(outcome.violations.slice(0, 3), [], formatReplayCommand(scenario, settings, 'npm run simulate --'))
      t.ok(hasPassed(outcome), 'and the cluster converges')
    })
  }
}

t.test(`the simulator of version ${version} passes in a mixed cluster with the current code`, async (t) => {
  const command = join(await releasedPackage(), 'dist/lib/cli/main.js')
  const args = ['simulate', 'chaos', '--seed', '5', '--json', '--beside', await buildCurrentPackage(t)]
  const { stdout } = await promisify(execFile)(process.execPath, [command, ...args])
  const { converged, violations } = JSON.parse(stdout)
  t.strictSame({ converged, violations }, { converged: true, violations: [] })
})
