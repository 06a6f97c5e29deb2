import { cp, mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { type SignedManifest, ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { type StoredVersion, VersionStore } from '../../../lib/apps/bundle/version-store.js'
import { until } from '../../fixtures/until.js'
import { tempFolder } from '../fixtures/archive.js'
import { signedApp } from '../fixtures/hosts.js'
import { deployKeys } from '../fixtures/keys.js'

const keys = deployKeys()
const trust = new ManifestVerifier([keys.publicKey], 'telepathine')

async function storeIn(
  folder: string,
  runs: (sha256: string) => boolean = () => false,
  whom = trust,
): Promise<VersionStore> {
  const store = new VersionStore(folder, whom, runs)
  await store.open()
  return store
}

async function unfinishedIn(folder: string): Promise<string[]> {
  return (await readdir(folder, { recursive: true })).filter((path) => /^hosts[/\\].+[/\\]/.test(path))
}

const app = (t: Test, version: number, text = `// ${version}`) =>
  signedApp(t, { 'w.js': text }, 'zoo', version, keys.privateKey)

async function received(store: VersionStore, app: { signed: SignedManifest; archive: Buffer }): Promise<StoredVersion> {
  const { signed, archive } = app
  const kept = store.verify(signed)
  await using receiver = await store.receive(kept.manifest)
  await receiver.write(archive.subarray(0, 50))
  await receiver.write(archive.subarray(50))
  await receiver.finish()
  return kept
}

t.test('finds a stored version after a restart', async (t) => {
  const folder = await tempFolder(t)
  const store = await storeIn(folder)
  const kept = await received(store, await app(t, 1))
  const tree = await store.ensureUnpacked(kept.manifest)
  t.strictSame(await Promise.all([store.ensureUnpacked(kept.manifest), store.ensureUnpacked(kept.manifest)]), [
    tree,
    tree,
  ])
  await store.save(kept)
  t.equal(await readFile(join(tree, 'w.js'), 'utf8'), '// 1')
  const later = await storeIn(folder)
  t.strictSame(later.find(kept.hash)?.manifest, kept.manifest)
  t.equal(await later.ensureUnpacked(kept.manifest), tree)
})

t.test('keeps only the first of two versions with the same number', async (t) => {
  const store = await storeIn(await tempFolder(t))
  const [a, b] = [await received(store, await app(t, 1, 'a')), await received(store, await app(t, 1, 'b'))]
  const [first, second] = await Promise.allSettled([store.save(a), store.save(b)])
  t.equal(first?.status, 'fulfilled')
  t.match(second, { status: 'rejected', reason: { code: 'ERR_DENIED', message: /version 1 of zoo already exists/ } })
  t.strictSame(
    store.versions('zoo').map(({ hash }) => hash),
    [a.hash],
  )
  const [old, late] = [await received(store, await app(t, 2)), await received(store, await app(t, 3))]
  await store.save(late)
  const older = /version of zoo must be at least 3, got 2/
  await t.rejects(store.save(old), { code: 'ERR_DENIED', message: older })
})

t.test('keeps the last two versions, and older ones while they are running', async (t) => {
  const folder = await tempFolder(t)
  const running = new Set<string>()
  const store = await storeIn(folder, (sha256) => running.has(sha256))
  const all: StoredVersion[] = []
  const keep = async (version: number): Promise<void> => {
    const kept = await received(store, await app(t, version))
    all.push(kept)
    await store.ensureUnpacked(kept.manifest)
    await store.save(kept)
  }
  const there = async (): Promise<number[]> => {
    const archives = await readdir(join(folder, 'archives'))
    const trees = await readdir(join(folder, 'trees'))
    t.equal(trees.length, archives.length + 1)
    return all
      .filter(({ manifest }) => archives.includes(`${manifest.sha256}.tgz`))
      .map((each) => each.manifest.version)
  }
  for (const version of [1, 2]) await keep(version)
  running.add(all[0]?.manifest.sha256 ?? '')
  await keep(3)
  t.strictSame(await there(), [1, 2, 3])
  running.clear()
  await keep(4)
  t.strictSame(await there(), [3, 4])
})

t.test('open() removes files left by a crash, but keeps archives that a manifest references', async (t) => {
  const folder = await tempFolder(t)
  const store = await storeIn(folder)
  const kept = await received(store, await app(t, 1))
  await store.ensureUnpacked(kept.manifest)
  await store.save(kept)
  await received(store, await app(t, 2))
  await store.close()
  await mkdir(join(folder, 'manifests', 'zoo', 'folder.json'))
  await writeFile(join(folder, 'manifests', 'stray'), 'x')
  await writeFile(join(folder, 'manifests', 'zoo', '7.json'), '{"text":"{')
  // Simulates a host that starts without the deploy key, and therefore trusts none of the stored versions.
  const strict = await storeIn(folder, () => false, new ManifestVerifier([], 'telepathine'))
  t.strictSame(strict.all, [])
  const again = await storeIn(folder)
  t.strictSame(
    again.all.map(({ hash }) => hash),
    [kept.hash],
  )
  t.strictSame(await readdir(join(folder, 'archives')), [`${kept.manifest.sha256}.tgz`])
})

t.test('hosts that share a directory can start and store the same version concurrently', async (t) => {
  const folder = await tempFolder(t)
  for (const version of [1, 2, 3]) {
    const deployed = await app(t, version)
    const deploy = async (): Promise<string> => {
      const store = await storeIn(folder)
      const stored = await received(store, deployed)
      await (await storeIn(folder)).close()
      const tree = await store.ensureUnpacked(stored.manifest)
      await store.save(stored)
      await store.close()
      return readFile(join(tree, 'w.js'), 'utf8')
    }
    t.strictSame(await Promise.all([1, 2, 3, 4].map(deploy)), Array(4).fill(`// ${version}`))
  }
  t.strictSame(await readdir(join(folder, 'hosts')), [])
})

t.test('keeps a version while another host is running it', async (t) => {
  const folder = await tempFolder(t)
  const [slow, fast] = [await storeIn(folder, () => true), await storeIn(folder)]
  const first = await received(fast, await app(t, 1))
  const tree = await slow.ensureUnpacked(first.manifest)
  await Promise.all([slow.save(first), fast.save(first)])
  for (const version of [2, 3]) await fast.save(await received(fast, await app(t, version)))
  await storeIn(folder)
  t.equal(await readFile(join(tree, 'w.js'), 'utf8'), '// 1')
  await slow.close()
  await storeIn(folder)
  await t.rejects(readdir(tree), { code: 'ENOENT' })
})

t.test('opens a copy of a store that is in use', async (t) => {
  const [folder, copy] = [await tempFolder(t), await tempFolder(t)]
  const store = await storeIn(folder)
  const kept = await received(store, await app(t, 1))
  await store.ensureUnpacked(kept.manifest)
  await store.save(kept)
  await cp(folder, copy, { recursive: true })
  t.strictSame((await storeIn(copy)).all, [kept])
})

t.test('a host that was presumed dead recreates its claim files, and removes them when it closes', async (t) => {
  const [folder, deployed] = [await tempFolder(t), await app(t, 1)]
  const clock = useFakeTimers({ now: Date.now(), toFake: ['Date', 'setTimeout', 'clearTimeout'] })
  t.teardown(() => clock.restore())
  const claims = (): Promise<string[]> => readdir(join(folder, 'manifests', '.claims'))
  const store = await storeIn(folder)
  await store.save(await received(store, deployed))
  clock.setSystemTime(clock.now + 25 * 3_600_000)
  await (await storeIn(folder)).close()
  t.strictSame(await claims(), [])
  clock.tick(600_000)
  await until(async () => (await claims()).length > 0)
  await (await storeIn(folder)).close()
  t.equal((await claims()).length, 1)
  clock.tick(600_000)
  await store.close()
  t.strictSame([await claims(), await readdir(join(folder, 'hosts')), clock.countTimers()], [[], [], 0])
})

t.test("an archive that doesn't match its manifest leaves no files behind", async (t) => {
  const folder = await tempFolder(t)
  const store = await storeIn(folder)
  const { signed, archive } = await app(t, 1)
  const { manifest } = store.verify(signed)
  const take = async (bytes: Buffer): Promise<void> => {
    await using receiver = await store.receive(manifest)
    await receiver.write(bytes)
    await receiver.finish()
  }
  await t.rejects(take(archive.subarray(1)), { code: 'ERR_DENIED', message: /truncated/ })
  await t.rejects(take(Buffer.concat([archive, archive])), { code: 'ERR_DENIED', message: /larger than its manifest/ })
  t.strictSame(await unfinishedIn(folder), [])
  t.strictSame(await readdir(join(folder, 'archives')), [])
  t.notOk(await store.has(manifest.sha256))
})
