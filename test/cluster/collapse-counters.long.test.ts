/** Tests examples/collapse-counters.js. */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { Telepathine } from '../../lib/index.js'
import { Script, scriptFile, entryPointUrl, projectRoot } from '../fixtures/script.js'
import { Disks, hour } from '../maps/fixtures/persistent.js'

const code = readFileSync(join(projectRoot, 'examples/collapse-counters.js'), 'utf8')
const path = await scriptFile(t, code.replace("from 'telepathine'", `from '${entryPointUrl('telepathine')}'`))

async function collapse(t: Test, ...args: string[]) {
  const script = new Script(t, path, args)
  return { exitCode: await script.ended, stdout: script.stdout, stderr: script.stderr }
}

t.test('a peer warns as restarts add counter shares, and the script resolves the warning', async (t) => {
  const disks = new Disks(t)
  const run = (act: (peer: Telepathine) => unknown) => disks.run(act, 'a', { maxSharedBytes: 1 << 16 })
  let runs = 0
  for (; disks.warnings.length === 0; runs++) {
    await run((peer) => 'abcdefgh'.split('').map((name) => peer.counter(name).add()))
  }
  t.equal(runs, 15, 'the limit allows about 66')
  t.match(disks.warnings, [/counter shares use about \d+ of the 65536 bytes .*collapse the counters/])
  // Exceed the `maxSharedBytes` limit, because the script must also work on data that is over the limit.
  await disks.run((peer) => {
    peer.map('large').set('key', 'x'.repeat(1 << 16))
    peer.map('m').set('expiring', 1, Date.now() + hour)
  })
  const args = [disks.path('a'), disks.path('new'), 'telepathine', 'renamed']
  t.strictSame(await collapse(t, ...args), { exitCode: 0, stdout: 'Copied maps: 2 counters: 8\n', stderr: '' })
  t.match(await collapse(t, ...args), { exitCode: 1, stderr: /new already exists/ }, 'a second run is rejected')
  disks.warnings.length = 0
  const read = () => disks.run(undefined, 'new', { cluster: 'renamed', maxSharedBytes: 1 << 16 })
  t.strictSame([await read(), disks.warnings], [{ expiring: 1, c: runs }, []])
  disks.pass(2 * hour)
  t.strictSame(await read(), { c: runs })
})

t.test('the script copies keys and values above the default size limits, and keeps the cluster name', async (t) => {
  const disks = new Disks(t)
  const options = { cluster: 'shop', maxKeyBytes: 16 << 10, maxValueBytes: 32 << 20 }
  const [key, length] = ['k'.repeat(16_000), 20 << 20]
  await disks.run((peer) => peer.map('m').set(key, 'x'.repeat(length)), 'a', options)
  t.match(await collapse(t, disks.path('a'), disks.path('new'), 'shop'), { exitCode: 0, stderr: /^$/ })
  t.equal(String((await disks.run(undefined, 'new', options))[key]).length, length)
})

t.test('the script fails on a damaged file, and again when it is retried', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('key', 'x'.repeat(10_000)))
  const [file] = disks.files() as [string]
  const bytes = readFileSync(file)
  writeFileSync(file, bytes.fill(0, 5_000, 5_001))
  for (const stderr of [/is damaged or incomplete/, /has the damaged file/])
    t.match(await collapse(t, disks.path('a'), disks.path('new')), { exitCode: 1, stdout: /^$/, stderr })
  t.notOk(existsSync(disks.path('new')))
})

t.test('the script reports invalid arguments without creating the target directory', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add(), 'a', { cluster: 'shop' })
  mkdirSync(disks.path('empty'))
  const target = disks.path('new')
  const cases: [args: string[], exitCode: number, stderr: RegExp][] = [
    [[disks.path('a')], 2, /^usage: /],
    [[disks.path('a'), target, '--cluster', 'shop'], 2, /^usage: /],
    [[disks.path('missing'), target], 1, /^no saved data in .*missing/],
    [[disks.path('empty'), target], 1, /^no saved data in .*empty/],
    [[disks.path('a'), target], 1, /belongs to the cluster .shop./],
  ]
  for (const [args, exitCode, stderr] of cases) t.match(await collapse(t, ...args), { exitCode, stderr })
  t.notOk(existsSync(target))
})
