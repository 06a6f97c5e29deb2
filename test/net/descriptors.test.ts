import t from 'tap'
import { descriptorShortage } from '../../lib/net/descriptors.js'
import { isWindows } from '../fixtures/platform.js'
import { Script, scriptFile, entryPointUrl } from '../fixtures/script.js'

t.test('reports no shortage while file descriptors are available', async (t) => {
  t.equal(descriptorShortage(), undefined)
})

t.test('an idle peer warns when it runs out of file descriptors', { skip: isWindows && 'needs ulimit' }, async (t) => {
  const code = `
    import { openSync } from 'node:fs'
    import { Telepathine } from '${entryPointUrl('telepathine')}'
    await new Telepathine(0).start().joined()
    setInterval(() => {
      try {
        for (;;) openSync('/dev/null')
      } catch {}
    }, 10)`
  const script = new Script(t, await scriptFile(t, code), [], {}, ['sh', '-c', 'ulimit -n 1024 && exec "$@"', 'sh'])
  t.ok(await script.prints(() => script.stderr.includes('run out of file descriptors (EMFILE)')))
})
