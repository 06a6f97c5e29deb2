/** Tests recreating a synced directory on a file system that reuses inodes and doesn't record creation times. */
import fs, { chmodSync, mkdirSync, rmSync, type Stats, utimesSync, watch, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join, resolve } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { createSandbox } from 'sinon'
import t, { type Test } from 'tap'
import { FileSync } from '../../lib/files/index.js'
import { tempFilePrefix } from '../../lib/files/name.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

const onLinux = { skip: process.platform !== 'linux' && 'requires inotify' }
const files = { x: 'x', y: 'y', z: 'z' }

function has(folder: string, wanted: object): Promise<void> {
  return until(async () => isDeepStrictEqual(await filesOf(folder), wanted))
}

/**
 * Syncs `files` from `other` to `folder`. Stubs `stat()` for `folder`, so that its inode and birthtime don't reveal
 * that it was recreated.
 */
async function synced(t: Test, birthOf: (stats: Stats) => number = () => 0) {
  const [folder, other] = [await emptyFolder(t), await emptyFolder(t)]
  const sandbox = createSandbox()
  const { ino } = fs.statSync(folder)
  const disguise = <S extends Stats | undefined>(path: unknown, stats: S): S =>
    stats && resolve(String(path)) === folder ? Object.assign(stats, { ino, birthtimeMs: birthOf(stats) }) : stats
  const real = { stat: fs.promises.stat, statSync: fs.statSync }
  sandbox.stub(fs.promises, 'stat').callsFake(async (path) => disguise(path, await real.stat(path)))
  sandbox.stub(fs, 'statSync').callsFake((path, options) => disguise(path, real.statSync(path, options) as Stats))
  syncBuiltinESMExports()
  t.teardown(() => (sandbox.restore(), syncBuiltinESMExports()))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(other, name), text)
  const peers = new Peers()
  const start = (name: string, path: string) => {
    const started = new FileSync(peers.add(name).peer, path, { settleMS: 5 }).on('error', () => undefined)
    t.teardown(() => started.close())
    return started.ready()
  }
  await start('other', other)
  const sync = await start('own', folder)
  const [written, withdrawn] = [new Set<string>(), new Set<string>()]
  sync.on('written', (name) => written.add(name)).on('withdrawn', (name) => withdrawn.add(name))
  await has(folder, files)
  const recreate = (): void => {
    rmSync(folder, { recursive: true })
    mkdirSync(folder, { mode: 0o700 })
  }
  /** Waits until each file has been either restored or deleted. */
  const handled = async (count: number): Promise<void> => {
    written.clear()
    await until(() => written.size + withdrawn.size >= count)
  }
  return { folder, other, sync, sandbox, recreate, handled, withdrawn }
}

for (const [kind, birthOf] of [
  ['0', () => 0],
  ['the ctime', ({ ctimeMs }: Stats) => ctimeMs],
] as const) {
  t.test(`if birthtime is ${kind}, recreating the synced directory isn't synced as a deletion`, onLinux, async (t) => {
    const { folder, recreate, handled, withdrawn } = await synced(t, birthOf)
    recreate()
    writeFileSync(join(folder, 'x'), 'x')
    await handled(2)
    t.same([...withdrawn], [])
  })

  t.test(`if birthtime is ${kind}, a recreated directory is detected despite an event overflow`, onLinux, async (t) => {
    const { folder, recreate, handled, withdrawn } = await synced(t, birthOf)
    // Overflows the inotify queue, which holds 16,384 events and merges consecutive identical ones.
    for (let i = 0; i < 17_000; i++) utimesSync(join(folder, i % 2 === 0 ? 'x' : 'y'), i, i)
    recreate()
    await handled(3)
    t.same([...withdrawn], [])
  })

  t.test(`if birthtime is ${kind}, close() doesn't sync a recreated directory as deleted`, onLinux, async (t) => {
    const { sync, recreate, withdrawn } = await synced(t, birthOf)
    recreate()
    await sync.close()
    t.same([...withdrawn], [])
  })

  t.test(`if birthtime is ${kind}, a deletion is synced even if directory timestamps change`, onLinux, async (t) => {
    const { folder, other } = await synced(t, birthOf)
    rmSync(join(folder, 'x'))
    utimesSync(folder, 1, 1)
    await t.resolves(has(other, { y: 'y', z: 'z' }))
  })
}

for (const code of ['ENOSPC', 'EACCES']) {
  t.test(`a recreated directory deletes nothing if the probe file fails with ${code}`, onLinux, async (t) => {
    const { other, sandbox, recreate, handled, withdrawn } = await synced(t)
    recreate()
    sandbox.stub(fs, 'writeFileSync').throws(new Error(code))
    syncBuiltinESMExports()
    await handled(3)
    t.strictSame([[...withdrawn], await filesOf(other)], [[], files])
  })
}

t.test("syncs deletions from an unchanged directory even if it can't write a probe file", onLinux, async (t) => {
  const { folder, sandbox, handled, withdrawn } = await synced(t)
  for (const name of Object.keys(files)) rmSync(join(folder, name))
  sandbox.stub(fs, 'writeFileSync').throws(new Error('ENOSPC'))
  syncBuiltinESMExports()
  await handled(3)
  t.same([...withdrawn].sort(), Object.keys(files))
})

t.test("doesn't write a probe file to check the directory when no file is missing", onLinux, async (t) => {
  const { folder, other } = await synced(t)
  const names: string[] = []
  const watcher = watch(folder, (_, name) => names.push(String(name)))
  t.teardown(() => watcher.close())
  chmodSync(folder, 0o700)
  writeFileSync(join(folder, 'new'), '')
  await has(other, { ...files, new: '' })
  t.notOk(names.some((name) => name.startsWith(tempFilePrefix)))
})
