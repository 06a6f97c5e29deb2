import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as lmdb from 'lmdb'
import t from 'tap'
import { openEnvironment } from '../../../lib/queue/lmdb/environment.js'
import { batchOptions, type Database } from '../../../lib/queue/lmdb/transaction.js'
import { fillMeta } from '../fixtures/full-meta.js'

t.test('users cannot install an older lmdb than the tests use', async (t) => {
  const text = await readFile(join(import.meta.dirname, '../../../package.json'), 'utf8')
  const { peerDependencies, devDependencies } = JSON.parse(text) as Record<string, { readonly lmdb: string }>
  t.equal(peerDependencies?.lmdb, devDependencies?.lmdb)
})

t.test('a backup that has not begun to copy is refused when its folder is closed', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  t.teardown(() => rm(folder, { recursive: true, force: true }))
  const open = (): Database => lmdb.open({ path: join(folder, 'queue'), noSubdir: false })
  const { environment, close } = await openEnvironment(folder, open, async (act) => act())
  await Promise.all([t.rejects(environment.backup(join(folder, 'copy')), { code: 'ERR_QUEUE' }), close()])
  t.strictSame(await readdir(folder), ['queue'])
})

t.test(
  'reads and writes are rejected after LMDB has failed, until the folder is opened again',
  {
    skip: process.platform !== 'linux' && 'LEFT OUT: only Linux has /dev/full',
  },
  async (t) => {
    const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
    t.teardown(() => rm(folder, { recursive: true, force: true }))
    const open = (): Database => lmdb.open({ path: folder, noSubdir: false, overlappingSync: false, ...batchOptions })
    const { environment, close } = await openEnvironment(folder, open, async (act) => act())
    const write = (value: number) => environment.transaction(() => void environment.put(['a'], value))
    await write(1)
    fillMeta(folder)
    await t.rejects(write(2), { code: 28 })
    await t.rejects(write(3), { code: 'ERR_QUEUE', message: /opened again: .*No space left on device/ })
    t.throws(() => environment.get(['a']), { code: 'ERR_QUEUE' })
    await t.rejects(
      environment.reopen(() => Promise.reject(new Error('busy'))),
      { message: 'busy' },
    )
    await t.rejects(write(4), { code: 'ERR_QUEUE' })
    await environment.reopen(async (act) => act())
    t.equal(environment.get(['a']), 1)
    await write(5)
    environment.refresh()
    t.equal(environment.get(['a']), 5)
    await close()
  },
)
