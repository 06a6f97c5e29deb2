import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { formatPlan, readPlan } from '../../../simulation/search/plan-file.js'
import { releasedPackage, releases } from '../../fixtures/release.js'
import { Script, top } from '../../fixtures/script.js'

async function search(t: Test, ...args: string[]): Promise<{ code: number | null; output: string }> {
  const script = new Script(t, join(top, 'simulation/search/main.ts'), args)
  return { code: await script.ended, output: script.stdout + script.stderr }
}

t.test('fixed seeds break no rule, and the report counts what they hit', async (t) => {
  const { code, output } = await search(t, '--seed', '1', '--count', '40')
  t.equal(code, 0, output)
  t.match(output, /^steps: .*\bkill [1-9].*\nfaults: .*\bpeer:forgotten [1-9]/m)
  t.match(output, /^thresholds: .*\bpageBits [1-9].*\nchecks: .*\bkeysAgree [1-9]/m)
  t.match(output, /^40 runs, 0 with findings$/m)
})

t.test('fixed seeds of durable work break no rule', async (t) => {
  const { code, output } = await search(t, '--durable', '--seed', '1', '--count', '20')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bcrash [1-9].*\nchecks: .*\blimit [1-9].*\bpause [1-9]/m)
})

t.test('fixed seeds of entities break no rule', async (t) => {
  const { code, output } = await search(t, '--entities', '--seed', '11', '--count', '10')
  t.equal(code, 0, output)
  t.match(output, /^faults: .*\bstop [1-9].*\btwo:refuse [1-9].*\nchecks: .*\bgap [1-9].*\blinearizable [1-9]/m)
})

for (const { version, commit } of releases) {
  t.test(`fixed seeds break no rule beside ${version}`, async (t) => {
    const { code, output } = await search(t, '--seed', '1', '--count', '10', '--beside', await releasedPackage(commit))
    t.equal(code, 0, output)
  })
}

t.test('a finding ends with 1 and a command that repeats it, and shrinks to a plan that has it too', async (t) => {
  const allowed = ['--beside', await releasedPackage('031fd48'), '--allow', 'counter-peers-disagree']
  const file = join(t.testdir(), 'plan.json')
  const kept = join(t.testdirName, 'released.json')
  const plan = await readPlan('test/simulation/search/kept/counter-peers-disagree.json')
  const steps = plan.steps.map((step) => (step.op === 'start' ? { ...step, release: 0 } : step))
  await writeFile(kept, formatPlan({ ...plan, steps }))
  const { code, output } = await search(t, '--plan', kept, ...allowed, '--shrink', file)
  t.equal(code, 1)
  t.match(output, `again: npm run search -- --plan ${kept} ${allowed.join(' ')}\n`)
  t.match(await search(t, '--plan', file, ...allowed), { code: 1, output: /^violated: .* sharedAgrees /m })
})

t.test('an unknown switch is refused with the names of the known ones', async (t) => {
  t.match(await search(t, '--allow', 'nothing'), { code: 1, output: /a list of .*counter-peers-disagree/ })
})
