import { createDebug } from '../../common/debug.js'
import { TelepathineError } from '../../common/errors.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { EmbeddedJobStore } from './job-store.js'

const log = createDebug('telepathine:queue')

/**
 * One step of a transaction. It adds to `notices` what other processes need to know, except for jobs that it
 * queues: the writer reports those. A step may run again after a failed transaction, which had no effect.
 */
export type WriteOperation<T> = (jobStore: EmbeddedJobStore, now: number, notices: Set<string>) => T

export interface Transactions {
  /** Runs a function in a transaction. Resolves when its changes are on disk. */
  transaction(act: () => void): Promise<unknown>
  /** Unix time in milliseconds. */
  wall(): number
  /** Calls `run` after the steps that are requested together with the current one. */
  soon(run: () => void): void
}

/**
 * MDB_NOTFOUND: under heavy load, LMDB rarely fails to commit, as it splits a record of its list of free pages while it
 * reads it. Nothing of the transaction is on disk then, and the next one reads the list anew.
 */
const freeListErrorCode = -30_798

interface PendingWrite {
  readonly operation: WriteOperation<unknown>
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
  hasThrown: boolean
  /** What its last run returned or threw. */
  result: unknown
}

/**
 * Writes to a job store in transactions. Steps requested in one turn of the event loop, or during a transaction,
 * share the next transaction: a sync to disk takes as long for one step as for a thousand.
 */
export class Writer {
  readonly #transactions: Transactions
  readonly #jobStore: EmbeddedJobStore
  readonly #notify: (notices: ReadonlySet<string>) => void
  #writes: PendingWrite[] = []
  #finalWrites: PendingWrite[] = []
  #writing: Promise<void> | undefined
  /** Set once the writer has ended. */
  #closedError: TelepathineError | undefined

  /** @param notify called after each transaction with its notices, once its steps have resolved */
  constructor(transactions: Transactions, jobStore: EmbeddedJobStore, notify: (notices: ReadonlySet<string>) => void) {
    this.#transactions = transactions
    this.#jobStore = jobStore
    this.#notify = notify
  }

  /** Rejects all further steps. Resolves when the current transaction has ended. */
  async close(): Promise<void> {
    this.#closedError ??= new TelepathineError('ERR_QUEUE', 'the queue was closed')
    await this.#writing
  }

  /**
   * Runs a step in the next transaction.
   *
   * @throws TelepathineError `ERR_QUEUE` by rejection if the step had no effect
   */
  write<T>(operation: WriteOperation<T>): Promise<T> {
    return this.#add(this.#writes, operation)
  }

  /** Like {@link Writer.write}, after all other steps of that transaction. */
  writeLast<T>(operation: WriteOperation<T>): Promise<T> {
    return this.#add(this.#finalWrites, operation)
  }

  #add<T>(writes: PendingWrite[], operation: WriteOperation<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      writes.push({
        operation,
        resolve: resolve as PendingWrite['resolve'],
        reject,
        hasThrown: false,
        result: undefined,
      })
      this.#writing ??= new Promise((written) => this.#transactions.soon(() => void this.#writeAll().then(written)))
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
      // callers that were waiting now request their next steps, which share the next transaction
      await new Promise<void>((resolve) => this.#transactions.soon(resolve))
    }
    this.#writing = undefined
  }

  /** Commits all steps together. If that fails, no step has an effect, and the error is returned. */
  async #transact(writes: readonly PendingWrite[], notices: Set<string>): Promise<TelepathineError | undefined> {
    if (this.#closedError !== undefined) return this.#closedError
    try {
      await this.#transactions.transaction(() => {
        const now = this.#transactions.wall()
        notices.clear()
        this.#jobStore.beginTransaction(now)
        for (const operation of writes) run(operation, this.#jobStore, now, notices)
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

/** Keeps the error of a step, so that the other steps of the transaction succeed. */
function run(pending: PendingWrite, jobStore: EmbeddedJobStore, now: number, notices: Set<string>): void {
  try {
    pending.result = pending.operation(jobStore, now, notices)
    pending.hasThrown = false
  } catch (error) {
    pending.result = error
    pending.hasThrown = true
  }
}
