import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { extname, join } from 'node:path'
import { text } from 'node:stream/consumers'
import * as lmdb from 'lmdb'
import t, { type Test } from 'tap'
import { batchOptions, type Database, transact } from '../../../lib/queue/lmdb/transaction.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { childEnv, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { folder } from '../../work/fixtures/queued.js'

t.setTimeout(fileTimeoutMs)

function writer(t: Test, path: string, task: string) {
  const script = join(import.meta.dirname, `../fixtures/writing${extname(import.meta.url)}`)
  const child = spawn(process.execPath, [...loaderFlags, script, path, task], { env: childEnv() })
  t.teardown(() => child.kill('SIGKILL'))
  return child
}

function release(child: ChildProcess): void {
  child.stdin?.write('x')
}

function opened(t: Test, path: string): Database {
  const database: Database = lmdb.open({ path, noSubdir: false, overlappingSync: false, ...batchOptions })
  t.teardown(() => database.close())
  return database
}

t.test('a process that blocks its event loop during a write does not block other writers', async (t) => {
  const path = await folder(t)
  const queue = await openQueue(`file:${path}`)
  t.teardown(() => queue.close())
  const child = writer(t, path, 'block')
  for (let turns = 0; turns < 4; turns++) {
    await once(child.stdout, 'data')
    let isStored = false
    void queue.engine.putBlob('b', Uint8Array.of(turns), false).then(() => (isStored = true))
    await until(() => isStored).finally(() => release(child))
  }
  t.strictSame(await once(child, 'exit'), [0, null])
})

t.test('an uncaught error during a write crashes the process as usual', async (t) => {
  const child = writer(t, await folder(t), 'throw')
  const [printed, ended] = await Promise.all([text(child.stderr), once(child, 'exit')])
  t.match(printed, 'my own mistake')
  t.strictSame(ended, [1, null])
})

t.test('the event loop keeps running while another process holds the write lock', async (t) => {
  const path = await folder(t)
  const database = opened(t, path)
  const child = writer(t, path, 'hold')
  await once(child.stdout, 'data')
  const seen: unknown[] = []
  const written = transact(database, () => void seen.push(database.get(['held'])))
  for (let turn = 0; turn < 100; turn++) await new Promise((resolve) => setImmediate(resolve))
  t.strictSame(seen, [])
  release(child)
  await written
  t.strictSame(seen, [true])
})

t.test('commits on a background thread, or synchronously if no thread becomes available', async (t) => {
  const database = opened(t, await folder(t))
  const { transactionSync } = database as { transactionSync: (...args: unknown[]) => unknown }
  const calls = t.capture(database, 'transactionSync', transactionSync as never)
  const add = (): void => void database.put(['n'], Number(database.get(['n']) ?? 0) + 1)
  for (let round = 0; round < 5; round++) await transact(database, add)
  t.ok(calls().some(({ args }) => args.length === 2))
  t.capture(database, 'getWriteTxnId', () => 0)
  await transact(database, add)
  t.strictSame(
    calls().map(({ args }) => args.length),
    [1],
  )
  t.equal(database.get(['n']), 6)
  await t.rejects(
    transact(database, () => {
      throw new Error('no')
    }),
    { message: 'no' },
  )
})

t.test('closing a queue waits for its backup', async (t) => {
  const child = writer(t, await folder(t), 'backup')
  const [printed, ended] = await Promise.all([text(child.stdout), once(child, 'exit')])
  t.strictSame([printed, ended], ['copied\n', [0, null]])
})
