import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { projectRoot } from '../runner/suites.js'
import { lowestVersions } from './lowest-versions.js'

const { peerDependencies, peerDependenciesMeta } = JSON.parse(
  readFileSync(join(projectRoot, 'package.json'), 'utf8'),
) as Record<string, Record<string, unknown>>

t.test('every peer dependency is optional, and its range starts at the documented lowest version', async (t) => {
  for (const [name, range] of Object.entries(peerDependencies!)) {
    const lowest = /\d+\.\d+\.\d+/.exec(String(range))?.[0] ?? 'none'
    t.strictSame([lowest, peerDependenciesMeta![name]], [lowestVersions.get(name), { optional: true }], name)
  }
})
