import { copyFileSync, cpSync, readdirSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { RealDirectory } from '../../../lib/common/disk/real-directory.js'
import { contentOf, Disks, fill } from '../fixtures/persistent.js'

const bytesOf = (disks: Disks): number => disks.files().reduce((sum, file) => sum + statSync(file).size, 0)

t.test('a key that changes many times is appended to the file only once per save', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => fill(peer, 1_000))
  const peer = await disks.start()
  const [files, before] = [disks.files(), bytesOf(disks)]
  for (let i = 0; i < 1_000; i++) peer.counter('c').add()
  await peer.flushShared()
  t.strictSame(disks.files(), files)
  t.ok(bytesOf(disks) > before && bytesOf(disks) < before + 300)
})

t.test('the directory size stays proportional to the data as it is rewritten and deleted', async (t) => {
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

t.test('a copy of the directory has all keys, at whichever step of a compaction it is taken', async (t) => {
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

t.test('a directory that is deleted while the peer is running is recreated', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('saved', 1))
  await disks.run(() => rmSync(disks.path('a'), { recursive: true }))
  t.strictSame(await disks.read(), { saved: 1 })
})

/** Ways to replace the directory `a` with its copy in `copy`. */
const replacements: Record<string, (disks: Disks) => void> = {
  'moved to another disk and linked back': (disks) => {
    rmSync(disks.path('a'), { recursive: true })
    symlinkSync(disks.path('copy'), disks.path('a'), 'junction')
  },
  'overwritten in place': (disks) => {
    for (const name of readdirSync(disks.path('copy'))) copyFileSync(disks.path('copy', name), disks.path('a', name))
  },
}

for (const [how, replace] of Object.entries(replacements)) {
  for (const when of ['before', 'after']) {
    t.test(`flushShared() saves everything again if the directory is ${how} ${when} a write`, async (t) => {
      const disks = new Disks(t)
      const peer = await disks.start()
      cpSync(disks.path('a'), disks.path('copy'), { recursive: true })
      peer.map('m').set('after the copy', 1)
      await peer.flushShared()
      replace(disks)
      if (when === 'before') peer.map('m').set('later', 1)
      await peer.flushShared()
      cpSync(disks.path('a'), disks.path('result'), { recursive: true, dereference: true })
      t.strictSame([await disks.read('result'), disks.warnings], [contentOf(peer), []])
    })
  }
}

t.test('a snapshot is rewritten if a partial copy replaces its temporary file', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => fill(peer, 100))
  const rename = disks.sandbox.stub(RealDirectory.prototype, 'rename').callThrough()
  rename.onFirstCall().callsFake(function (this: RealDirectory, from, to) {
    rmSync(disks.path('a', from))
    writeFileSync(disks.path('a', from), '')
    return rename.wrappedMethod.call(this, from, to)
  })
  await disks.start()
  cpSync(disks.path('a'), disks.path('result'), { recursive: true })
  t.strictSame([Object.keys(await disks.read('result')).length, disks.warnings], [100, []])
})

t.test('concurrent flushShared() calls with no changes write nothing, and check the file only once', async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start()
  const [before, sizeOf] = [bytesOf(disks), disks.sandbox.spy(RealDirectory.prototype, 'sizeOf')]
  await Promise.all(Array.from({ length: 100 }, () => peer.flushShared()))
  t.strictSame([bytesOf(disks), sizeOf.callCount], [before, 1])
})
