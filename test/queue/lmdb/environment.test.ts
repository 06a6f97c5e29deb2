import fs, { mkdtemp, readdir, realpath, rm } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as lmdb from 'lmdb'
import t, { type Test } from 'tap'
import { Environment, openEnvironment } from '../../../lib/queue/lmdb/environment.js'
import { batchOptions, type Database } from '../../../lib/queue/lmdb/transaction.js'
import { openQueue } from '../../../lib/work/index.js'
import { fillMeta } from '../fixtures/full-meta.js'

t.test('each read releases its LMDB snapshot, so that free pages can be reused', async (t) => {
  const path = await realpath(await mkdtemp(join(tmpdir(), 'telepathine-queue-')))
  const database: Database = lmdb.open({ path, noSubdir: false, overlappingSync: false, ...batchOptions })
  const share = await openEnvironment(
    path,
    () => database,
    async (act) => act(),
  )
  t.teardown(() => share.close().then(() => rm(path, { recursive: true, force: true })))
  await using queue = await openQueue(`file:${path}`)
  const store = queue.store('s')
  const reads = [
    () => store.update('k', () => 1),
    () => store.update('k', (old) => old),
    () => store.get('k'),
    () => store.keys().next(),
    () => queue.engine.depths(),
    () => queue.engine.outcome('token'),
  ]
  for (const read of reads) {
    await read()
    // LMDB lists each reader with its snapshot's transaction ID, or a dash if it has no snapshot.
    t.match(database.readerList(), /txnid\n(.* -\n)+$/)
  }
})

t.test('closing the environment rejects a backup that has not started copying', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  t.teardown(() => rm(folder, { recursive: true, force: true }))
  const open = (): Database => lmdb.open({ path: join(folder, 'queue'), noSubdir: false })
  const { environment, close } = await openEnvironment(folder, open, async (act) => act())
  await Promise.all([t.rejects(environment.backup(join(folder, 'copy')), { code: 'ERR_QUEUE' }), close()])
  t.strictSame(await readdir(folder), ['queue'])
})

t.test(
  'rejects reads and writes after a fatal LMDB error, until the environment is reopened',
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
    await t.rejects(write(3), { code: 'ERR_QUEUE', message: /being reopened: .*No space left on device/ })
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

/**
 * Opens an environment that contains a counter. `add` increments it in a transaction, and resolves to whether that
 * transaction was batched.
 */
async function counter(t: Test, change: (database: Database) => object, options: object = batchOptions) {
  const path = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  const database: Database = lmdb.open({ path, noSubdir: false, overlappingSync: false, ...options })
  const environment = new Environment(() => Object.assign(database, change(database)))
  t.teardown(() => environment.close().then(() => rm(path, { recursive: true, force: true })))
  const calls = t.capture(database, 'transactionSync', database.transactionSync.bind(database) as never)
  const count = (): number => Number(environment.get(['n']) ?? 0)
  const add = async (): Promise<boolean> => {
    await environment.transaction(() => void environment.put(['n'], count() + 1))
    return calls().at(-1)?.args.length === 2
  }
  return { database, add, count }
}

const otherVersions: Record<string, (database: Database) => object> = {
  'has no transaction IDs': () => ({ getWriteTxnId: undefined }),
  'drops a transaction within a batch': (database) => {
    const run = database.transactionSync.bind(database)
    return { transactionSync: (act: () => void, flags?: number) => flags ?? run(act) }
  },
}
for (const [name, change] of Object.entries(otherVersions)) {
  t.test(`a write is rejected, and doesn't run, if the installed lmdb version ${name}`, async (t) => {
    const { add, count } = await counter(t, change)
    await t.rejects(add(), { code: 'ERR_QUEUE', message: /install lmdb 3/ })
    t.equal(count(), 0)
  })
}

t.test('a write is rejected if lmdb ignores the batch options', async (t) => {
  const { add } = await counter(t, () => ({}), {})
  await t.rejects(add(), { code: 'ERR_QUEUE', message: /install lmdb 3/ })
})

t.test('write batching resumes after a batch fails to get the write lock in time', async (t) => {
  const { database, add } = await counter(t, () => ({ getWriteTxnId: () => 0 }))
  t.equal(await add(), false)
  Reflect.deleteProperty(database, 'getWriteTxnId')
  const joined = []
  for (let round = 0; round < 8; round++) joined.push(await add())
  t.ok(joined.includes(true))
})

t.test('a full disk rejects a new queue before LMDB maps its lock file, but not an existing queue', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  await (await openQueue(`file:${folder}/old`)).close()
  const { statfs } = fs
  Object.assign(fs, { statfs: async () => ({ blocks: 100, bfree: 0 }) })
  syncBuiltinESMExports()
  t.teardown(async () => {
    Object.assign(fs, { statfs })
    syncBuiltinESMExports()
    await rm(folder, { recursive: true, force: true })
  })
  const openAndClose = async (name: string) => (await openQueue(`file:${folder}/${name}`)).close()
  await t.rejects(openAndClose('new'), { code: 'ERR_QUEUE', message: /the disk is full/ })
  await t.resolves(openAndClose('old'))
})
