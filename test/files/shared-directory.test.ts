import { createHook } from 'node:async_hooks'
import { execFileSync } from 'node:child_process'
import fs, { writeFileSync } from 'node:fs'
import { mkdir, readdir, readFile, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { join, normalize } from 'node:path'
import { stub, useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { SharedDirectory } from '../../lib/files/shared-directory.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf, swap } from './fixtures/disk.js'
import { isWindows } from '../fixtures/platform.js'

const limits = { maxFileSize: 1_000, maxTotalSize: 10_000 }
const bytes = (text: string): Buffer => Buffer.from(text, 'latin1')

async function fixture(t: Test) {
  const home = await emptyFolder(t)
  const outside = join(home, 'outside')
  await mkdir(outside)
  const root = join(home, 'root')
  const folder = await SharedDirectory.open(root, limits)
  return { folder, root, outside }
}

t.test('writes and reads files with their modification times', async (t) => {
  const { folder, root } = await fixture(t)
  const all = Buffer.from(Array.from({ length: 256 }, (_, i) => i))
  const time = 1_700_000_000_123
  await folder.write('deep/down/ü 日本 😀.bin', all, time)
  await folder.write('empty', Buffer.alloc(0), time)
  t.strictSame(await folder.read('deep/down/ü 日本 😀.bin'), { data: all, time })
  t.strictSame(await folder.read('empty'), { data: Buffer.alloc(0), time })
  const left = await readdir(root, { recursive: true })
  t.strictSame(
    left.sort(),
    ['deep', 'deep/down', 'deep/down/ü 日本 😀.bin', 'empty'].map(normalize),
    'and leaves no partial file',
  )
})

t.test('preserves modification times to the millisecond', async (t) => {
  const { folder } = await fixture(t)
  for (let time = 1_700_000_000_000; time < 1_700_000_000_050; time++) {
    await folder.write('a', bytes('a'), time)
    t.equal((await folder.read('a'))?.time, time)
    await folder.touch('a', time + 1_000)
    t.equal((await folder.read('a'))?.time, time + 1_000)
  }
})

t.test('replaces a file atomically instead of overwriting it in place', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a', bytes('old'), 1)
  const before = (await stat(join(root, 'a'))).ino
  await folder.write('a', bytes('new'), 2)
  t.not((await stat(join(root, 'a'))).ino, before)
  t.equal(await readFile(join(root, 'a'), 'latin1'), 'new')
})

t.test("doesn't overwrite a file that has changed since it was read", async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a', bytes('as read'), 1_000)
  const readTime = await folder.getModifiedTime('a')
  const mayReplace = async (): Promise<boolean> => {
    await writeFile(join(root, 'a'), 'changed')
    return (await folder.getModifiedTime('a')) === readTime
  }
  t.equal(await folder.write('a', bytes('from elsewhere'), 2_000, { mayReplace }), undefined)
  t.strictSame(await filesOf(root), { a: 'changed' })
  t.strictSame(await readdir(root), ['a'], 'and leaves no partial file')
})

t.test('a local edit survives a concurrent write() or remove(), whenever it happens during the call', async (t) => {
  const { folder, root } = await fixture(t)
  const expected = { time: 1_000 }
  const changes = [() => folder.write('a', bytes('remote'), 2_000, { expected }), () => folder.remove('a', expected)]
  let stepsLeft = 0
  const init = (_: number, type: string) => {
    if (type.startsWith('FSREQ') && --stepsLeft === 0) writeFileSync(join(root, 'a'), 'edit')
  }
  const hook = createHook({ init }).enable()
  t.teardown(() => void hook.disable())
  for (const change of changes) {
    const found = new Set<string | undefined>()
    for (let step = 1; ; step++) {
      writeFileSync(join(root, 'a'), 'old')
      await folder.touch('a', expected.time)
      stepsLeft = step
      await change()
      if (stepsLeft > 0) break
      found.add((await filesOf(root))['a'])
    }
    stepsLeft = 0
    t.strictSame([...found], ['edit'])
  }
})

t.test('rejects invalid names without writing anything', async (t) => {
  const { folder, root } = await fixture(t)
  for (const name of ['../outside/x', '/tmp/x', 'C:/x', 'a\0', 'a/../../outside/x', 'nul', '']) {
    await t.rejects(folder.write(name, bytes('x'), 1), { code: 'ERR_KEY' }, JSON.stringify(name))
    await t.rejects(folder.remove(name), { code: 'ERR_KEY' })
    await t.rejects(folder.read(name), { code: 'ERR_KEY' })
  }
  t.strictSame(await filesOf(join(root, '..')), {})
})

t.test("doesn't follow symlinks inside the directory", async (t) => {
  const { folder, root, outside } = await fixture(t)
  await writeFile(join(outside, 'secret'), 'secret')
  await symlink(outside, join(root, 'link'))
  await symlink(join(outside, 'secret'), join(root, 'file'))
  await symlink(join(outside, 'new'), join(root, 'dangling'))
  for (const name of ['link/x', 'link/deep/x', 'link/secret', 'link', 'file', 'dangling']) {
    await t.rejects(folder.write(name, bytes('x'), 1), { code: 'ERR_DENIED' }, name)
    t.equal(await folder.read(name), undefined, name)
    t.equal(await folder.remove(name), false, name)
  }
  t.strictSame(await filesOf(outside), { secret: 'secret' })
  t.strictSame((await readdir(root)).sort(), ['dangling', 'file', 'link'], 'nor does it replace one')
})

t.test('resolves a root directory that is itself a symlink', async (t) => {
  const { outside, root } = await fixture(t)
  await symlink(outside, join(root, 'link'))
  const folder = await SharedDirectory.open(join(root, 'link'), limits)
  await folder.write('a/b', bytes('x'), 1)
  t.strictSame(await filesOf(outside), { 'a/b': 'x' })
})

t.test('replaces a directory with a file, or vice versa, only if no file would be lost', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a', bytes('a'), 1)
  await t.rejects(folder.write('a/b', bytes('b'), 1), { code: 'ERR_DENIED', message: /file "a" is in the way/ })
  t.equal(await folder.remove('a'), true)
  await folder.write('a/b', bytes('b'), 1)
  await t.rejects(folder.write('a', bytes('a'), 1), { code: 'ERR_DENIED', message: /a directory is in the way/ })
  t.equal(await folder.remove('a'), false, 'a directory is not removed as if it were a file')
  t.strictSame(await filesOf(root), { 'a/b': 'b' })
  await folder.remove('a/b')
  await mkdir(join(root, 'a'))
  await folder.write('a', bytes('a'), 1)
  t.strictSame(await filesOf(root), { a: 'a' }, 'an empty directory is replaced')
})

t.test('removes only the directories that a deletion leaves empty', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a/b/c', bytes('c'), 1)
  await folder.write('a/d', bytes('d'), 1)
  await folder.remove('a/b/c')
  t.strictSame(await readdir(root, { recursive: true }), ['a', join('a', 'd')])
  await folder.remove('a/d')
  t.strictSame(await readdir(root), [])
  t.equal(await folder.remove('a/d'), false)
})

t.test('rejects a file that exceeds maxFileSize or maxTotalSize', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a', Buffer.alloc(1_000), 1)
  await t.rejects(folder.write('a', Buffer.alloc(1_001), 2), { code: 'ERR_TOO_LARGE' })
  t.equal((await readFile(join(root, 'a'))).length, 1_000, 'what was there is unchanged')
  for (let i = 0; i < 9; i++) await folder.write(`b${i}`, Buffer.alloc(1_000), 1)
  await t.rejects(folder.write('c', Buffer.alloc(1), 1), { code: 'ERR_TOO_LARGE' })
  await folder.write('a', Buffer.alloc(999), 2)
  await folder.write('c', Buffer.alloc(1), 1)
  await folder.remove('b0')
  await folder.write('d', Buffer.alloc(1_000), 1)
  await writeFile(join(root, 'huge'), Buffer.alloc(1_001))
  await t.rejects(folder.read('huge'), { code: 'ERR_TOO_LARGE' })
})

t.test('ignores a named pipe without blocking on it', { skip: isWindows }, async (t) => {
  const { folder, root } = await fixture(t)
  execFileSync('mkfifo', [join(root, 'pipe')])
  await mkdir(join(root, 'dir'))
  t.equal(await folder.read('pipe'), undefined)
  t.equal(await folder.read('dir'), undefined)
  t.equal(await folder.read('dir/none'), undefined)
  await t.rejects(folder.write('pipe', bytes('x'), 1), { code: 'ERR_DENIED' })
})

t.test('assertExists() rejects if the root directory is missing', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.assertExists()
  await rm(root, { recursive: true })
  await t.rejects(folder.assertExists(), { code: 'ENOENT' })
})

t.test("enforces maxTotalSize for concurrent writes, and doesn't count failed writes", async (t) => {
  const { folder, root } = await fixture(t)
  await mkdir(join(root, 'taken/full'), { recursive: true })
  await symlink('.', join(root, 'taken/full/link'))
  await t.rejects(folder.write('taken', Buffer.alloc(1_000), 1), { code: 'ERR_DENIED' })
  await Promise.allSettled(Array.from({ length: 15 }, (_, i) => folder.write(`f${i}`, Buffer.alloc(1_000), 1)))
  t.equal(Object.keys(await filesOf(root)).length, 10)
})

t.test('removes a temporary file left by a killed process once it is a minute old', async (t) => {
  const { folder, root } = await fixture(t)
  await writeFile(join(root, '.telepathine-partial-123456789012'), 'half')
  const clock = useFakeTimers({ now: Date.now(), toFake: ['setTimeout', 'Date'] })
  t.teardown(() => clock.restore())
  await folder.removeTempFiles([])
  t.equal((await readdir(root)).length, 1)
  clock.tick(61_000)
  await until(async () => (await readdir(root)).length === 0)
})

t.test('remove() keeps a file that is edited right after its modification time was checked', async (t) => {
  const { folder, root } = await fixture(t)
  await folder.write('a', bytes('a'), 1_000)
  const { lstatSync } = fs
  const check = stub(fs, 'lstatSync').callThrough()
  check.onFirstCall().callsFake((path) => {
    const stats = lstatSync(path)
    writeFileSync(path, 'edit')
    return stats
  })
  syncBuiltinESMExports()
  t.teardown(() => {
    check.restore()
    syncBuiltinESMExports()
  })
  t.equal(await folder.remove('a', { time: 1_000 }), false)
  t.strictSame(await filesOf(root), { a: 'edit' })
})

t.test('remove() keeps empty directories that the user created, but write() can replace them', async (t) => {
  const { folder, root } = await fixture(t)
  await mkdir(join(root, 'user/inner'), { recursive: true })
  for (const name of ['user/inner/made/x', 'swapped/x']) await folder.write(name, bytes('x'), 1)
  const other = await emptyFolder(t)
  await writeFile(join(other, 'x'), 'x')
  swap(join(root, 'swapped'), other)
  for (const name of ['user/inner/made/x', 'swapped/x']) await folder.remove(name)
  t.strictSame((await readdir(root, { recursive: true })).sort(), ['swapped', 'user', join('user', 'inner')])
  await folder.write('user', bytes('file'), 1)
  t.strictSame(await filesOf(root), { user: 'file' })
})

t.test('repeats a backup if the file changes during it, and keeps the file if the backup fails', async (t) => {
  const [root, kept] = [await emptyFolder(t), [] as string[]]
  const folder = await SharedDirectory.open(root, limits, {
    retryIfDiskFull: (_, write) => write(),
    async backUp(_, path) {
      if (kept.length === 2) throw new Error('no room')
      if (kept.push(await readFile(path, 'utf8')) === 1) await writeFile(path, 'edited')
    },
  })
  for (const text of ['old', 'new']) await folder.write('x', bytes(text), 1)
  t.strictSame(kept, ['old', 'edited'])
  await t.rejects(folder.remove('x'), /no room/)
  await t.rejects(folder.write('x', bytes('newer'), 1), /no room/)
  t.strictSame(await filesOf(root), { x: 'new' })
})
