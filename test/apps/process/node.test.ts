import { chmodSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import t from 'tap'
import { findNode } from '../../../lib/apps/process/node.js'
import type { AppSpec } from '../../../lib/apps/bundle/spec.js'
import { pretendRuntime } from '../../fixtures/runtime.js'
import { isWindows } from '../../fixtures/platform.js'

const app = (serialization: string): AppSpec => ({ name: 'a/b', config: { serialization } }) as AppSpec

t.test('a peer on Node.js runs apps with its own executable', async (t) => {
  t.equal(findNode(app('advanced')), process.execPath)
})

t.test('a peer on Bun uses the Node.js on the PATH, and throws if there is none', async (t) => {
  pretendRuntime(t, 'bun')
  const node = isWindows ? 'node.exe' : 'node'
  const home = t.testdir({
    itself: { [node]: t.fixture('symlink', process.execPath) },
    folder: { [node]: {} },
    real: { [node]: '' },
  })
  chmodSync(join(home, 'real', node), 0o755)
  const before = process.env['PATH']
  t.teardown(() => void (process.env['PATH'] = before))
  process.env['PATH'] = ['missing', 'itself', 'folder'].map((name) => join(home, name)).join(delimiter)
  t.throws(() => findNode(app('json')), { code: 'ERR_OPTION', message: /^a\/b needs Node\.js.* Bun: put node on/ })
  process.env['PATH'] += delimiter + join(home, 'real')
  t.equal(findNode(app('json')), join(home, 'real', node))
  t.throws(() => findNode(app('advanced')), { code: 'ERR_OPTION', message: /must be json for a peer on Bun/ })
})
