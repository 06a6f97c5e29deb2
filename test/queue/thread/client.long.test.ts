import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import t from 'tap'
import { presentPackage } from '../../fixtures/release.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(120_000)

t.test('a program from the command line can open a queue', { skip: missing('nats-server') ?? false }, async (t) => {
  const [server, folder] = await Promise.all([nats(), presentPackage(t)])
  t.teardown(() => server.remove())
  const entry = pathToFileURL(join(folder, 'dist/lib/work/index.js'))
  const code = `import { openQueue } from '${entry.href}'; await (await openQueue('${server.url}')).close()`
  await t.resolves(promisify(execFile)(process.execPath, ['--input-type=module', '--eval', code]))
})
