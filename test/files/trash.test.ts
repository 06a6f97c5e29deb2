import { linkSync, promises, readdirSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { match, stub, useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { formatReport } from '../../lib/common/warnings.js'
import { SharedDirectory } from '../../lib/files/shared-directory.js'
import { FileOutput, FileSync, type FileSyncOptions } from '../../lib/files/index.js'
import { Trash, type TrashDeps } from '../../lib/files/trash.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { emptyFolder, filesOf, trashed } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'
import { isWindows } from '../fixtures/platform.js'

async function fixture(t: Test, blocks = 1_000) {
  const [root, state, warnings] = [await emptyFolder(t), await emptyFolder(t), [] as string[]]
  const owner: TrashDeps = {
    dir: root,
    journal: join(state, 'journal'),
    reporter: { report: (each) => void warnings.push(formatReport(each)) },
  }
  const start = async () => {
    const trash = new Trash(owner, { maxAgeMS: 60_000, maxSize: blocks * 4_096 })
    t.teardown(() => trash.close())
    const folder = await SharedDirectory.open(root, { maxFileSize: 1e7, maxTotalSize: 1e8 }, trash)
    const write = async (name: string, ...texts: string[]) => {
      for (const text of texts) await folder.write(name, Buffer.from(text), 1_000)
    }
    return { trash, folder, write }
  }
  return { root, state, warnings, start, top: () => join(state, readdirSync(state)[0] ?? ''), ...(await start()) }
}

t.test('keeps replaced and removed versions in a private directory, skipping unchanged contents', async (t) => {
  const { folder, write, state, top } = await fixture(t)
  await write('sub/x', '1', '1', '', '3')
  await folder.remove('sub/x')
  t.strictSame(await trashed(state), ['sub/x=1', 'sub/x=', 'sub/x=3'])
  if (!isWindows) t.equal(statSync(top()).mode & 0o777, 0o700)
})

t.test("stores a complete copy that isn't affected by writes through a hard link", async (t) => {
  const { write, root, state } = await fixture(t)
  const text = 'abcdefg'.repeat(400_000)
  await write('x', text)
  linkSync(join(root, 'x'), join(root, 'twin'))
  await write('x', 'new')
  writeFileSync(join(root, 'twin'), 'changed')
  t.ok((await trashed(state))[0] === `x=${text}`)
})

t.test('keeps separate copies of files with long or unusual names, even after a restart', async (t) => {
  const names = [
    `${'😀'.repeat(63)}a`,
    `${'😀'.repeat(63)}b`,
    'n'.repeat(230),
    '-a\u2028~',
    'x~2026-01-01T00-00-00.000Z',
  ]
  const { write, state, trash, start } = await fixture(t, names.length)
  for (const name of names) await write(name, '1', '2')
  await trash.close()
  const again = await start()
  for (const name of names) await again.write(name, '3')
  t.equal((await trashed(state)).map((copy) => copy.at(-1)).join(''), '22222')
})

t.test("a full trash evicts a file's older copies first, and evicts nothing for an oversized file", async (t) => {
  const { write, state, warnings, top } = await fixture(t, 3)
  await write('sub/quiet', '1', '2')
  await write('busy', '1', '2', '3', '4', '5')
  await write('large', 'x'.repeat(20_000), '')
  t.strictSame(await trashed(state), ['busy=3', 'busy=4', 'sub/quiet=1'])
  t.match(warnings, [/"large" are not kept; raise the trash.maxSize/])
  await Promise.all(['a', 'c'].map((name) => write(name, '1', '2')))
  t.strictSame(await trashed(state), ['a=1', 'busy=4', 'c=1'])
  t.equal(readdirSync(top()).length, 3, 'no empty directory remains')
})

for (const units of [{ bsize: 2 ** 20, frsize: 4_096 }, { bsize: 4_096, frsize: 0 }, { bsize: 4_096 }]) {
  t.test(`limits the trash to the free space on a disk that reports ${JSON.stringify(units)}`, async (t) => {
    const { write, state } = await fixture(t)
    const disk = { type: 0, blocks: 1_000, bfree: 2, bavail: 2, files: 0, ffree: 0, ...units }
    const statfs = stub(promises, 'statfs').resolves(disk)
    syncBuiltinESMExports()
    t.teardown(() => (statfs.restore(), syncBuiltinESMExports()))
    await write('x', '1', '2', '3', '4', '5', '6')
    t.strictSame(await trashed(state), ['x=3', 'x=4', 'x=5'], 'two free blocks, and that of the replaced file')
  })
}

t.test("doesn't replace a file while there is no file descriptor for its copy", async (t) => {
  const { write, root, state, warnings } = await fixture(t)
  await write('x', '1')
  const open = stub(promises, 'open').callThrough()
  open.withArgs(match(state)).rejects(Object.assign(new Error('too many open files'), { code: 'EMFILE' }))
  syncBuiltinESMExports()
  await t.rejects(write('x', '2'), { code: 'EMFILE' })
  open.restore()
  syncBuiltinESMExports()
  t.strictSame(await filesOf(root), { x: '1' })
  await write('x', '2')
  t.strictSame([await trashed(state), warnings], [['x=1'], []])
})

t.test('a write that finds the disk full evicts a copy only if it runs alone', async (t) => {
  const { trash, write, state, top } = await fixture(t)
  await write('x', '1', '2', '3', '4', '5', '6')
  const writeOnFullDisk = async () => {
    if (readdirSync(top()).length === 5) throw Object.assign(new Error('no space'), { code: 'ENOSPC' })
  }
  await Promise.all([1, 2, 3].map(() => t.rejects(trash.retryIfDiskFull(1, writeOnFullDisk), { code: 'ENOSPC' })))
  t.equal((await trashed(state)).length, 5)
  await trash.retryIfDiskFull(1, writeOnFullDisk)
  t.strictSame(await trashed(state), ['x=2', 'x=3', 'x=4', 'x=5'])
})

t.test('removes expired copies on a timer, and leaves unrelated files alone', async (t) => {
  const clock = useFakeTimers({
    now: 1e12,
    toFake: ['Date', 'setTimeout', 'clearTimeout'],
    shouldClearNativeTimers: true,
  })
  t.teardown(() => clock.restore())
  const { write, state, trash, top } = await fixture(t)
  await write('old', '1', '2')
  writeFileSync(join(top(), 'notes'), '')
  clock.tick(59_000)
  await write('young', '1', '2')
  clock.tick(2_000)
  await trash.close()
  t.strictSame(await trashed(state), ['young=1'])
  t.ok(readdirSync(top()).includes('notes'))
})

t.test('recreates the trash directory if it is replaced by a symlink, without following the link', async (t) => {
  const { write, state, top } = await fixture(t, 2)
  await write('gone', '1', '2')
  const [path, elsewhere] = [top(), await emptyFolder(t)]
  rmSync(path, { recursive: true })
  symlinkSync(elsewhere, path)
  await write('x', '1', '2', '3')
  t.strictSame([await trashed(state), readdirSync(elsewhere)], [['x=1', 'x=2'], []])
})

for (const Kind of [FileOutput, FileSync]) {
  /**
   * Receives two versions of a file and then its deletion, reopening the receiver for each. Resolves to the warnings.
   */
  const receive = (folder: string, options: Pick<FileSyncOptions, 'trash' | 'stateDirectory'>) =>
    captureWarnings(async () => {
      const peers = new Peers()
      const [a, b] = [peers.add('a'), peers.add('b')]
      for (const [index, record] of [{ data: '1' }, { data: '2' }, { deleted: true }].entries()) {
        a.set('file:x', { ...record, time: 1_000 * (index + 1) })
        await (await new Kind(b.peer, folder, options).ready()).close()
      }
    })

  t.test(`${Kind.name} keeps a trash by default, and warns once if it is inside the synced directory`, async (t) => {
    for (const trash of [undefined, false]) {
      const folder = await emptyFolder(t)
      const stateDirectory = join(folder, 'state')
      const warnings = await receive(folder, { stateDirectory, trash })
      t.strictSame(await trashed(stateDirectory), trash === false ? [] : ['x=1', 'x=2'])
      t.strictSame(
        warnings.map((text) => text.includes('inside the shared directory')),
        trash === false ? [] : [true],
      )
    }
  })

  t.test(`${Kind.name} warns and continues if the trash can't be written`, async (t) => {
    const [folder, stateDirectory, peers] = [await emptyFolder(t), join(await emptyFolder(t), 'file'), new Peers()]
    const a = peers.add('a')
    a.set('file:x', { data: '1', time: 1 })
    const warnings = await captureWarnings(async () => {
      await using share = await new Kind(peers.add('b').peer, folder, { stateDirectory }).ready()
      rmSync(stateDirectory, { recursive: true })
      writeFileSync(stateDirectory, '')
      a.set('file:x', { data: '2', time: 2 })
      await new Promise((resolve) => share.once('written', resolve))
    })
    t.match(warnings.join(), /cannot be copied to the trash/)
    t.strictSame(await filesOf(folder), { x: '2' })
  })

  t.test(`${Kind.name} rejects an invalid trash option`, async (t) => {
    for (const trash of [
      'folder',
      [],
      0,
      { maxAgeMS: Date.now() },
      { maxAge: 1 },
      { maxAgeMS: 30 },
      { maxSize: '1GB' },
    ]) {
      t.throws(() => new Kind(new Peers().add('a').peer, 'x', { trash: trash as never }), {
        code: 'ERR_OPTION',
        message: /trash/,
      })
    }
  })
}
