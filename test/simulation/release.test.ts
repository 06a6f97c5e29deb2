import { join } from 'node:path'
import t from 'tap'
import { defaultConfig } from '../../lib/gossip/config.js'
import { loadRelease, mixedReleases, present, type Release } from '../../simulation/release.js'
import { Cluster } from '../../simulation/scenarios/cluster.js'

t.test('only a built package of 2.0.0 or later is loaded as a release', async (t) => {
  const manifest = (version: string, name = 'telepathine') => ({
    'package.json': JSON.stringify({ name, version, type: 'module' }),
  })
  const built = () => ({ dist: { simulation: { 'release.js': "export const present = 'loaded'" } } })
  const root = t.testdir({
    '2.0.0': { ...manifest('2.0.0'), ...built() },
    '2.1.0': { ...manifest('2.1.0'), ...built() },
    old: { ...manifest('1.9.0'), ...built() },
    unbuilt: manifest('2.0.0'),
    foreign: { ...manifest('2.0.0', 'other'), ...built() },
    damaged: { 'package.json': '{', ...built() },
  })
  for (const dir of ['2.0.0', '2.1.0']) t.equal(await loadRelease(join(root, dir)), 'loaded')
  for (const [dir, found] of [
    ['old', 'old contains 1.9.0'],
    ['unbuilt', 'release.js is missing'],
    ['foreign', 'foreign has no package.json of telepathine'],
    ['damaged', 'damaged has no package.json of telepathine'],
    ['absent', 'absent has no package.json of telepathine'],
  ] as const) {
    const message = new RegExp(`^--beside must be a built package of telepathine 2.0.0 or later, but .*${found}$`)
    await t.rejects(loadRelease(join(root, dir)), { code: 'ERR_OPTION', message })
  }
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
