import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { partsByPath, getAffectedParts, rerunPartsByPath } from './changes.js'
import { projectRoot } from './suites.js'

t.test('a changed source file selects the CI jobs that are mapped to its path or that run its tests', async (t) => {
  const parts = ['cases', 'guides-package', 'long-others', 'programs', 'runtimes']
  t.strictSame(getAffectedParts(['lib/servent/new.ts', 'CHANGELOG.md']), parts)
})

t.test('a changed test file selects the CI jobs that run it', async (t) => {
  t.strictSame(getAffectedParts(['test/queue/amqp/keys.long.test.ts']), ['brokers-engines', 'newer'])
  t.strictSame(getAffectedParts(['test/cluster/upgrade.long.test.ts']), ['compression', 'nodes-20'])
  t.strictSame(getAffectedParts(['test/files/sync.test.ts']), ['archive', 'cases', 'laptop', 'nodes'])
})

t.test('a change to the transport or its tests selects the CI job for compression', async (t) => {
  for (const path of ['lib/net/tcp/frame.ts', 'test/net/sockets.test.ts', 'test/cluster/authority.long.test.ts']) {
    t.ok(getAffectedParts([path]).includes('compression'), path)
  }
})

t.test('a change to a file without a mapping selects all CI jobs', async (t) => {
  for (const path of ['lib/new/a.ts', 'lib/common/errors.ts', 'test/fixtures/until.ts', 'package.json', '.ci/deep']) {
    t.strictSame(getAffectedParts(['CHANGELOG.md', path]), ['all'], path)
  }
})

t.test('the mapping from paths to CI jobs refers only to paths and jobs that exist', async (t) => {
  const script = readFileSync(join(projectRoot, '.ci/deep'), 'utf8')
  const names = [...Object.values(partsByPath), ...Object.values(rerunPartsByPath)].join(' ').match(/\S+/g) ?? []
  t.strictSame(
    names.filter((name) => !new RegExp(`^part ${name}[ -]`, 'm').test(script)),
    [],
  )
  t.strictSame(
    Object.keys(partsByPath).filter((path) => !existsSync(join(projectRoot, path))),
    [],
  )
})
