import { cpSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { RealDirectory } from '../../../lib/common/disk/real-directory.js'
import { type FrameMetadata, writeFrame } from '../../../lib/maps/persistence/frames.js'
import { noBytes, Writer } from '../../../lib/gossip/wire/bytes.js'
import { contentOf, day, Disks, fill } from '../fixtures/persistent.js'

const name = '0123456789abcdef.shared'
const firstFrameBytes = (bytes: Buffer): number => 12 + bytes.readUInt32BE(0)
const damages: Record<string, [damage: (bytes: Buffer) => Buffer, minKeys: number, maxKeys: number]> = {
  'is truncated in the middle of a frame': [(bytes) => bytes.subarray(0, bytes.length >> 1), 400, 500],
  'is truncated between the frames of its snapshot': [(bytes) => bytes.subarray(0, firstFrameBytes(bytes)), 50, 70],
  'has corrupt bytes': [(bytes) => bytes.fill(7, 200_000, 200_003), 900, 999],
  'has a corrupt length in its first frame': [(bytes) => bytes.fill(255, 0, 4), 900, 999],
  'has a zeroed range that spans frames': [(bytes) => bytes.fill(0, 50_000, 250_000), 500, 650],
  'ends in zeros': [(bytes) => Buffer.concat([bytes, Buffer.alloc(4_096)]), 1_000, 1_000],
  'contains unrelated text': [() => Buffer.from('not what was saved'), 0, 0],
  'is empty': [() => Buffer.alloc(0), 0, 0],
}

for (const [what, [damage, minKeys, maxKeys]] of Object.entries(damages)) {
  t.test(`if a file ${what}, its intact data is loaded with one error, and the file is kept`, async (t) => {
    const disks = new Disks(t)
    disks.collectsErrors = true
    await disks.run((peer) => fill(peer, 1_000))
    await disks.read()
    const file = disks.files()[0]!
    const bytes = damage(readFileSync(file))
    writeFileSync(file, bytes)
    const entries = Object.entries(await disks.read())
    t.ok(entries.length >= minKeys && entries.length <= maxKeys, `${entries.length} keys`)
    t.ok(entries.every(([key, value]) => value === key.padEnd(500)))
    t.equal(Object.keys(await disks.read()).length, entries.length)
    t.ok(bytes.equals(readFileSync(file.replace(/shared$/, 'damaged'))))
    t.equal(disks.warnings.length, 1)
    t.match(disks.warnings[0], /damaged or incomplete/)
    t.equal(disks.errors.length, 1)
    t.match(disks.errors[0], { code: 'ERR_VALUE', path: file, message: /damaged or incomplete.* kept as \w+\.damaged/ })
  })
}

t.test('corruption recovery does not load entries from a data file embedded in a map value', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.map('m').set('embedded', 1), 'b')
  await disks.run((peer) => peer.map('m').set('backup', readFileSync(disks.files('b')[0]!)))
  await disks.read()
  const file = disks.files()[0]!
  writeFileSync(file, readFileSync(file).fill(0, 0, 12))
  t.strictSame(await disks.read(), {})
})

t.test('a damaged file is reported before ready() resolves, and only once if it cannot be renamed', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.counter('c').add())
  writeFileSync(disks.path('a', name), 'not what was saved')
  disks.sandbox.stub(RealDirectory.prototype, 'create').rejects(Object.assign(new Error('full'), { code: 'ENOSPC' }))
  const peer = await disks.create().start().ready()
  const countReports = () => disks.errors.filter(({ message }) => message.includes('is damaged or incomplete')).length
  t.equal(countReports(), 1)
  await t.rejects(peer.flushShared(), { code: 'ENOSPC' })
  t.equal(countReports(), 1)
})

t.test('a torn last frame is neither an error nor a warning', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.counter('c').add())
  await disks.read()
  writeFileSync(disks.files()[0]!, readFileSync(disks.files()[0]!).subarray(0, -3))
  t.strictSame([await disks.read(), disks.errors, disks.warnings], [{ c: 1 }, [], []])
})

t.test('startup fails if the only saved data is in a misnamed file', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add())
  const path = disks.path('a', 'backup.SHARED')
  renameSync(disks.files()[0]!, path)
  await t.rejects(disks.read(), { code: 'ERR_OPTION', path, message: /because of its name: .*backup\.SHARED; move/ })
  t.strictSame(disks.files(), [path])
  renameSync(path, disks.path('a', name))
  t.strictSame(await disks.read(), { c: 1 })
})

t.test('a misnamed copy next to the saved data is reported as an error, and the peer starts', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.counter('c').add())
  const path = disks.path('a', `Copy of ${name}`)
  cpSync(disks.files()[0]!, path)
  t.strictSame(await disks.read(), { c: 1 })
  t.equal(disks.errors.length, 1)
  t.match(disks.errors[0], { code: 'ERR_OPTION', path })
})

t.test('files that other tools leave in the directory are ignored', async (t) => {
  const disks = new Disks(t)
  disks.collectsErrors = true
  await disks.run((peer) => peer.counter('c').add(), 'b')
  for (const other of ['lost+found', 'photos.shared']) mkdirSync(disks.path('a', other), { recursive: true })
  for (const other of [`._${name}`, `${name}~`, `${name}.bak`]) cpSync(disks.files('b')[0]!, disks.path('a', other))
  writeFileSync(disks.path('a', 'notes.shared'), 'not what was saved')
  writeFileSync(disks.path('a', 'empty.shared'), '')
  t.strictSame([await disks.read(), disks.errors, disks.warnings, disks.files().length], [{}, [], [], 8])
})

t.test('startup fails if the directory is unusable, and leaves its files unchanged', async (t) => {
  const disks = new Disks(t)
  await disks.run((peer) => peer.counter('c').add())
  const [file] = disks.files()
  const before = readFileSync(file!)
  const fails = (message: RegExp, options = {}) =>
    t.rejects(disks.run(undefined, 'a', options), { code: 'ERR_OPTION', message })
  await fails(/belongs to the cluster "telepathine", not "other"/, { cluster: 'other' })
  await fails(/must be a writable directory/, { persistShared: file })

  const path = disks.path('a', name)
  const newer = new Writer()
  writeFrame(newer, 0, { format: 2, release: '1.9.0' } as unknown as FrameMetadata, noBytes)
  writeFileSync(path, newer.take())
  await fails(/must have format 1, got 2: use telepathine 1\.9\.0 or later/)
  rmSync(path)
  mkdirSync(path)
  await fails(/is not a regular file/)
  rmSync(path, { recursive: true })
  symlinkSync(disks.path('missing'), path, 'junction')
  await fails(/ENOENT/)
  t.strictSame([disks.files().length, before.equals(readFileSync(file!))], [2, true])
})

t.test('when two peers use the same directory at the same time, the writes of both are kept', async (t) => {
  const disks = new Disks(t)
  const old = await disks.start()
  old.counter('c').add(10)
  await old.flushShared()
  const next = await disks.start()
  old.counter('c').add(5)
  await old.stop()
  next.counter('c').add(1)
  await next.stop()
  t.strictSame([await disks.read(), disks.files().length, disks.warnings], [{ c: 16 }, 1, []])
})

for (const merger of ['the running peer', 'a starting peer']) {
  t.test(`tombstones are kept past deletionMS until ${merger} has merged a stopped peer's file`, async (t) => {
    const disks = new Disks(t)
    const old = await disks.start()
    for (const key of ['deleted', 'deleted remotely', 'expired']) old.map('m').set(key, 'old')
    const next = await disks.start('a', [old])
    await old.stop()
    const diskless = await disks.start('none', [next], { persistShared: false })
    diskless.map('m', { deletionMS: 10_000 }).delete('deleted remotely')
    await diskless.stop()
    next.map('m', { deletionMS: 10_000 }).delete('deleted')
    next.map('m').set('expired', 'new', disks.clock.wall() + 60_000)
    const work = async (ms: number): Promise<void> => {
      disks.pass(ms, next)
      next.counter('other').add()
      await next.flushShared()
    }
    await work(0)
    await work(179_000)
    t.equal(disks.files().length, 2)
    if (merger === 'a starting peer') {
      t.strictSame(await disks.read(), {})
      return
    }
    await work(179_000)
    t.strictSame([contentOf(next), disks.files().length], [{}, 1])
    await work(450_000)
    t.strictSame(next.mapNames(), [], 'the tombstones are forgotten after ten minutes')
  })
}

t.test("a running peer merges and removes a stopped peer's file, so that it cannot restore deleted keys", async (t) => {
  const disks = new Disks(t)
  const old = await disks.start()
  const next = await disks.start()
  const work = async (...peers: (typeof old)[]): Promise<void> => {
    for (let i = 0; i < 2; i++) {
      disks.pass(121_000, ...peers)
      for (const peer of peers) {
        peer.map('other').set('key', i)
        await peer.flushShared()
      }
    }
  }
  old.map('m').set('revoked', 1)
  old.counter('c').add()
  await work(old, next)
  t.strictSame([contentOf(next), disks.files().length], [{}, 2], 'a file in use is left alone')
  await old.stop()
  await work(next)
  t.equal(disks.files().length, 1)
  cpSync(disks.path('a'), disks.path('copy'), { recursive: true })
  t.strictSame(await disks.read('copy'), { revoked: 1, c: 1 })
  next.map('m').delete('revoked')
  disks.pass(40 * day, next)
  await next.stop()
  t.strictSame(await disks.read(), { c: 1 })
})
