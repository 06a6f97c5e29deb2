import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { readPage } from '../../fixtures/markdown.js'
import { Script, scriptFile, sourceOf } from '../../fixtures/script.js'
import { Disks, hour } from '../fixtures/persistent.js'

t.test("restarts cause a warning long before the limit, and the guide's recipe ends it", async (t) => {
  const disks = new Disks(t)
  const run = (act: (peer: Telepathine) => unknown) => disks.run(act, 'a', { maxSharedBytes: 1 << 16 })
  let runs = 0
  for (; disks.warnings.length === 0; runs++) {
    await run((peer) => 'abcdefgh'.split('').map((name) => peer.counter(name).add()))
  }
  t.equal(runs, 15, 'the limit allows about 66')
  t.match(disks.warnings, [/counter shares use about \d+ of the 65536 bytes .*collapse the counters/])
  const [recipe] = readPage('docs/persistence.md').blocks.filter(({ code }) => code.includes('./new-data'))
  const code = recipe!.code
    .replace("from 'telepathine'", `from '${sourceOf('telepathine')}'`)
    .replace("'./data'", JSON.stringify(disks.path('a')))
    .replace("'./new-data'", JSON.stringify(disks.path('new')))
    .replace(/(const to = .*cluster: )'telepathine'/, "$1'renamed'")
  // The recipe must also work once the limit is exceeded.
  await disks.run((peer) => {
    peer.map('large').set('key', 'x'.repeat(1 << 16))
    peer.map('m').set('expiring', 1, Date.now() + hour)
  })
  const path = await scriptFile(t, code)
  t.equal(await new Script(t, path).ended, 0)
  t.equal(await new Script(t, path).ended, 1, 'a second run is rejected')
  disks.warnings.length = 0
  const read = () => disks.run(undefined, 'new', { cluster: 'renamed', maxSharedBytes: 1 << 16 })
  t.strictSame([await read(), disks.warnings], [{ expiring: 1, c: runs }, []])
  disks.pass(2 * hour)
  t.strictSame(await read(), { c: runs })
})
