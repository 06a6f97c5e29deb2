import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { projectRoot } from '../runner/suites.js'
import { lowestVersions } from './lowest-versions.js'

const { peerDependencies, peerDependenciesMeta } = JSON.parse(
  readFileSync(join(projectRoot, 'package.json'), 'utf8'),
) as Record<string, Record<string, unknown>>

t.test('every peer dependency has a documented lowest version, and never makes an installation fail', async (t) => {
  for (const [name, range] of Object.entries(peerDependencies!)) {
    t.ok(lowestVersions.has(name), `docs/runtimes.md lists ${name}`)
    // npm rejects a project that has a version outside the range, even if the dependency is optional.
    t.strictSame([range, peerDependenciesMeta![name]], ['*', { optional: true }], name)
  }
})
