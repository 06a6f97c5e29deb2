import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { x as extract } from 'tar'
import { ManifestVerifier } from '../../lib/apps/manifest.js'
import { Orders } from '../../lib/apps/orders.js'
import { Store } from '../../lib/apps/store.js'
import { Snapshot } from '../../lib/host/snapshot.js'
import * as telepathine from '../../lib/index.js'
import * as telepathineWork from '../../lib/work/index.js'
import { signedApp } from '../apps/fixtures/hosts.js'
import { deployKeys } from '../apps/fixtures/keys.js'
import { releasedPackage } from '../fixtures/release.js'
import { childEnv, tsx } from '../fixtures/script.js'
import { World } from '../fixtures/world.js'
import { copyOf, unwritten, written } from './fixtures/written.js'

/** Opens a queue that `fixtures/queuewriter.ts` left, finds its outcomes, and does its jobs. */
async function finishJobs(
  t: Test, folder: string, { Telepathine }: typeof telepathine, { Dispatcher, openQueue }: typeof telepathineWork,
): Promise<void> {
  const tokens = JSON.parse(await readFile(join(folder, 'tokens.json'), 'utf8')) as Record<string, string>
  const token = (name: string): string => tokens[name] as string
  const large = 'x'.repeat(300_000)
  const queue = await openQueue(`file://${folder}`)
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.match(await work.peek(token('done')), { value: { n: 42 } })
  t.match(await work.peek(token('doneLarge')), { value: large })
  t.equal(await work.enqueue('done', 'again', { key: 'answer' }), token('done'), 'its key is known')
  const [letter] = await work.dead('dead')
  t.match(letter, { token: token('dead'), input: 'a page', attempts: 1, error: { message: 'no ink' } })

  for (const name of ['job', 'held', 'dead']) {
    work.serve(name, (input, { attempt }) => [input, attempt], { durable: true })
  }
  const outcomeOf = (name: string): Promise<unknown> => work.outcome(token(name), { timeout: 20_000 })
  t.strictSame(await outcomeOf('waiting'), ['waiting', 1])
  t.strictSame(await outcomeOf('large'), [large, 1])
  t.strictSame(await outcomeOf('delayed'), ['delayed', 1])
  t.strictSame(await outcomeOf('held'), ['held', 2], 'its worker was killed')
  t.equal(await work.retry(token('dead')), true)
  t.strictSame(await outcomeOf('dead'), ['a page', 1])
  t.strictSame(await work.queues(), [], 'nothing is left')
  await work.stop()
  await queue.close()
  await peer.stop()
}

for (const commit of await readdir(written)) {
  t.test(`the files that ${commit} wrote can be read completely`, async t => {
    const folder = await copyOf(t, commit)
    const snapshot = new Snapshot(join(folder, 'snapshot.json'), new World().clock, unwritten, t.error)
    t.match(await snapshot.load(), { incarnation: /^17\d{11}$/, peers: ['127.0.0.1:21901'] })

    const verifier = new ManifestVerifier([await readFile(join(folder, 'deploy.key.pub'), 'utf8')], 'telepathine')
    const store = new Store(join(folder, 'apps'), verifier, () => false)
    await store.open()
    t.strictSame(store.versions('wordcount').map(({ manifest }) => manifest.version), [2, 1])
    const [last] = store.all
    t.match(await readFile(join(await store.unpacked(last!.manifest), 'counter.js'), 'utf8'), 'version: 2')

    const orders = new Orders(join(folder, 'apps/orders.json'))
    await orders.load(Date.UTC(2026))
    t.match(orders.all.get('wordcount/counter'), { want: { run: true, version: 2, hash: last!.hash }, isProven: true })
  })
}

for (const commit of await readdir(written)) {
  t.test(`jobs that ${commit} stored in a folder run, and their outcomes are found`, async t => {
    const folder = t.testdir()
    await extract({ file: join(written, commit, 'queue.tar.gz'), cwd: folder })
    await finishJobs(t, folder, telepathine, telepathineWork)
  })
}

t.test('the previous release runs jobs that this one stored in a folder', { timeout: 60_000 }, async t => {
  const folder = t.testdir()
  const writer = join(import.meta.dirname, '../fixtures/queuewriter.ts')
  const sources = join(import.meta.dirname, '../../lib')
  const child = spawn(process.execPath, [...tsx, writer, sources, folder], { env: childEnv(), stdio: 'inherit' })
  await once(child, 'exit')
  const before = join(await releasedPackage(), 'dist/lib')
  const old = await import(join(before, 'index.js')) as typeof telepathine
  await finishJobs(t, folder, old, await import(join(before, 'work/index.js')) as typeof telepathineWork)
})

t.test('the previous release reads the files of this one', { timeout: 60_000 }, async t => {
  const before = join(await releasedPackage(), 'dist/lib')
  const old = {
    ...(await import(join(before, 'host/snapshot.js')) as { Snapshot: typeof Snapshot }),
    ...(await import(join(before, 'apps/manifest.js')) as { Trust: typeof ManifestVerifier }),
    ...(await import(join(before, 'apps/store.js')) as { Store: typeof Store }),
    ...(await import(join(before, 'apps/orders.js')) as { Orders: typeof Orders }),
  }
  const folder = t.testdir()
  const memory = { incarnation: 1_800_000_000_000, peers: ['127.0.0.1:9000', '[::1]:9001'] }
  const snapshotOf = (Kind: typeof Snapshot): Snapshot =>
    new Kind(join(folder, 'snapshot.json'), new World().clock, () => memory, t.error)
  await snapshotOf(Snapshot).flush()
  t.strictSame(await snapshotOf(old.Snapshot).load(), memory)

  const keys = deployKeys()
  const store = new Store(join(folder, 'apps'), new ManifestVerifier([keys.publicKey], 'telepathine'), () => false)
  const { signed, archive } = await signedApp(t, { 'w.js': 'a worker' }, 'zoo', 1, keys.privateKey)
  const kept = store.verify(signed)
  await using receiver = await store.receive(kept.manifest)
  await receiver.write(archive)
  await receiver.finish()
  await store.keep(kept)
  const oldStore = new old.Store(join(folder, 'apps'), new old.Trust([keys.publicKey], 'telepathine'), () => false)
  await oldStore.open()
  t.match(oldStore.all, [{ hash: kept.hash, manifest: kept.manifest }])
  t.equal(await readFile(join(await oldStore.unpacked(kept.manifest), 'w.js'), 'utf8'), 'a worker')

  const want = { run: true, order: '0'.repeat(16), at: 1, peers: 2, hash: kept.hash, version: 1 }
  const orders = new Orders(join(folder, 'orders.json'))
  await orders.load(1)
  t.ok(orders.take('zoo/w', want))
  orders.prove('zoo/w', want.order)
  await orders.close()
  const oldOrders = new old.Orders(join(folder, 'orders.json'))
  await oldOrders.load(1)
  t.strictSame([...oldOrders.all], [['zoo/w', { want, isProven: true }]])
})
