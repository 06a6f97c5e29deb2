import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { defaultConfig } from '../../lib/gossip/config.js'
import { mixedReleases, present, type Release } from '../../simulation/release.js'
import { chaos, signed } from '../../simulation/scenarios/chaos.js'
import { Cluster } from '../../simulation/scenarios/cluster.js'
import { dispatch } from '../../simulation/scenarios/dispatch.js'
import type { Scenario } from '../../simulation/scenarios/scenario.js'
import { hasPassed, formatReplayCommand } from '../../simulation/scenarios/shrink.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { mixedClusterReleases, buildCurrentPackage, releasedPackage } from '../fixtures/release.js'
import { defaultSettings } from './fixtures/settings.js'

t.setTimeout(fileTimeoutMs)

const runs: readonly (readonly [Scenario, readonly number[]])[] = [
  [chaos, [5, 16, 1130]],
  [signed, [23]],
  [dispatch, [2, 3]],
]
for (const { version, commit } of mixedClusterReleases) {
  for (const [scenario, seeds] of runs) {
    for (const seed of seeds) {
      t.test(`the ${scenario.name} scenario passes with seed ${seed} and peers on version ${version}`, async (t) => {
        const settings = { ...defaultSettings, seed, beside: await releasedPackage(commit) }
        const outcome = await scenario.run(settings, () => {})
        t.strictSame(outcome.violations.slice(0, 3), [], formatReplayCommand(scenario, settings, 'npm run simulate --'))
        t.ok(hasPassed(outcome), 'and the cluster converges')
      })
    }
  }
}

t.test("the latest release's simulator passes in a mixed cluster with the current code", async (t) => {
  const command = join(await releasedPackage(mixedClusterReleases.at(-1)!.commit), 'dist/lib/cli/main.js')
  const args = ['simulate', 'chaos', '--seed', '5', '--json', '--beside', await buildCurrentPackage(t)]
  const { stdout } = await promisify(execFile)(process.execPath, [command, ...args])
  const { converged, violations } = JSON.parse(stdout)
  t.strictSame({ converged, violations }, { converged: true, violations: [] })
})

t.test('in a mixed cluster, each peer picks one of the two releases at random whenever it starts', (t) => {
  const other: Release = { ...present }
  const releaseOf = mixedReleases(1, other)
  const drawn = Array.from({ length: 100 }, (_, i) => releaseOf(i % 10, Math.floor(i / 10)))
  const others = drawn.filter((release) => release === other).length
  t.ok(others > 30 && others < 70, `${others} of 100`)
  const drawnByOne = new Set(Array.from({ length: 10 }, (_, epoch) => releaseOf(0, epoch)))
  t.equal(drawnByOne.size, 2, 'the same peer runs both')
  t.equal(mixedReleases(1, undefined)(0, 0), present)
  t.end()
})

t.test('incompatible releases do not form a cluster', (t) => {
  const foreign: Release = { ...present, defaultConfig: { ...defaultConfig, cluster: 'another' } }
  t.ok(new Cluster({ peers: 6, seed: 1, beside: present }).startAndJoinAll(() => {}))
  t.notOk(new Cluster({ peers: 6, seed: 1, beside: foreign }).startAndJoinAll(() => {}))
  t.end()
})
