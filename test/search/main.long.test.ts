import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { present, loadRelease } from '../../simulation/release.js'
import { formatPlan, readPlan, type SavedPlan } from './plan-file.js'
import { bugsUpTo1_8, bugsUpTo1_5, bugsUpTo1_7 } from './fixed-bugs.js'
import { hasBugsUpTo1_8, hasBugsUpTo1_5, hasBugsUpTo1_7, lacksPulls } from './switches.js'
import { mixedClusterReleases, releasedPackage, releases } from '../fixtures/release.js'
import { search } from './fixtures/search.js'

/** Copies a regression plan to `file`, changed so that every peer runs an earlier release. */
async function writeReleased(name: string, file: string): Promise<SavedPlan> {
  const plan = await readPlan(`test/search/kept/${name}.json`)
  const steps = plan.steps.map((step) => (step.op === 'start' ? { ...step, release: 0 } : step))
  await writeFile(file, formatPlan({ ...plan, steps }))
  return plan
}

t.test('the randomized search of entities finds no violations with fixed random seeds', async (t) => {
  const { code, output } = await search(t, '--entities', '--seed', '11', '--count', '10')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bstop [1-9].*\btwo:refuse [1-9].*\nchecks: .*\bgap [1-9].*\blinearizable [1-9]/m)
  t.match(output, /^checks: .*\brecovers [1-9]/m)
})

t.test('an entity event gap caused by refused connections is counted, but is not a violation', async (t) => {
  const { code, output } = await search(t, '--entities', '--seed', '1798770368')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bgap:refuse 1\b/m)
})

for (const { version, commit } of mixedClusterReleases) {
  t.test(`the search finds no violations with fixed seeds in a mixed cluster with version ${version}`, async (t) => {
    const { code, output } = await search(t, '--seed', '1', '--count', '10', '--beside', await releasedPackage(commit))
    t.equal(code, 0, output)
  })
}

t.test('the search finds no violations with fixed random seeds and signed logs', async (t) => {
  const { code, output } = await search(t, '--signed', '--seed', '1', '--count', '4')
  t.equal(code, 0, output)
})

const lastAffected = [
  ...Object.keys(bugsUpTo1_5).map((name) => ({ name, version: '1.5.0', commit: '8a3ce06' })),
  ...Object.keys(bugsUpTo1_7).map((name) => ({ name, version: '1.7.0', commit: '84d611b' })),
  ...Object.keys(bugsUpTo1_8).map((name) => ({ name, version: '1.8.0', commit: '882367a' })),
]

for (const { name, version, commit } of lastAffected) {
  t.test(`the plan for the ${name} bug fails on version ${version}, unless that bug is excluded`, async (t) => {
    const file = join(t.testdir(), 'plan.json')
    const plan = await writeReleased(name, file)
    const args = ['--plan', file, '--beside', await releasedPackage(commit)]
    t.match(await search(t, ...args, '--allow', name), { code: 1, output: new RegExp(`^violated: .* ${plan.rule} `) })
    t.match(await search(t, ...args), { code: 0 })
  })
}

t.test('the exclusions for bugs in versions 1.5.0, 1.7.0 and 1.8.0 do not apply to later releases', async (t) => {
  t.notOk(hasBugsUpTo1_5(await loadRelease(await releasedPackage('4c08375'))))
  t.notOk(hasBugsUpTo1_5(present))
  t.notOk(hasBugsUpTo1_7(present))
  for (const release of [present, { ...present, version: '1.10.0' }]) t.notOk(hasBugsUpTo1_8(release))
})

t.test('only releases up to 1.6.0 are exempt from the checks for low-bandwidth links', async (t) => {
  for (const { version, commit } of releases.filter((each) => ['1.6.0', '1.7.0'].includes(each.version))) {
    t.equal(lacksPulls(await loadRelease(await releasedPackage(commit))), version === '1.6.0')
  }
  t.notOk(lacksPulls(present))
})

t.test('on a violation, the search prints a replay command, saves a minimized plan and fails', async (t) => {
  const allowed = ['--beside', await releasedPackage('031fd48'), '--allow', 'counter-peers-disagree']
  const file = join(t.testdir(), 'plan.json')
  const kept = join(t.testdirName, 'released.json')
  await writeReleased('counter-peers-disagree', kept)
  const { code, output } = await search(t, '--plan', kept, ...allowed, '--shrink', file)
  t.equal(code, 1)
  t.match(output, `again: npm run search -- --plan ${kept} ${allowed.join(' ')}\n`)
  t.match(await search(t, '--plan', file, ...allowed), { code: 1, output: /^violated: .* sharedAgrees /m })
})

t.test('--allow rejects an unknown bug name, and lists the valid ones', async (t) => {
  t.match(await search(t, '--allow', 'nothing'), { code: 1, output: /a list of .*counter-peers-disagree/ })
})

t.test('--plan rejects an unreadable file, and reports its path', async (t) => {
  t.match(await search(t, '--plan', 'absent.json'), { code: 1, output: /^error: --plan must .* got absent\.json/ })
})
