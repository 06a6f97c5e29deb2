import { mkdtemp, realpath, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as lmdb from 'lmdb'
import t from 'tap'
import { openEnvironment } from '../../../lib/queue/lmdb/environment.js'
import type { Database } from '../../../lib/queue/lmdb/transaction.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { contract } from '../fixtures/contract.js'
import type { TestQueue } from '../fixtures/workshop.js'

t.setTimeout(fileTimeoutMs)

/** Creates a queue whose instances share an LMDB environment with the `batch` method removed. */
async function newQueue(keep = 3_600_000): Promise<TestQueue> {
  const path = await realpath(await mkdtemp(join(tmpdir(), 'telepathine-queue-')))
  const open = (): Database => {
    const database: Database = lmdb.open({ path, noSubdir: false, overlappingSync: false })
    Reflect.set(database, 'batch', undefined)
    return database
  }
  const share = await openEnvironment(path, open, async (act) => act())
  return {
    open: () => openQueue(`file://${path}`, { keep }),
    remove: () => share.close().then(() => rm(path, { recursive: true, force: true })),
  }
}

t.test("a file queue passes the durable job contract tests without lmdb's batch() method", (t) =>
  contract(t, newQueue, { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }),
)
