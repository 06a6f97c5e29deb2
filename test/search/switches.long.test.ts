import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { knownIssues } from './known-issues.js'
import { readPlan } from './plan-file.js'
import { run } from './run.js'
import { applyBugSwitches, getBugSwitchNames } from './switches.js'

const folder = join(import.meta.dirname, 'kept')
const kept = readdirSync(folder).map((file) => file.replace(/\.json$/, ''))

async function broken(name: string, switches: readonly string[]): Promise<string[]> {
  const { plan, unchecked } = applyBugSwitches(await readPlan(join(folder, `${name}.json`)), switches)
  return (await run(plan, { unchecked })).findings.map(({ rule }) => rule)
}

t.test('each known issue has a regression plan', async (t) => {
  t.strictSame(
    Object.keys(knownIssues).filter((name) => !kept.includes(name)),
    [],
  )
})

for (const name of kept) {
  t.test(`bug ${name} ${name in knownIssues ? 'still occurs unless it is excluded' : 'stays fixed'}`, async (t) => {
    t.strictSame(await broken(name, getBugSwitchNames(false)), [])
    if (!(name in knownIssues)) return
    const { rule } = await readPlan(join(folder, `${name}.json`))
    const others = getBugSwitchNames(false).filter((other) => other !== name)
    t.ok((await broken(name, others)).includes(rule), 'if it is fixed, move its switch to releasedfaults.ts')
  })
}
