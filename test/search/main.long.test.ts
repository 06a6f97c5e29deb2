import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { search } from './fixtures/search.js'
import { plainWorld } from './fixtures/world.js'
import { formatPlan } from './plan-file.js'
import type { Step } from './plan.js'

t.test('the randomized search of entities finds no violations with fixed random seeds', async (t) => {
  const { code, output } = await search(t, '--entities', '--seed', '11', '--count', '10')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bstop [1-9].*\btwo:refuse [1-9].*\nchecks: .*\bgap [1-9].*\blinearizable [1-9]/m)
  t.match(output, /^checks: .*\brecovers [1-9]/m)
})

t.test("a dispatcher whose stop() finishes just after its peer's isn't reported as leaving a timer", async (t) => {
  const { code, output } = await search(t, '--entities', '--plan', 'test/search/fixtures/overlapping-stops.json')
  t.equal(code, 0, output)
})

t.test(
  `the search finds no violations with fixed seeds in a mixed cluster with ${previousRelease.version}`,
  async (t) => {
    const { code, output } = await search(t, '--seed', '1', '--count', '10', '--beside', await releasedPackage())
    t.equal(code, 0, output)
  },
)

t.test(`a counter's writer ID is handed to a peer on ${previousRelease.version}, and taken over from it`, async (t) => {
  const start = { op: 'start', seeds: [0], profile: 0, listens: true, counterHandoff: true } as const
  const replacements = [1, 2, 3].flatMap((machine): Step[] => [
    { ...start, machine, otherRelease: machine === 2 },
    { op: 'ready' },
    { op: 'run', machine, command: { op: 'add', amount: 1 } },
    { op: 'end', machine, how: 'stop' },
  ])
  const steps: Step[] = [{ ...start, machine: 0 }, { op: 'settle' }, ...replacements]
  const file = join(t.testdir(), 'plan.json')
  await writeFile(file, formatPlan({ rule: 'oneHolder', world: plainWorld(['counters']), steps }))
  const { code, output } = await search(t, '--plan', file, '--beside', await releasedPackage())
  t.equal(code, 0, output)
  t.match(output, /^writerIds: continued 2, created 1, received 5$/m)
})

for (const plan of ['old-joiner-hides-a-gap', 'old-relay-overtakes-the-owner']) {
  t.test(`a peer waits for hot keys that a joining ${previousRelease.version} peer skips: ${plan}`, async (t) => {
    const file = `test/search/fixtures/${plan}.json`
    const { code, output } = await search(t, '--plan', file, '--beside', await releasedPackage())
    t.equal(code, 0, output)
  })
}

t.test(`the search of counter deletions finds no violations with ${previousRelease.version}`, async (t) => {
  const { code, output } = await search(t, '--counters', '--count', '20', '--beside', await releasedPackage())
  t.equal(code, 0, output)
})

t.test('the search finds no violations with fixed random seeds and signed logs', async (t) => {
  const { code, output } = await search(t, '--signed', '--seed', '1', '--count', '4')
  t.equal(code, 0, output)
})

t.test('on a violation, the search prints a replay command, saves a minimized plan and fails', async (t) => {
  const kept = 'test/search/kept/older-sender-is-not-counted.json'
  const allowed = ['--beside', await releasedPackage(), '--allow', 'older-sender-is-not-counted']
  const file = join(t.testdir(), 'plan.json')
  const { code, output } = await search(t, '--plan', kept, ...allowed, '--shrink', file)
  t.equal(code, 1)
  t.match(output, `again: npm run search -- --plan ${kept} ${allowed.join(' ')}\n`)
  t.match(await search(t, '--plan', file, ...allowed), { code: 1, output: /^violated: .* olderSender /m })
})

t.test('--allow rejects an unknown bug name, and lists the valid ones', async (t) => {
  t.match(await search(t, '--allow', 'nothing'), { code: 1, output: /a list of .*older-sender-is-not-counted/ })
})

t.test('--beside rejects a directory that contains no release', async (t) => {
  t.match(await search(t, '--beside', 'absent'), { code: 1, output: /^error: --beside must .* absent has no .*\n$/ })
})

t.test('--plan rejects an unreadable file, and reports its path', async (t) => {
  t.match(await search(t, '--plan', 'absent.json'), { code: 1, output: /^error: --plan must .* got absent\.json/ })
})
