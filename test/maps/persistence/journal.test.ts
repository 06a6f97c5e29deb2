import { cpSync, rmSync, statSync } from 'node:fs'
import t from 'tap'
import { RealDirectory } from '../../../lib/common/disk/real-directory.js'
import { Disks, fill } from '../fixtures/persistent.js'

const bytesOf = (disks: Disks): number => disks.files().reduce((sum, file) => sum + statSync(file).size, 0)

t.test('a hot key is appended once per save', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => fill(peer, 1_000))
  const peer = await disks.start()
  const [files, before] = [disks.files(), bytesOf(disks)]
  for (let i = 0; i < 1_000; i++) peer.counter('c').add()
  await peer.flushShared()
  t.strictSame(disks.files(), files)
  t.ok(bytesOf(disks) > before && bytesOf(disks) < before + 300)
})

t.test('the directory stays proportional to the data as that is rewritten and deleted', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start()
  for (let i = 0; i < 10; i++) {
    fill(peer, 4, 400_000)
    await peer.flushShared()
    t.ok(bytesOf(disks) < 5_000_000)
  }
  peer.map('m').clear()
  await peer.flushShared()
  t.ok(bytesOf(disks) < 1_000)
})

t.test('a copy taken at any step of a compaction has all keys', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => fill(peer, 1_000))
  let copies = 0
  const create = disks.sandbox.stub(RealDirectory.prototype, 'create')
  create.callsFake(async function (this: RealDirectory, name) {
    const file = await create.wrappedMethod.call(this, name)
    const copy = () => cpSync(disks.path('a'), disks.path(`copy ${copies++}`), { recursive: true })
    return { ...file, append: (bytes) => (copy(), file.append(bytes)), sync: () => (copy(), file.sync()) }
  })
  await disks.read()
  create.restore()
  t.ok(copies > 4)
  for (let i = 0; i < copies; i++) t.equal(Object.keys(await disks.read(`copy ${i}`)).length, 1_000)
  t.strictSame(disks.warnings, [])
})

t.test('a directory that is deleted under a running peer is written again', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('saved', 1))
  await disks.run(() => rmSync(disks.path('a'), { recursive: true }))
  t.strictSame(await disks.read(), { saved: 1 })
})
