import { existsSync } from 'node:fs'
import { readdir, readFile, stat, utimes } from 'node:fs/promises'
import { join } from 'node:path'
import { useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { VersionStore } from '../../../lib/apps/bundle/version-store.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { releasedPackage } from '../../fixtures/release.js'
import { Script, scriptFile, projectRoot } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { signedApp } from '../fixtures/hosts.js'
import { deployKeys } from '../fixtures/keys.js'

t.setTimeout(fileTimeoutMs)

const keys = deployKeys()
const trust = new ManifestVerifier([keys.publicKey], 'telepathine')
const released = (await import(join(await releasedPackage(), 'dist/lib/apps/bundle/version-store.js'))) as {
  VersionStore: typeof VersionStore
}

/**
 * Starts a process that claims an archive in the store, and leaves a partially written temporary file. `held()` reports
 * whether each of the two files still exists.
 */
async function hostIn(t: Test, store: string) {
  await sweep(store)
  const file = await scriptFile(
    t,
    `import { writeFileSync } from 'node:fs'
    import { StoreClaims } from '${projectRoot}/lib/apps/bundle/store-claims.ts'
    const claims = new StoreClaims(process.argv[2])
    await claims.claim('abc')
    writeFileSync(process.argv[2] + '/archives/abc.tgz', 'whole')
    const { path } = await claims.createTempPath()
    writeFileSync(path, 'half')
    console.log(path)
    process.stdin.on('data', () => process.exit())`,
  )
  const script = new Script(t, file, [store])
  await script.prints((lines) => lines.length > 0)
  const unfinished = script.lines[0]!
  return {
    folder: join(unfinished, '..'),
    held: () => [join(store, 'archives/abc.tgz'), unfinished].map(existsSync),
    kill: () => (script.child.kill('SIGKILL'), script.ended),
    exit: () => (script.child.stdin?.write('exit'), script.ended),
  }
}

async function sweep(folder: string, Starting = VersionStore): Promise<void> {
  const store = new Starting(folder, trust, () => false)
  await store.open()
  await store.close()
}

function age(folder: string, hours: number): Promise<void> {
  const time = new Date(Date.now() - hours * 3_600_000)
  return utimes(folder, time, time)
}

t.test('removes the files of a killed host after a day', async (t) => {
  const store = await tempFolder(t)
  const { folder, held, kill } = await hostIn(t, store)
  await kill()
  await age(folder, 23)
  await sweep(store)
  t.strictSame(held(), [true, true])
  await age(folder, 25)
  await sweep(store)
  t.strictSame(held(), [false, false])
})

t.test('if a host calls process.exit(), the next host to start removes its files', async (t) => {
  const store = await tempFolder(t)
  const { held, exit } = await hostIn(t, store)
  await exit()
  await sweep(store)
  t.strictSame(held(), [false, false])
})

t.test('an idle host keeps its files when a host of this release or of 2.0.0 starts days later', async (t) => {
  const { signed, archive } = await signedApp(t, { 'w.js': '// 1' }, 'zoo', 1, keys.privateKey)
  const folder = await tempFolder(t)
  const clock = useFakeTimers({ now: Date.now(), toFake: ['Date', 'setTimeout', 'clearTimeout'] })
  t.teardown(() => clock.restore())
  const store = new VersionStore(folder, trust, () => true)
  const { manifest } = store.verify(signed)
  await using receiver = await store.receive(manifest)
  await receiver.write(archive)
  await receiver.finish()
  const [id = ''] = await readdir(join(folder, 'hosts'))
  for (const Starting of [released.VersionStore, VersionStore]) {
    clock.setSystemTime(clock.now + 48 * 3_600_000)
    clock.tick(600_000)
    await until(async () => (await stat(join(folder, 'hosts', id))).mtimeMs > clock.now - 600_000)
    await sweep(folder, Starting)
    t.ok(await store.has(manifest.sha256))
  }
  await store.close()
})

t.test("a 2.0.0 host and a current host can share a store, even if one starts during the other's deploy", async (t) => {
  const { signed, archive } = await signedApp(t, { 'w.js': '// 1' }, 'zoo', 1, keys.privateKey)
  const check = async (Storing: typeof VersionStore, Starting: typeof VersionStore): Promise<void> => {
    const folder = await tempFolder(t)
    const start = (): Promise<void> => new Starting(folder, trust, () => false).open()
    const store = new Storing(folder, trust, () => false)
    const version = store.verify(signed)
    await using receiver = await store.receive(version.manifest)
    await receiver.write(archive)
    await start()
    await receiver.finish()
    await start()
    const tree = await store.ensureUnpacked(version.manifest)
    await store.save(version)
    t.equal(await readFile(join(tree, 'w.js'), 'utf8'), '// 1')
  }
  await check(VersionStore, released.VersionStore)
  await check(released.VersionStore, VersionStore)
})
