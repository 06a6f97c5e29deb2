/**
 * Write transactions of LMDB that never hold the writers' lock while they wait for the event loop.
 *
 * The two kinds that lmdb-js offers do not fit. An asynchronous one takes the lock in a thread, and then waits for the
 * event loop: a blocked loop stops all other processes, and an exiting process never ends. A synchronous one blocks the
 * loop during the sync to disk, and for as long as a stopped process has the lock.
 *
 * So this module begins a batch, whose thread takes the lock, and waits a moment for that without leaving the present
 * turn of the event loop. The changes then join the transaction of the batch, which the thread commits by itself. If
 * the lock does not come in time, the batch stays empty. It ends once the lock has been free, and the next one begins.
 *
 * lmdb-js documents none of this, so {@link canJoinBatches} tries it before any job depends on it.
 */
import type { RootDatabase, TransactionFlags } from 'lmdb'
import { sleepSync } from '../../common/async/sleep-sync.js'
import { errorCodeOf, errorMessage } from '../../common/thrown.js'
import { warnOnce } from '../../common/warnings.js'
import type { KeyPart } from '../embedded/table.js'

export type Database = RootDatabase<unknown, KeyPart[]>

/** Options of the database that let a batch begin with its second operation, before its function has returned. */
export const batchOptions = { eventTurnBatching: false, batchStartThreshold: 1, txnStartThreshold: 1 } as const

/** How long each batch blocks the event loop while it waits for the lock, milliseconds. */
const lockTimeoutsMs = [2, 10, 50]
/** First pause between two looks at the lock. It grows with the time that has passed. */
const initialPollMs = 0.02
/** Neither abortable nor committed at once, so that it is a part of the batch. */
const joinFlags = 0 as TransactionFlags
/** A key that no row has. */
const nonexistentKey = ['absent']
/** The key of the counter that each trial raises. */
const trialCounterKey = ['trials']

/** Runs a function in a transaction. Resolves when its changes are on disk. Callers MUST run one at a time. */
export async function transact(database: Database, act: () => void): Promise<void> {
  if (await tryBatches(database, act)) return
  // the threads of Node.js are busy, or other processes were always faster; either way the lock has just been free
  database.transactionSync(act)
}

/**
 * Whether a write joins a batch as {@link transact} assumes; warns if not. Undefined if the lock did not come in time,
 * which proves nothing. Rejects if the disk fails.
 */
export async function canJoinBatches(database: Database): Promise<boolean | undefined> {
  const stored = (): number => Number(database.get(trialCounterKey) ?? 0)
  let written = Infinity
  try {
    const hasRun = await tryBatches(database, () => {
      written = stored() + 1
      void database.put(trialCounterKey, written)
      if (stored() !== written) throw new Error('a transaction does not read its own write')
    })
    if (!hasRun) return undefined
    database.resetReadTxn()
    if (stored() < written) throw new Error('a batch ends without the write that has joined it')
    return true
  } catch (error) {
    if (typeof errorCodeOf(error) === 'number' || 'commitError' in Object(error)) throw error
    const message =
      `this version of lmdb behaves unexpectedly (${errorMessage(error)}), so a queue in a directory blocks the event ` +
      'loop while it writes: install lmdb 3.5.9'
    warnOnce('lmdb batches', message, 'ERR_QUEUE')
    return false
  }
}

/** Resolves to whether the function has run. */
async function tryBatches(database: Database, act: () => void): Promise<boolean> {
  for (const waitMs of lockTimeoutsMs) if (await tryBatch(database, act, waitMs)) return true
  return false
}

async function tryBatch(database: Database, act: () => void, waitMs: number): Promise<boolean> {
  let outcome: { readonly error: unknown } | boolean = false
  await database.batch(() => {
    void database.remove(nonexistentKey)
    void database.remove(nonexistentKey)
    // an error that left the batch would leave its promise unhandled
    try {
      outcome = hasLockWithin(database, waitMs)
      if (outcome) database.transactionSync(act, joinFlags)
    } catch (error) {
      outcome = { error }
    }
  })
  if (typeof outcome === 'boolean') return outcome
  throw (outcome as { readonly error: unknown }).error
}

/** Throws if the batch has not begun, as with an lmdb-js that ignores {@link batchOptions}. */
function hasLockWithin(database: Database, ms: number): boolean {
  for (const startedAt = performance.now(); database.getWriteTxnId() === 0;) {
    const elapsedMs = performance.now() - startedAt
    if (elapsedMs >= ms) return false
    sleepSync(initialPollMs + elapsedMs / 64)
  }
  return true
}
