import fs, { mkdirSync, renameSync, rmSync, type Stats, statSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join, resolve } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { createSandbox } from 'sinon'
import t, { type Test } from 'tap'
import { FileSync } from '../../lib/files/index.js'
import { emptyFolder, filesOf, trashed } from '../files/fixtures/disk.js'
import { Peers } from '../files/fixtures/peers.js'
import { until } from '../fixtures/until.js'

const onLinux = { skip: process.platform !== 'linux' && 'requires inotify' }
const files = { x: 'x', y: 'y', z: 'z' }

/**
 * Syncs `files` between two peers, and recreates one peer's directory on a file system that has no creation times and
 * reuses free inodes. Resolves once that peer has either restored or withdrawn each file.
 */
async function recreate(t: Test, { isMovedAway }: { isMovedAway: boolean }) {
  const [parent, other, stateDirectory] = [await emptyFolder(t), await emptyFolder(t), await emptyFolder(t)]
  const folder = join(parent, 'synced')
  mkdirSync(folder, { mode: 0o700 })
  const { ino } = statSync(folder)
  const disguise = <S extends Stats | undefined>(path: unknown, stats: S): S =>
    stats && resolve(String(path)) === folder
      ? Object.assign(stats, { birthtimeMs: 0 }, !isMovedAway && { ino })
      : stats
  const sandbox = createSandbox()
  const real = { stat: fs.promises.stat, statSync: fs.statSync }
  sandbox.stub(fs.promises, 'stat').callsFake(async (path) => disguise(path, await real.stat(path)))
  sandbox.stub(fs, 'statSync').callsFake((path, options) => disguise(path, real.statSync(path, options) as Stats))
  syncBuiltinESMExports()
  t.teardown(() => (sandbox.restore(), syncBuiltinESMExports()))

  for (const [name, text] of Object.entries(files)) writeFileSync(join(other, name), text)
  const peers = new Peers()
  const start = (name: string, path: string, options = {}) => {
    const sync = new FileSync(peers.add(name).peer, path, { settleMS: 5, ...options }).on('error', () => undefined)
    t.teardown(() => sync.close())
    return sync.ready()
  }
  await start('other', other, { stateDirectory })
  const sync = await start('own', folder)
  await until(async () => isDeepStrictEqual(await filesOf(folder), files))

  const [written, withdrawn] = [new Set<string>(), new Set<string>()]
  sync.on('written', (name) => written.add(name)).on('withdrawn', (name) => withdrawn.add(name))
  if (isMovedAway) renameSync(folder, join(parent, 'old'))
  else rmSync(folder, { recursive: true })
  mkdirSync(folder, { mode: 0o700 })
  // The probe file that would identify the new directory can't be written.
  sandbox.stub(fs, 'writeFileSync').throws(new Error('ENOSPC'))
  syncBuiltinESMExports()
  await until(() => written.size === 3 || withdrawn.size === 3)
  return { other, stateDirectory, withdrawn: [...withdrawn].sort() }
}

t.test('known issue: Recreated directory deletes files', onLinux, async (t) => {
  await t.test('if the old directory is deleted', async (t) => {
    const { other, stateDirectory, withdrawn } = await recreate(t, { isMovedAway: false })
    t.strictSame(withdrawn, ['x', 'y', 'z'], 'the missing files are treated as deletions')
    await t.resolves(
      until(async () => isDeepStrictEqual(await filesOf(other), {})),
      'the other peer deletes them',
    )
    t.strictSame(await trashed(stateDirectory), ['x=x', 'y=y', 'z=z'], 'they can be restored from its trash')
  })
  await t.test('if the old directory is moved away', async (t) => {
    const { other, withdrawn } = await recreate(t, { isMovedAway: true })
    t.strictSame([withdrawn, await filesOf(other)], [[], files], 'the other peer keeps its files')
  })
})
