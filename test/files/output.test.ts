import { chmod, mkdir, readdir, rename, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { spy, stub, useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { FileOutput, FileSync, type FileOutputOptions } from '../../lib/files/index.js'
import { SharedDirectory } from '../../lib/files/shared-directory.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers, type LocalPeer } from './fixtures/peers.js'
import { isWindows } from '../fixtures/platform.js'

async function writing(t: Test, options: FileOutputOptions = {}, before?: (a: LocalPeer, folder: string) => unknown) {
  const peers = new Peers()
  const [a, b, reader] = [peers.add('127.0.0.1:9001'), peers.add('127.0.0.1:9002'), peers.add('reader')]
  const home = await emptyFolder(t)
  const folder = join(home, 'out')
  await mkdir(folder)
  await before?.(a, folder)
  const output = new FileOutput(reader.peer, folder, options)
  const errors: (string | undefined)[] = []
  output.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
  t.teardown(() => output.close())
  await output.ready()
  return { a, b, reader, peers, output, folder, home, errors }
}

const file = (text: string, time = 1) => ({ data: Buffer.from(text, 'latin1'), time })

t.test('writes existing and new files, and removes deleted ones', async (t) => {
  const { a, folder } = await writing(t, {}, (a) => a.set('file:before', file('1')))
  t.strictSame(await filesOf(folder), { before: '1' })
  a.set('file:deep/ü', file('\xff\0\x80'))
  a.set('file:empty', file(''))
  a.set('other:x', file('not a file'))
  await until(async () => Object.keys(await filesOf(folder)).length === 3)
  t.strictSame(await filesOf(folder), { before: '1', 'deep/ü': '\xff\0\x80', empty: '' })
  a.delete('file:deep/ü')
  a.expire('file:before')
  await until(async () => (await readdir(folder)).join() === 'empty')
})

t.test('never writes outside its directory', async (t) => {
  const evil = [
    '../out',
    '../../etc/x',
    '/tmp/telepathine-evil',
    'C:\\x',
    'a/../../x',
    'a\0b',
    'nul',
    'a:stream',
    '',
    '.',
    '..',
    'x/',
    '\\\\s\\x',
    'link/x',
    'link',
  ]
  const { a, folder, home, errors } = await writing(t, {}, async (_, folder) => {
    await mkdir(join(folder, '../outside'))
    await symlink('../outside', join(folder, 'link'))
  })
  for (const name of evil) a.set(`file:${name}`, file('evil'))
  a.set('file:last', file('fine'))
  await until(async () => 'last' in (await filesOf(folder)))
  t.strictSame(await filesOf(home), { 'out/last': 'fine' })
  t.equal(errors.length, evil.length)
  t.strictSame([...new Set(errors)].sort(), ['ERR_DENIED', 'ERR_KEY'])
  for (const name of evil) a.delete(`file:${name}`)
  a.delete('file:last')
  await until(async () => !('last' in (await filesOf(folder))))
  t.strictSame((await readdir(home)).sort(), ['out', 'outside'])
})

t.test('ignores values that are not file records', async (t) => {
  const { a, folder, errors } = await writing(t)
  const others = [1, null, 'text', {}, { data: 5 }, { data: 'x', time: 'y' }]
  for (const [i, value] of others.entries()) a.set(`file:${i}`, value)
  a.set('file:text', { data: 'by hand' })
  await until(async () => Object.keys(await filesOf(folder)).length > 0)
  t.strictSame(await filesOf(folder), { text: 'by hand' })
  t.strictSame(errors, [])
})

t.test('rejects a file that exceeds a size limit, and keeps the old version', async (t) => {
  const { a, folder, errors } = await writing(t, { maxFileSize: 10, maxTotalSize: 15 })
  a.set('file:a', file('0123456789'))
  await until(async () => 'a' in (await filesOf(folder)))
  a.set('file:a', file('0123456789!', 2))
  await until(() => errors.length === 1)
  a.set('file:b', file('012345'))
  await until(() => errors.length === 2)
  t.strictSame(errors, ['ERR_TOO_LARGE', 'ERR_TOO_LARGE'])
  t.strictSame(await filesOf(folder), { a: '0123456789' })
})

t.test("writes the newer of two peers' files with the same name, and falls back if it is deleted", async (t) => {
  const { a, b, folder } = await writing(t)
  b.set('file:x', file('newer', 20))
  await until(async () => (await filesOf(folder))['x'] === 'newer')
  a.set('file:x', file('older', 10))
  a.set('file:y', file('y'))
  await until(async () => 'y' in (await filesOf(folder)))
  t.equal((await filesOf(folder))['x'], 'newer')
  b.delete('file:x')
  await until(async () => (await filesOf(folder))['x'] === 'older')
  a.delete('file:x')
  await until(async () => !('x' in (await filesOf(folder))))
})

t.test('sets and clears the executable bit', { skip: isWindows }, async (t) => {
  const { a, folder } = await writing(t)
  const isProgram = async (): Promise<boolean> => ((await stat(join(folder, 'x'))).mode & 0o111) !== 0
  a.set('file:x', { ...file('x'), executable: true })
  await until(async () => 'x' in (await filesOf(folder)))
  t.ok(await isProgram())
  a.set('file:x', file('y', 2))
  await until(async () => (await filesOf(folder))['x'] === 'y')
  t.ok(await isProgram(), 'who says nothing of it changes nothing')
  a.set('file:x', { ...file('y', 2), executable: false })
  await until(async () => !(await isProgram()))
})

t.test("writes each peer's files to a separate subdirectory with peerSubdirectory", async (t) => {
  const { a, b, folder } = await writing(t, { peerSubdirectory: true })
  a.set('file:x', file('of a', 10))
  b.set('file:x', file('of b', 20))
  await until(async () => Object.keys(await filesOf(folder)).length === 2)
  t.strictSame(await filesOf(folder), { '127.0.0.1_9001/x': 'of a', '127.0.0.1_9002/x': 'of b' })
  b.delete('file:x')
  await until(async () => (await readdir(folder)).join() === '127.0.0.1_9001')
})

t.test('removes only files that it has written', async (t) => {
  const { a, folder } = await writing(t, {}, (_, folder) => writeFile(join(folder, 'mine'), 'mine'))
  a.set('file:mine/x', file('x'))
  a.set('file:gone', file('gone'))
  await until(async () => 'gone' in (await filesOf(folder)))
  for (const key of a.keys()) a.delete(key)
  a.expire('file:mine')
  await until(async () => !('gone' in (await filesOf(folder))))
  t.strictSame(await filesOf(folder), { mine: 'mine' })
})

t.test('replaces a file with a directory and vice versa, even if the deletion arrives last', async (t) => {
  const { a, folder } = await writing(t)
  a.set('file:x', file('file'))
  await until(async () => 'x' in (await filesOf(folder)))
  a.set('file:x/y', file('below'))
  a.delete('file:x')
  await until(async () => 'x/y' in (await filesOf(folder)))
  a.set('file:x', file('file again'))
  a.delete('file:x/y')
  await until(async () => (await filesOf(folder))['x'] === 'file again')
  t.strictSame(await filesOf(folder), { x: 'file again' })
})

t.test("keeps a dead peer's files, and doesn't write files published by its own peer", async (t) => {
  const { a, reader, peers, folder } = await writing(t)
  a.set('file:x', file('x'))
  reader.set('file:own', file('own'))
  await until(async () => 'x' in (await filesOf(folder)))
  peers.kill(a.name)
  a.delete('file:x')
  t.strictSame(await filesOf(folder), { x: 'x' })
})

t.test('writes nothing after close()', async (t) => {
  const { a, reader, output, folder } = await writing(t)
  await output.close()
  a.set('file:x', file('x'))
  await new Promise(setImmediate)
  await new Promise(setImmediate)
  t.strictSame(await filesOf(folder), {})
  t.strictSame(reader.eventNames(), [])
})

t.test('close() writes the files that have already been received', async (t) => {
  const { a, output, folder } = await writing(t)
  for (const name of ['x', 'y', 'z']) a.set(`file:${name}`, file(name))
  await new Promise(setImmediate)
  await output.close()
  t.strictSame(await filesOf(folder), { x: 'x', y: 'y', z: 'z' })
})

t.test("applies the sender's file mode if there is one, or keeps the existing mode", { skip: isWindows }, async (t) => {
  const { a, folder } = await writing(t)
  const modeOf = async (name: string, text: string): Promise<number> => {
    await until(async () => (await filesOf(folder))[name] === text)
    return (await stat(join(folder, name))).mode & 0o7777
  }
  a.set('file:key', { ...file('1'), mode: 0o600 })
  a.set('file:wide', { ...file('1'), mode: 0o6777 })
  a.set('file:local', file('1'))
  t.equal(await modeOf('key', '1'), 0o600)
  t.equal((await modeOf('wide', '1')) & ~0o755, 0, 'no other user can write a copy')
  await modeOf('local', '1')
  await chmod(join(folder, 'local'), 0o640)
  a.set('file:local', file('2', 2))
  t.equal(await modeOf('local', '2'), 0o640)
})

t.test('keeps and reports a locally edited copy when the original is deleted', async (t) => {
  const { a, folder, errors } = await writing(t, {}, (a) => a.set('file:x', file('x')))
  await writeFile(join(folder, 'x'), 'mine')
  a.delete('file:x')
  await until(() => errors.length > 0)
  t.strictSame([await filesOf(folder), errors], [{ x: 'mine' }, ['ERR_DENIED']])
})

t.test('recreates a removed output directory, and retries a failed write without reporting it twice', async (t) => {
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  t.teardown(() => clock.restore())
  const { a, folder, errors } = await writing(t, {}, (_, folder) => symlink('none', join(folder, 'x')))
  a.set('file:x', file('x'))
  await until(() => errors.length > 0)
  clock.tick(1_000)
  a.set('file:y', file('y'))
  await until(async () => 'y' in (await filesOf(folder)))
  await rm(folder, { recursive: true })
  clock.tick(2_000)
  await until(async () => 'x' in (await filesOf(folder)))
  t.strictSame(errors, ['ERR_DENIED'])
})

t.test('after a restart, delays removing a deleted file by 30 s if the sender has no file list', async (t) => {
  const { a, reader, output, folder } = await writing(t, {}, (a) => ['x', 'y'].map((n) => a.set(`file:${n}`, file(n))))
  await output.close()
  a.delete('file:x')
  await new Promise(setImmediate)
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  t.teardown(() => clock.restore())
  const again = await new FileOutput(reader.peer, folder).ready()
  t.strictSame(await filesOf(folder), { x: 'x', y: 'y' })
  clock.tick(30_000)
  await again.close()
  t.strictSame(await filesOf(folder), { y: 'y' })
})

const replacements: Record<string, (folder: string) => Promise<unknown>> = {
  removed: (folder) => rm(folder, { recursive: true }),
  replaced: (folder) => rename(folder, `${folder}-old`).then(() => mkdir(folder)),
  'replaced by a symlink': async (folder) => {
    await rename(folder, `${folder}-old`)
    await mkdir(`${folder}-new`)
    await symlink(`${folder}-new`, folder)
  },
}
for (const [how, replace] of Object.entries(replacements)) {
  t.test(`rewrites all files on the next change after its directory was ${how}`, async (t) => {
    const { a, folder, errors } = await writing(t, {}, (a) => a.set('file:old', file('1')))
    await replace(folder)
    a.set('file:sub/new', file('2'))
    await until(async () => Object.keys(await filesOf(folder)).length === 2)
    t.strictSame([await filesOf(folder), errors], [{ old: '1', 'sub/new': '2' }, []])
  })
}

const manyNames = Array.from({ length: 100 }, (_, n) => `sub/${n}`)

/** Counts the calls of a method, and the most that were in progress concurrently. */
function trackConcurrency(t: Test, method: 'write' | 'remove') {
  const counts = { running: 0, most: 0, total: 0 }
  const real = stub(SharedDirectory.prototype, method).callsFake(function (this: unknown, ...args: unknown[]) {
    counts.total++
    counts.most = Math.max(counts.most, ++counts.running)
    return (Reflect.apply(real.wrappedMethod, this, args) as Promise<never>).finally(() => counts.running--)
  })
  t.teardown(() => real.restore())
  return counts
}

t.test('writes a backlog of new files concurrently, but removes them one at a time', async (t) => {
  const { a, reader, output, folder } = await writing(t)
  const [writes, removals] = [trackConcurrency(t, 'write'), trackConcurrency(t, 'remove')]
  await output.close()
  for (const name of manyNames) a.set(`file:${name}`, file(name))
  const again = await new FileOutput(reader.peer, folder).ready()
  t.strictSame(await filesOf(folder), Object.fromEntries(manyNames.map((name) => [name, name])))
  await again.close()
  for (const name of manyNames) a.set(`file:${name}`, { deleted: true, time: 2 })
  await (await new FileOutput(reader.peer, folder).ready()).close()
  t.strictSame(await filesOf(folder), {})
  t.ok(writes.most > 1, `${writes.most} concurrent writes`)
  t.equal(removals.most, 1)
})

for (const Kind of [FileOutput, FileSync]) {
  t.test(`${Kind.name} writes at most 4 MiB of a backlog at a time`, async (t) => {
    const { a, reader, output, folder } = await writing(t)
    await output.close()
    const writes = trackConcurrency(t, 'write')
    for (const name of manyNames.slice(0, 40)) a.set(`file:${name}`, file('x'.repeat(1e6)))
    await (await new Kind(reader.peer, folder).ready()).close()
    t.equal(writes.total, 40)
    t.ok(writes.most > 1 && writes.most <= 4, `${writes.most} concurrent writes`)
  })
}

t.test('replaces files one at a time, so that one can use the space that another has freed', async (t) => {
  const { a, reader, output, folder, errors } = await writing(t, { maxTotalSize: 310 })
  const publish = (round: number) => {
    const contents = manyNames.map((name, i) => [name, 'x'.repeat((i + round) % 2 === 0 ? 5 : 1)] as const)
    for (const [name, text] of contents)
      a.own.set(`file:${name}`, { value: file(text, 1 + round), expiresAt: undefined })
    for (const name of manyNames) reader.emit('set', a.name, `file:${name}`)
    return Object.fromEntries(contents)
  }
  publish(0)
  await until(async () => Object.keys(await filesOf(folder)).length === manyNames.length)
  const writes = trackConcurrency(t, 'write')
  const expected = publish(1)
  await output.close()
  t.equal(writes.most, 1)
  t.strictSame([await filesOf(folder), errors], [expected, []])
})

t.test("replaces files one at a time even if they aren't in the journal", async (t) => {
  const { a, reader, output, folder } = await writing(t)
  await output.close()
  await mkdir(join(folder, 'sub'))
  for (const name of manyNames) await writeFile(join(folder, name), 'old')
  for (const name of manyNames) a.set(`file:${name}`, file('new'))
  const writes = trackConcurrency(t, 'write')
  await (await new FileOutput(reader.peer, folder).ready()).close()
  t.has(writes, { total: manyNames.length, most: 1 })
})

t.test('ready() waits for a file whose path is freed by a removal during startup', async (t) => {
  const { a, reader, output, folder } = await writing(t, {}, (a) => a.set('file:x', file('old')))
  await output.close()
  a.own.delete('file:x')
  a.set('file:x/y', file('new'))
  a.set('file:x', { deleted: true, time: 2 })
  const again = new FileOutput(reader.peer, folder).on('error', () => {})
  t.teardown(() => again.close())
  const written: string[] = []
  await again.on('written', (name) => written.push(name)).ready()
  t.strictSame(written, ['x/y'])
})

t.test('concurrent writes share maxTotalSize after the directory was removed', async (t) => {
  const { a, reader, output, folder, errors } = await writing(t, { maxTotalSize: 10 })
  await rm(folder, { recursive: true })
  for (const name of manyNames) a.set(`file:${name}`, file('x'))
  // Announces all files in one turn, so that they form a backlog.
  for (const name of manyNames) reader.emit('set', a.name, `file:${name}`)
  await output.close()
  t.equal(Object.keys(await filesOf(folder)).length, 10)
  t.strictSame([...new Set(errors)], ['ERR_TOO_LARGE'])
})

t.test('rewrites a file that was written to the old directory while another write reopened it', async (t) => {
  const { a, reader, folder, errors } = await writing(t)
  await replacements['replaced by a symlink']!(folder)
  const compare = stub(SharedDirectory.prototype, 'compare').callThrough()
  compare.onFirstCall().resolves('same')
  const write = stub(SharedDirectory.prototype, 'write').callThrough()
  write.onFirstCall().callsFake(async () => (await until(() => write.callCount > 1), {}))
  t.teardown(() => (compare.restore(), write.restore()))
  for (const name of manyNames) a.own.set(`file:${name}`, { value: file('x'), expiresAt: undefined })
  for (const name of manyNames) reader.emit('set', a.name, `file:${name}`)
  await until(async () => Object.keys(await filesOf(folder)).length === manyNames.length)
  t.strictSame(errors, [])
})

t.test('writes a received file without decoding a copy of its contents', async (t) => {
  const write = spy(SharedDirectory.prototype, 'write')
  t.teardown(() => write.restore())
  await writing(t, {}, (a) => a.own.set('file:large', { value: file('x'.repeat(100_000)), expiresAt: undefined }))
  t.ok(write.firstCall.args[1].byteOffset > 0, 'the contents are a view of the stored record')
})
