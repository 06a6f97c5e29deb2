import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { knownIssues } from './known-issues.js'
import { readPlan } from './plan-file.js'
import { run } from './run.js'
import { applyBugSwitches } from './switches.js'

const folder = join(import.meta.dirname, 'kept')
const kept = readdirSync(folder).map((file) => file.replace(/\.json$/, ''))

async function broken(name: string, allowed: readonly string[] = []): Promise<string[]> {
  const { plan, unchecked } = applyBugSwitches(await readPlan(join(folder, `${name}.json`)), allowed)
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
    t.strictSame(await broken(name), [])
    if (!(name in knownIssues)) return
    const { rule } = await readPlan(join(folder, `${name}.json`))
    t.ok((await broken(name, [name])).includes(rule), 'if it is fixed, delete its entry in known-issues.ts')
  })
}
