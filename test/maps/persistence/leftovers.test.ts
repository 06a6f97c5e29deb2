import { appendFileSync, cpSync, readFileSync, writeFileSync } from 'node:fs'
import { extname } from 'node:path'
import t from 'tap'
import { RealDirectory } from '../../../lib/common/disk/real-directory.js'
import { Disks, fill } from '../fixtures/persistent.js'

const draft = '0123456789abcdef.shared.tmp'
const extensionsOf = (disks: Disks, disk?: string): string[] => disks.files(disk).map(extname).sort()

t.test('a temporary file left by a crash is removed on the next start, before a new snapshot is written', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => fill(peer, 1_000))
  const create = disks.sandbox.stub(RealDirectory.prototype, 'create')
  create.callsFake(async function (this: RealDirectory, name) {
    const file = await create.wrappedMethod.call(this, name)
    cpSync(disks.path('a'), disks.path('killed'), { recursive: true })
    return file
  })
  await disks.read()
  t.strictSame(extensionsOf(disks, 'killed'), ['.shared', '.tmp'])

  let found: string[] = []
  create.callsFake(function (this: RealDirectory, name) {
    found = extensionsOf(disks, 'killed')
    return create.wrappedMethod.call(this, name)
  })
  t.equal(Object.keys(await disks.read('killed')).length, 1_000)
  t.strictSame([found, extensionsOf(disks, 'killed'), disks.warnings], [['.shared'], ['.shared'], []])
})

t.test('a starting peer keeps a temporary file that is still growing or belongs to another program', async (t) => {
  const disks = new Disks(t)
  await disks.run()
  for (const name of [draft, 'notes.tmp', 'backup.shared.tmp']) writeFileSync(disks.path('a', name), 'x')
  const open = disks.sandbox.stub(RealDirectory.prototype, 'open')
  open.callsFake(function (this: RealDirectory, name) {
    appendFileSync(disks.path('a', draft), 'x')
    return open.wrappedMethod.call(this, name)
  })
  await disks.read()
  t.strictSame(extensionsOf(disks), ['.shared', '.tmp', '.tmp', '.tmp'])
})

t.test("a running peer removes another process's temporary snapshot file once it stops growing", async (t) => {
  const disks = new Disks(t)
  const peer = await disks.start()
  const draftsAfterCheck = async (): Promise<number> => {
    disks.pass(121_000, peer)
    peer.counter('c').add()
    await peer.flushShared()
    return disks.files().length - 1
  }
  for (let i = 0; i < 2; i++) {
    appendFileSync(disks.path('a', draft), 'x')
    t.equal(await draftsAfterCheck(), 1)
  }
  t.equal(await draftsAfterCheck(), 0)
})

t.test('a peer rewrites its snapshot if its temporary file is removed', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add())
  const rename = disks.sandbox.stub(RealDirectory.prototype, 'rename').callThrough()
  rename.onFirstCall().callsFake(async function (this: RealDirectory, from, to) {
    await this.remove(from)
    return rename.wrappedMethod.call(this, from, to)
  })
  await disks.run()
  t.strictSame([await disks.read(), extensionsOf(disks), disks.warnings], [{ c: 1 }, ['.shared'], []])
})

/** Each `damage` function receives a file with a snapshot and two appended frames, and the offsets of those frames. */
const damages: Record<string, [damage: (bytes: Buffer, second: number, last: number) => Buffer, isKept: boolean]> = {
  'is truncated in its last frame': [(bytes) => bytes.subarray(0, -5), false],
  'is truncated in the header of its last frame': [(bytes, _, last) => bytes.subarray(0, last + 5), false],
  'is truncated in its snapshot': [(bytes, second) => bytes.subarray(0, second - 5), true],
  'has a corrupt byte in its last frame': [(bytes) => bytes.fill(255, bytes.length - 1), true],
  'has a corrupt length in its last frame': [(bytes, _, last) => bytes.fill(1, last, last + 1), true],
  'has both a torn write and other damage': [
    (bytes, second) => bytes.fill(0, second + 20, second + 25).subarray(0, -5),
    true,
  ],
}

for (const [what, [damage, isKept]] of Object.entries(damages)) {
  for (const extension of ['shared', 'damaged']) {
    t.test(`a .${extension} file that ${what} is ${isKept ? 'kept' : 'removed'}`, async (t) => {
      const disks = new Disks(t)
      await disks.run((peer) => peer.map('m').set('other', 1))
      const peer = await disks.start('source')
      const read = (): Buffer => readFileSync(disks.files('source')[0]!)
      const offsets: number[] = []
      for (const key of ['second', 'last']) {
        offsets.push(read().length)
        peer.map('m').set(key, 1)
        await peer.flushShared()
      }
      writeFileSync(disks.path('a', `0123456789abcdef.${extension}`), damage(read(), offsets[0]!, offsets[1]!))
      await disks.run()
      t.strictSame(extensionsOf(disks), isKept ? ['.damaged', '.shared'] : ['.shared'])
      t.equal(disks.warnings.length, Number(isKept && extension === 'shared'))
      if (isKept || extension === 'damaged') return
      t.equal(disks.notices.filter((line) => line.includes('ends in the middle of a write')).length, 1)
      t.strictSame(await disks.read(), { other: 1, second: 1 })
    })
  }
}

t.test('a file with a torn write is kept until its content has been saved elsewhere', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add())
  appendFileSync(disks.files()[0]!, 'x')
  const create = disks.sandbox.stub(RealDirectory.prototype, 'create').rejects({ code: 'ENOSPC' })
  await disks.run()
  create.restore()
  t.strictSame([await disks.read(), extensionsOf(disks)], [{ c: 1 }, ['.shared']])
})
