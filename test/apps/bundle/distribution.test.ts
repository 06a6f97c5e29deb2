import { randomBytes } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { type StoredVersion, VersionStore } from '../../../lib/apps/bundle/version-store.js'
import { AppDistributor } from '../../../lib/apps/bundle/distribution.js'
import { distributionServiceName } from '../../../lib/http/hosted.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { served } from '../../http/fixtures/ask.js'
import { tempFolder } from '../fixtures/archive.js'
import { clock } from '../fixtures/clock.js'
import { signedApp } from '../fixtures/hosts.js'
import { deployKeys } from '../fixtures/keys.js'
import { long } from '../../fixtures/long.js'

const keys = deployKeys()

interface Depot {
  readonly name: string
  readonly store: VersionStore
  readonly supply: AppDistributor
  readonly work: Dispatcher
}

/**
 * Creates a peer with a version store and an `AppDistributor`. The distributor isn't opened, so that a test can replace
 * its service with a fake.
 */
async function depot(t: Test, seeds: readonly string[] = [], restMs = 200): Promise<Depot> {
  const peer = await served(t, {}, seeds)
  const work = new Dispatcher(peer)
  const store = new VersionStore(await tempFolder(t), new ManifestVerifier([keys.publicKey], peer.cluster), () => false)
  await store.open()
  return { name: peer.name, store, supply: new AppDistributor(work, store, clock, restMs), work }
}

/** Creates the first peer and stores version 1 of an app on it. */
async function stocked(
  t: Test,
  bytes: number,
  restMs?: number,
): Promise<{ first: Depot; kept: StoredVersion; archive: Buffer }> {
  const first = await depot(t, [], restMs)
  const files = { 'w.js': '', 'data.bin': randomBytes(bytes) }
  const { signed, archive } = await signedApp(t, files, 'zoo', 1, keys.privateKey)
  const kept = first.store.verify(signed)
  await using receiver = await first.store.receive(kept.manifest)
  await receiver.write(archive)
  await receiver.finish()
  await first.store.save(kept)
  return { first, kept, archive }
}

const never = new AbortController().signal

long('an archive spreads to all eight peers, although no peer uploads more than two copies', async (t) => {
  // A peer pauses its uploads for this cooldown after sending two copies. It is long enough that it never expires
  // during the test, even on a busy machine.
  const restMs = 600_000
  const { first, kept, archive } = await stocked(t, 2 << 20, restMs)
  first.supply.open()
  const others: Depot[] = []
  for (let n = 0; n < 7; n++) others.push(await depot(t, [first.name], restMs))
  const holders = [first]
  const names = () => holders.map(({ name }) => name)
  await Promise.all(
    others.map(async (each) => {
      each.supply.open()
      await each.work.waitFor(distributionServiceName, { count: 8 })
      const got = await each.supply.getVersion(kept.hash, names, never)
      await each.store.save(got)
      holders.push(each)
      t.ok((await readFile(each.store.archivePath(kept.manifest.sha256))).equals(archive), 'byte for byte')
    }),
  )
  t.equal(holders.length, 8)
  t.equal(first.supply.sentBytes, 2 * archive.length)
  for (const each of others) t.ok(each.supply.sentBytes <= 2 * archive.length)
})

t.test("peers that join later can download an archive once its uploader's cooldown has expired", async (t) => {
  const { first, kept } = await stocked(t, 1_000)
  first.supply.open()
  for (let n = 0; n < 5; n++) {
    const late = await depot(t, [first.name])
    await late.work.waitFor(distributionServiceName)
    t.equal((await late.supply.getVersion(kept.hash, () => [first.name], never)).hash, kept.hash)
  }
})

t.test("an interrupted download doesn't count toward the uploader's limit of two copies", async (t) => {
  const { first, kept } = await stocked(t, 5 << 20, 1e9)
  first.supply.open()
  const other = await depot(t, [first.name])
  await other.work.waitFor(distributionServiceName)
  const { sha256 } = kept.manifest
  for (let n = 0; n < 3; n++) {
    const ask = { what: 'archive', sha256, from: 0 }
    for await (const _ of other.work.stream(distributionServiceName, ask, { target: first.name })) break
  }
  t.equal((await other.supply.getVersion(kept.hash, () => [first.name], never)).hash, kept.hash)
})

t.test('a download skips peers that send corrupt or incomplete data', async (t) => {
  const { first, kept, archive } = await stocked(t, 1 << 20)
  first.supply.open()
  const liars = [await depot(t, [first.name]), await depot(t, [first.name]), await depot(t, [first.name])] as const
  const lie = (liar: Depot, give: (ask: { what: string; from: number }) => unknown) => {
    liar.work.serve(distributionServiceName, give)
  }
  lie(liars[0], ({ what }) => (what === 'manifest' ? { text: 'x', signature: '' } : Buffer.alloc(archive.length)))
  lie(liars[1], ({ what }) => (what === 'manifest' ? 7 : archive.subarray(0, 100)))
  lie(liars[2], async function* ({ from }) {
    yield archive.subarray(from, from + 500_000)
    throw new Error('gone')
  })
  const last = await depot(t, [first.name])
  await last.work.waitFor(distributionServiceName, { count: 4 })
  const got = await last.supply.getVersion(kept.hash, () => [...liars, first].map(({ name }) => name), never)
  t.equal(got.hash, kept.hash)
  t.ok((await readFile(last.store.archivePath(kept.manifest.sha256))).equals(archive))
})

t.test('rejects the archive if every peer sends corrupt data', async (t) => {
  const { first, kept, archive } = await stocked(t, 1_000)
  const wrong = Buffer.from(archive)
  wrong.writeUInt8(wrong.readUInt8(20) ^ 1, 20)
  first.work.serve(distributionServiceName, ({ what }: { what: string }) => (what === 'manifest' ? kept.signed : wrong))
  const other = await depot(t, [first.name])
  await other.work.waitFor(distributionServiceName)
  const get = other.supply.getVersion(kept.hash, () => [first.name], never)
  await t.rejects(get, { code: 'ERR_DENIED', message: /must match its signed manifest/ })
  t.notOk(await other.store.has(kept.manifest.sha256))
})

t.test('rejects a manifest without a trusted signature', async (t) => {
  const { first, kept } = await stocked(t, 1_000)
  first.supply.open()
  const other = await depot(t, [first.name])
  const verifier = new ManifestVerifier([deployKeys().publicKey], 'telepathine')
  const store = new VersionStore(join(await tempFolder(t)), verifier, () => false)
  await store.open()
  await other.work.waitFor(distributionServiceName)
  const get = new AppDistributor(other.work, store, clock).getVersion(kept.hash, () => [first.name], never)
  await t.rejects(get, { code: 'ERR_DENIED', message: /not signed/ })
})

t.test('get() stops waiting for a peer to download from when its signal is aborted', async (t) => {
  const { work, store } = await depot(t)
  const other = new AbortController()
  const get = new AppDistributor(work, store, clock).getVersion('0'.repeat(64), () => [], other.signal)
  other.abort(new Error('superseded by another start or stop request'))
  await t.rejects(get)
})
