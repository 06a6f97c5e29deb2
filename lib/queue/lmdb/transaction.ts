/**
 * LMDB write transactions that never hold the write lock while waiting for the event loop.
 *
 * Neither kind that lmdb-js offers is suitable. An asynchronous transaction takes the lock in a background thread and
 * then waits for the event loop, so a blocked loop stalls all other processes, and an exiting process hangs. A
 * synchronous transaction blocks the loop during the disk sync, and for as long as a suspended process holds the lock.
 *
 * This module therefore starts a batch, whose background thread takes the lock, and briefly waits for that without
 * yielding to the event loop. The changes then join the batch's transaction, which the thread commits on its own. If
 * the lock isn't acquired in time, the batch stays empty and finishes once the lock becomes free, and another batch is
 * started.
 *
 * None of this is documented by lmdb-js, so {@link verifyBatches} tests it before any job depends on it.
 */
import type { RootDatabase, TransactionFlags } from 'lmdb'
import { sleepSync } from '../../common/async/sleep-sync.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import type { KeyPart } from '../embedded/table.js'

export type Database = RootDatabase<unknown, KeyPart[]>

/**
 * Database options that make an lmdb-js batch start as soon as its second operation is queued, before its callback has
 * returned.
 */
export const batchOptions = { eventTurnBatching: false, batchStartThreshold: 1, txnStartThreshold: 1 } as const

/**
 * How long each successive attempt at a transaction may block the event loop while waiting for the write lock, in ms.
 */
const lockTimeoutsMs = [2, 10, 50]
/** The initial interval for polling the write lock. It grows with the elapsed time. */
const initialPollIntervalMs = 0.02
/**
 * Transaction flags that make a synchronous transaction part of the enclosing lmdb-js batch. They turn off both the
 * ability to abort it and its immediate commit.
 */
const joinBatchFlags = 0 as TransactionFlags
/** A key that is never stored. Removing it is a no-op that starts a batch. */
const nonexistentKey = ['absent']
/** The key of the counter that each test write increments. */
const testWriteCounterKey = ['trials']

/** Runs a function in a transaction. Resolves when its changes are on disk. Callers MUST run one at a time. */
export async function transact(database: Database, act: () => void): Promise<void> {
  if (await tryBatchWithRetries(database, act)) return
  // No lmdb-js batch got the write lock in time, because Node.js's thread pool is busy or other processes kept
  // acquiring the lock first. Either way, the lock was free a moment ago, so fall back to a synchronous transaction.
  database.transactionSync(act)
}

/**
 * Verifies that a synchronous write becomes part of an lmdb-js batch, as {@link transact} assumes. Resolves to false if
 * the write lock wasn't acquired in time, which is inconclusive.
 *
 * @throws Rejects with a disk error, or with `ERR_QUEUE` if the installed lmdb-js behaves differently.
 */
export async function verifyBatches(database: Database): Promise<boolean> {
  const stored = (): number => Number(database.get(testWriteCounterKey) ?? 0)
  let written = Infinity
  try {
    const hasRun = await tryBatchWithRetries(database, () => {
      written = stored() + 1
      void database.put(testWriteCounterKey, written)
      if (stored() !== written) throw new Error('a transaction does not read its own write')
    })
    if (!hasRun) return false
    database.resetReadTxn()
    if (stored() < written) throw new Error('a batch ends without the write that has joined it')
    return true
  } catch (error) {
    if (typeof errorCodeOf(error) === 'number' || 'commitError' in Object(error)) throw error
    const message = `the installed version of lmdb is not supported (${errorMessage(error)}): install lmdb 3.5.9`
    throw new TelepathineError('ERR_QUEUE', message, { cause: error })
  }
}

/**
 * Tries to run a function inside an lmdb-js batch, with increasing timeouts for acquiring the write lock. Resolves to
 * whether the function ran.
 */
async function tryBatchWithRetries(database: Database, act: () => void): Promise<boolean> {
  for (const waitMs of lockTimeoutsMs) if (await tryBatch(database, act, waitMs)) return true
  return false
}

async function tryBatch(database: Database, act: () => void, waitMs: number): Promise<boolean> {
  let outcome: { readonly error: unknown } | boolean = false
  await database.batch(() => {
    void database.remove(nonexistentKey)
    void database.remove(nonexistentKey)
    // Catch errors here, because one that escaped from the callback would leave the batch's promise unhandled.
    try {
      outcome = waitForWriteLockSync(database, waitMs)
      if (outcome) database.transactionSync(act, joinBatchFlags)
    } catch (error) {
      outcome = { error }
    }
  })
  if (typeof outcome === 'boolean') return outcome
  throw (outcome as { readonly error: unknown }).error
}

/**
 * Blocks for up to `ms` until the batch has the write lock. Throws if the batch hasn't started, which happens if
 * lmdb-js ignores {@link batchOptions}.
 */
function waitForWriteLockSync(database: Database, ms: number): boolean {
  for (const startedAt = performance.now(); database.getWriteTxnId() === 0;) {
    const elapsedMs = performance.now() - startedAt
    if (elapsedMs >= ms) return false
    sleepSync(initialPollIntervalMs + elapsedMs / 64)
  }
  return true
}
