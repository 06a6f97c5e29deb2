import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { EmbeddedJobStore } from './job-store.js'

const log = createDebug('telepathine:queue')

/**
 * An operation that runs inside a transaction. To notify other processes of a change, it adds a line to `notices`. That
 * isn't needed for queued jobs, because the writer reports them automatically. If the transaction fails, the operation
 * has no effect and might run again.
 */
export type WriteOperation<T> = (jobStore: EmbeddedJobStore, now: number, notices: Set<string>) => T

export interface TransactionRunner {
  /** Runs a function in a transaction. Resolves when its changes are on disk. */
  transaction(act: () => void): Promise<unknown>
  /** Unix time in milliseconds. */
  wall(): number
  /** Defers `run` so that writes requested at about the same time can share a transaction. */
  soon(run: () => void): void
}

/**
 * LMDB's MDB_NOTFOUND error code. Under heavy load, a commit occasionally fails with this error, because LMDB modifies
 * its list of free pages (by splitting a record) while reading it. A retry is safe: nothing from the failed transaction
 * reaches the disk, and the next transaction rereads the list.
 */
const freeListErrorCode = -30_798

interface PendingWrite {
  readonly operation: WriteOperation<unknown>
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
  hasThrown: boolean
  /** The value that the operation returned or threw the last time it ran. */
  result: unknown
}

/**
 * Batches writes to a job store into transactions (group commit). Operations that are requested in the same event loop
 * iteration, or while a transaction is running, share the next transaction, because a disk sync takes as long for one
 * operation as for a thousand.
 */
export class BatchWriter {
  readonly #transactionRunner: TransactionRunner
  readonly #jobStore: EmbeddedJobStore
  readonly #notify: (notices: ReadonlySet<string>) => void
  #writes: PendingWrite[] = []
  #finalWrites: PendingWrite[] = []
  #writeLoop: Promise<void> | undefined
  /** The error with which new operations are rejected. Set once the writer is closed. */
  #closedError: TelepathineError | undefined

  /** @param notify called with each transaction's change notifications, after its operations have resolved */
  constructor(
    transactions: TransactionRunner,
    jobStore: EmbeddedJobStore,
    notify: (notices: ReadonlySet<string>) => void,
  ) {
    this.#transactionRunner = transactions
    this.#jobStore = jobStore
    this.#notify = notify
  }

  /** Rejects all subsequent operations. Resolves when the current transaction has finished. */
  async close(): Promise<void> {
    this.#closedError ??= new TelepathineError('ERR_QUEUE', 'the queue was closed')
    await this.#writeLoop
  }

  /**
   * Runs an operation in the next transaction.
   *
   * @throws Rejects with any error that the operation throws. If the transaction fails or the writer is closed, it
   *   rejects with a `TelepathineError` with code `ERR_QUEUE`, and the operation had no effect.
   */
  write<T>(operation: WriteOperation<T>): Promise<T> {
    return this.#enqueueWrite(this.#writes, operation)
  }

  /** Like {@link BatchWriter.write}, but runs the operation after all others in that transaction. */
  writeLast<T>(operation: WriteOperation<T>): Promise<T> {
    return this.#enqueueWrite(this.#finalWrites, operation)
  }

  #enqueueWrite<T>(writes: PendingWrite[], operation: WriteOperation<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      writes.push({
        operation,
        resolve: resolve as PendingWrite['resolve'],
        reject,
        hasThrown: false,
        result: undefined,
      })
      this.#writeLoop ??= new Promise((written) =>
        this.#transactionRunner.soon(() => void this.#writeAll().then(written)),
      )
    })
  }

  async #writeAll(): Promise<void> {
    while (this.#writes.length + this.#finalWrites.length > 0) {
      const writes = [...this.#writes, ...this.#finalWrites]
      this.#writes = []
      this.#finalWrites = []
      const notices = new Set<string>()
      let failure = await this.#transact(writes, notices)
      if (errorCodeOf(failure?.cause) === freeListErrorCode) failure = await this.#transact(writes, notices)
      for (const { resolve, reject, hasThrown, result } of writes) {
        if (failure !== undefined || hasThrown) reject(failure ?? result)
        else resolve(result)
      }
      if (notices.size > 0) this.#notify(notices)
      // Yield so that the callers that were just resumed can add their next operations to the next transaction.
      await new Promise<void>((resolve) => this.#transactionRunner.soon(resolve))
    }
    this.#writeLoop = undefined
  }

  /** Commits all operations together. If that fails, none of them takes effect, and the error is returned. */
  async #transact(writes: readonly PendingWrite[], notices: Set<string>): Promise<TelepathineError | undefined> {
    if (this.#closedError !== undefined) return this.#closedError
    try {
      await this.#transactionRunner.transaction(() => {
        const now = this.#transactionRunner.wall()
        notices.clear()
        this.#jobStore.beginTransaction(now)
        for (const operation of writes) runOperation(operation, this.#jobStore, now, notices)
        this.#jobStore.flush()
        for (const service of this.#jobStore.queuedJobNames) notices.add(`job ${service}`)
      })
      return undefined
    } catch (cause) {
      notices.clear()
      log('transaction: %O', cause)
      return new TelepathineError('ERR_QUEUE', `the queue cannot be written: ${String(cause)}`, { cause })
    }
  }
}

/** Runs an operation and captures any error, so that the other operations in the transaction can still succeed. */
function runOperation(pending: PendingWrite, jobStore: EmbeddedJobStore, now: number, notices: Set<string>): void {
  try {
    pending.result = pending.operation(jobStore, now, notices)
    pending.hasThrown = false
  } catch (error) {
    pending.result = error
    pending.hasThrown = true
  }
}
