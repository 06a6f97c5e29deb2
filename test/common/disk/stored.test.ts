import { existsSync } from 'node:fs'
import { cp, mkdir, readdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { CommandStore } from '../../../lib/apps/rollout/command-store.js'
import { VersionStore } from '../../../lib/apps/bundle/version-store.js'
import { Snapshot } from '../../../lib/host/snapshot.js'
import { checkFormat, currentFormat, StoredFile } from '../../../lib/common/disk/stored.js'
import { until } from '../../fixtures/until.js'
import { World } from '../../fixtures/world.js'
import { contentOf, Disks, hour } from '../../maps/fixtures/persistent.js'
import { copyOf, unwritten, writtenShared } from '../fixtures/written.js'

t.test('a file from a newer release is rejected and left unchanged', async (t) => {
  const text = JSON.stringify({ format: 2, release: '1.4.0', incarnation: 'of another kind' })
  const path = join(t.testdir({ file: text }), 'file')
  const message = (kind: string): string => `${kind} ${path} must have format 1, got 2: use telepathine 1.4.0 or later`
  const snapshot = new Snapshot(path, new World().clock, unwritten, t.error)
  await t.rejects(snapshot.load(), { code: 'ERR_OPTION', message: message('snapshot') })
  await writeFile(path, `[${text}]`)
  const orders = new CommandStore(path)
  const want = { run: true, order: '0'.repeat(16), at: 1, peers: undefined, hash: undefined, version: undefined }
  orders.setIfNewer('zoo/early', want)
  await t.rejects(orders.load(1), { code: 'ERR_OPTION', message: message('orders') })
  orders.setIfNewer('zoo/late', want)
  await orders.close()
  t.equal(await readFile(path, 'utf8'), `[${text}]`)
})

t.test('an app store from a newer release is rejected, and nothing in it is removed', async (t) => {
  const verifier = new ManifestVerifier([], 'telepathine')
  const files = {
    'format.json': JSON.stringify({ format: 2, release: '1.4.0' }),
    'manifests/wordcount/3.json': JSON.stringify({ format: 2, release: '1.4.0', text: 'another kind' }),
  }
  for (const [name, text] of Object.entries(files)) {
    const folder = await copyOf(t, 'eb64492')
    await mkdir(join(folder, 'apps/incoming'), { recursive: true })
    await writeFile(join(folder, 'apps/incoming/half'), '')
    await writeFile(join(folder, 'apps', name), text)
    const before = await readdir(join(folder, 'apps'), { recursive: true })
    const kind = name === 'format.json' ? 'app store' : 'manifest'
    const message = `${kind} ${join(folder, 'apps', name)} must have format 1, got 2: use telepathine 1.4.0 or later`
    await t.rejects(new VersionStore(join(folder, 'apps'), verifier, () => false).open(), {
      code: 'ERR_OPTION',
      message,
    })
    const after = await readdir(join(folder, 'apps'), { recursive: true })
    t.strictSame(
      before.filter((path) => !after.includes(path) && !path.startsWith('incoming')),
      [],
    )
  }
})

t.test("the error for an invalid format version omits the file's release field if that is also invalid", async (t) => {
  const remedy = /got "x": use the release of telepathine that wrote it$/
  t.throws(() => checkFormat('orders', 'a', { format: 'x', release: '\u001b[31m' }), { message: remedy })
  for (const content of [undefined, null, 7, {}, [], currentFormat('orders')]) checkFormat('orders', 'a', content)
})

t.test('a failed write is reported once with its path, and retried until it succeeds', async (t) => {
  const folder = join(t.testdir(), 'missing')
  const path = join(folder, 'file')
  const world = new World()
  const errors: Error[] = []
  let text = 'before'
  const onError = (error: Error): unknown => errors.push(error)
  const file = new StoredFile({ kind: 'orders', path, text: () => text, onError, clock: world.clock })
  await file.flush()
  await file.flush()
  t.match(errors, [{ code: 'ENOENT', path }])
  t.ok(errors[0]?.message.startsWith(`orders ${path} cannot be written: ENOENT`))
  t.equal(errors.length, 1)
  await mkdir(folder)
  text = 'after'
  await world.run(5_000)
  await until(() => existsSync(path))
  t.equal(await readFile(path, 'utf8'), 'after\n')
  await file.close()
  await rm(folder, { recursive: true })
  await file.flush()
  t.equal(errors.length, 2, 'a failure after a success is another one')
  await file.close()
  await mkdir(folder)
  await world.run(60_000)
  await file.close()
  t.notOk(existsSync(path), 'a file that was closed is left alone')
})

t.test('persistShared data in format 1 is loaded with its values, writers, expiry times and deletions', async (t) => {
  const disks = new Disks(t)
  await cp(join(writtenShared, '1'), disks.path('a'), { recursive: true })
  disks.wallErrorMs = Date.UTC(2027, 0, 10) - Date.now()
  const peer = disks.create()
  const changes = new Map<string, unknown>()
  peer.map('m').on('change', (key, _, by, at) => changes.set(key, [by, at && Math.round(at / hour) * hour]))
  await peer.start().ready()
  t.strictSame(contentOf(peer), {
    signed: 'by the first',
    ключ: { at: new Date(1e12), big: 2n ** 70n },
    replaced: 'new',
    expiring: 1,
    default: 'first',
    c: 42,
  })
  t.strictSame(changes.get('signed'), ['127.0.0.1:21901', undefined])
  t.strictSame(changes.get('expiring'), ['127.0.0.1:21902', Date.UTC(2100, 0, 1)])
  t.strictSame(disks.warnings, [])
})

t.test('a saved counter deletion removes exactly what it saw from the shares in another file', async (t) => {
  const disks = new Disks(t)
  for (const name of ['writer', 'deleter'])
    await cp(join(writtenShared, 'counter-resets', name), disks.path('a'), { recursive: true })
  disks.wallErrorMs = Date.UTC(2027, 0, 10) - Date.now()
  for (const run of ['merged', 'saved again']) {
    const peer = await disks.start()
    const totals = ['raced', 'deleted', 'reused'].map((name) => peer.counter(name).value)
    t.strictSame(totals, [2, 0, 3], run)
    await peer.stop()
  }
})
