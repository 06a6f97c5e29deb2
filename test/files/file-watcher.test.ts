// Files are written synchronously, so that a watcher can't mistake a half-written file for one that has stopped
// changing.
import {
  appendFileSync,
  chmodSync,
  existsSync,
  mkdirSync,
  promises,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { mkdir, rm, symlink, utimes } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { stub, useFakeTimers } from 'sinon'
import t, { type Test } from 'tap'
import { WatchedTree } from '../../lib/files/watched-tree.js'
import { FileWatcher } from '../../lib/files/file-watcher.js'
import { until } from '../fixtures/until.js'
import { emptyFolder } from './fixtures/disk.js'

async function watching(t: Test, path: string, settleMs = 30) {
  const told: string[] = []
  const watch = await FileWatcher.open(path, settleMs, {
    onSettled: (name) => told.push(`settled ${name}`),
    onError: (error) => told.push(`failed ${error.message}`),
  })
  t.teardown(() => watch.close())
  return { watch, told }
}

function withoutPolls(t: Test) {
  const keepAlive = setInterval(() => undefined, 1_000)
  t.teardown(() => clearInterval(keepAlive))
  const clock = useFakeTimers({ toFake: ['setInterval', 'clearInterval'], shouldClearNativeTimers: true })
  t.teardown(() => clock.restore())
  return clock
}

t.test('reports existing files before open() resolves', async (t) => {
  const folder = await emptyFolder(t)
  await mkdir(join(folder, 'a/b'), { recursive: true })
  writeFileSync(join(folder, 'a/b/c.txt'), 'c')
  writeFileSync(join(folder, 'd'), '')
  await utimes(join(folder, 'd'), 1, 1)
  const { told } = await watching(t, folder)
  t.strictSame(told.sort(), ['settled a/b/c.txt', 'settled d'])
})

t.test('reports new, changed and deleted files by name without polling', async (t) => {
  withoutPolls(t)
  const folder = await emptyFolder(t)
  const { told } = await watching(t, folder)
  await mkdir(join(folder, 'ü'))
  writeFileSync(join(folder, 'ü/x'), '1')
  await until(() => told.includes('settled ü/x'))
  told.length = 0
  writeFileSync(join(folder, 'ü/x'), '22')
  await until(() => told.includes('settled ü/x'))
  told.length = 0
  await rm(join(folder, 'ü'), { recursive: true })
  await until(() => told.includes('settled ü/x'))
})

t.test('reports a file only after it stops changing', async (t) => {
  const folder = await emptyFolder(t)
  const { told } = await watching(t, folder, 250)
  for (let i = 0; i < 12; i++) {
    appendFileSync(join(folder, 'slow'), 'part ')
    t.strictSame(told, [], 'not before the last part')
    // Timers fire in order of expiry, so a write happens between any two checks, however slow the machine is.
    await sleep(50)
  }
  await until(() => told.length > 0)
  writeFileSync(join(folder, 'marker'), '')
  await until(() => told.includes('settled marker'))
  t.strictSame(told, ['settled slow', 'settled marker'], 'and once')
})

t.test('reports the last of many rapid changes, and a deletion that follows them', async (t) => {
  const folder = await emptyFolder(t)
  const path = join(folder, 'x')
  let last = ''
  const watch = await FileWatcher.open(folder, 1, {
    onSettled: () => void (last = existsSync(path) ? readFileSync(path, 'utf8') : 'gone'),
    onError: (error) => t.fail(error.message),
  })
  t.teardown(() => watch.close())
  for (let round = 0; round < 10; round++) {
    for (let i = 0; i < 4; i++) {
      writeFileSync(path, `${round} ${i}`)
      await sleep(10)
    }
    await until(() => last === `${round} 3`)
    rmSync(path)
    await until(() => last === 'gone')
  }
})

t.test('treats a replaced file as changed rather than deleted', async (t) => {
  const folder = await emptyFolder(t)
  writeFileSync(join(folder, 'x'), 'old')
  const found: boolean[] = []
  const watch = await FileWatcher.open(folder, 30, {
    onSettled: (name) => void (name === 'x' && found.push(existsSync(join(folder, 'x')))),
    onError: (error) => t.fail(error.message),
  })
  t.teardown(() => watch.close())
  found.length = 0
  renameSync(join(folder, 'x'), join(folder, 'x~'))
  // This 10 ms timer fires before the watcher's 30 ms timer, so the file is recreated before the removal could be
  // reported.
  await sleep(10)
  writeFileSync(join(folder, 'x'), 'new')
  await until(() => found.length > 0)
  t.notOk(found.includes(false))
})

t.test('watches a single file and reports it by name', async (t) => {
  const folder = await emptyFolder(t)
  writeFileSync(join(folder, 'one.txt'), '1')
  writeFileSync(join(folder, 'other.txt'), '1')
  const { told } = await watching(t, join(folder, 'one.txt'))
  t.strictSame(told, ['settled one.txt'])
  writeFileSync(join(folder, 'other.txt'), '22')
  writeFileSync(join(folder, 'one.txt'), '22')
  await until(() => told.length === 2)
  t.strictSame(told, ['settled one.txt', 'settled one.txt'])
})

t.test('ignores files in symlinked directories, and temporary files that are still being written', async (t) => {
  const home = await emptyFolder(t)
  await mkdir(join(home, 'outside'))
  await mkdir(join(home, 'in'))
  writeFileSync(join(home, 'outside/secret'), 's')
  await symlink(join(home, 'outside'), join(home, 'in/link'))
  const { told } = await watching(t, join(home, 'in'))
  writeFileSync(join(home, 'in/.telepathine-partial-x'), 'half')
  renameSync(join(home, 'in/.telepathine-partial-x'), join(home, 'in/whole'))
  await until(() => told.includes('settled whole'))
  t.notOk(
    told.some((line) => line.includes('secret') || line.includes('partial')),
    told.join(),
  )
})

t.test("open() rejects if the path doesn't exist", async (t) => {
  const folder = await emptyFolder(t)
  await t.rejects(watching(t, join(folder, 'none')), { code: 'ENOENT' })
})

t.test('reports changes made before close(), but not after', async (t) => {
  const folder = await emptyFolder(t)
  const { told, watch } = await watching(t, folder)
  const slower = await watching(t, folder, 150)
  writeFileSync(join(folder, 'a'), 'a')
  await watch.close()
  writeFileSync(join(folder, 'b'), 'b')
  await until(() => slower.told.includes('settled a') && slower.told.includes('settled b'))
  t.strictSame(told, ['settled a'])
})

t.test('supports a settleMS longer than the maximum setTimeout delay', async (t) => {
  const folder = await emptyFolder(t)
  const dayMs = 24 * 3_600_000
  const { told } = await watching(t, folder, 30 * dayMs)
  const clock = useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldClearNativeTimers: true })
  try {
    writeFileSync(join(folder, 'x'), 'x')
    const waits = () => until(() => clock.countTimers() > 0)
    await waits()
    clock.tick(29 * dayMs)
    t.equal(clock.countTimers(), 1, 'it is still waiting')
    await until(() => {
      clock.tick(dayMs)
      return told.length > 0
    })
    t.strictSame(told, ['settled x'])
  } finally {
    clock.restore()
  }
})

/**
 * Watches a directory with mode 700. Stubs `stat()` so that a replacement directory gets the same inode, as often
 * happens on ext4.
 */
async function withReusedInode(t: Test) {
  const clock = withoutPolls(t)
  const folder = await emptyFolder(t)
  for (const name of ['x', 'y']) writeFileSync(join(folder, name), name)
  const identity = { ino: statSync(folder).ino, birthtimeMs: 1, ctimeMs: 1 }
  const stat = stub(promises, 'stat').callsFake(async (path) => Object.assign(statSync(path), identity))
  syncBuiltinESMExports()
  t.teardown(() => (stat.restore(), syncBuiltinESMExports()))
  const onRootReplaced = stub()
  const watch = await FileWatcher.open(folder, 1, {
    onSettled: stub(),
    onError: (error) => t.error(error),
    onRootReplaced,
  })
  t.teardown(() => watch.close())
  identity.ctimeMs++
  await watch.checkRoot()
  const replace = (mode: number): void => {
    rmSync(folder, { recursive: true })
    mkdirSync(folder)
    chmodSync(folder, mode)
    identity.birthtimeMs = ++identity.ctimeMs
  }
  return { clock, folder, watch, replace, replaced: onRootReplaced }
}

const onLinux = { skip: process.platform !== 'linux' }

t.test('detects a replaced directory by its changed mode, even if the inode is reused', onLinux, async (t) => {
  const { folder, watch, replace, replaced } = await withReusedInode(t)
  chmodSync(folder, 0o750)
  await watch.checkRoot()
  t.equal(replaced.callCount, 0, 'a new mode alone replaces nothing')
  await watch.checkRoot()
  replace(0o755)
  await watch.checkRoot()
  t.equal(replaced.callCount, 1)
})

for (const polls of [0, 1]) {
  t.test(`detects a replaced directory after an event overflow (reused inode, ${polls} polls)`, onLinux, async (t) => {
    const { clock, folder, watch, replace, replaced } = await withReusedInode(t)
    const before = WatchedTree.eventCount
    // Overflows the inotify queue, which holds 16,384 events and merges consecutive identical ones.
    for (let i = 0; i < 17_000; i++) utimesSync(join(folder, i % 2 === 0 ? 'x' : 'y'), i, i)
    replace(0o700)
    await until(() => WatchedTree.eventCount >= before + 16_000)
    clock.tick(250 * polls)
    await watch.checkRoot()
    t.equal(replaced.callCount, 1)
  })
}
