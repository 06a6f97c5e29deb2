import { mkdir, readdir, realpath, rename, rm } from 'node:fs/promises'
import { resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'
import { redactedError } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import type { KeyPart, Table, TableRange } from '../embedded/table.js'
import { canJoinBatches, type Database, transact } from './transaction.js'

const log = createDebug('telepathine:queue')

/** Numbers the temporary folders of backups, of which several may have the same target. */
let backupCount = 0

/** Runs a function while no other process opens the folder or commits; see `open-coordinator.ts`. */
type RunExclusive = <T>(act: () => T) => Promise<T>

/**
 * An LMDB environment: a folder that this process has open.
 *
 * A process must not open a folder twice. The second opening opens and closes the lock file, and the operating system
 * then releases *all* locks that the process has on it. The next process to open the folder takes itself for the first
 * one, and creates the writers' lock anew.
 *
 * LMDB fails for good (MDB_PANIC) when it cannot write the meta page, which names the last transaction. That happens on
 * a full disk whose file system copies on write. The folder has to be opened again then.
 */
export class Environment implements Table {
  readonly #open: () => Database
  #database: Database
  /** The current transaction, or the last one. */
  #lastTransaction: Promise<unknown> = Promise.resolve()
  /** Why LMDB failed; undefined while it works. */
  #fatalError: TelepathineError | undefined
  #reopening: Promise<void> | undefined
  /** Copies under way. LMDB crashes the process if the database is closed during one. */
  readonly #backups = new Set<Promise<void>>()
  #isClosed = false
  /** Undefined until a trial has decided it, normally before the transaction of `openQueue`. */
  #canJoinBatches: boolean | undefined

  constructor(open: () => Database) {
    this.#open = open
    this.#database = open()
  }

  /** Makes later reads see what other processes have written by now. */
  refresh(): void {
    this.#getDatabase().resetReadTxn()
  }

  /**
   * Ends the snapshot of the last reads. No process can reuse a page while a snapshot lasts, and lmdb-js ends it only
   * by a timer, which a blocked event loop does not run.
   */
  releaseSnapshot(): void {
    if (this.#fatalError === undefined) this.#database.resetReadTxn()
  }

  get(key: KeyPart[]): unknown {
    return this.#getDatabase().get(key)
  }

  put(key: KeyPart[], value: unknown): unknown {
    return this.#database.put(key, value)
  }

  remove(key: KeyPart[]): unknown {
    return this.#database.remove(key)
  }

  getRange(range: TableRange): Iterable<{ key: unknown; value: unknown }> {
    return this.#getDatabase().getRange(range)
  }

  /** Runs transactions one at a time: one that begins after LMDB has failed would never end. */
  async transaction(act: () => void): Promise<void> {
    const before = this.#lastTransaction
    const transaction = before.then(() => this.#transact(act))
    this.#lastTransaction = transaction.catch(() => undefined)
    return transaction
  }

  /**
   * Copies the database to a folder, which appears complete or not at all.
   *
   * @throws TelepathineError by rejection: `ERR_OPTION` if the folder has files in it. System errors are passed on.
   */
  async backup(path: string): Promise<void> {
    const dir = resolve(path)
    const found = await readdir(dir).catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOENT') return []
      throw error
    })
    if (found.length > 0) {
      throw redactedError('ERR_OPTION', `backup directory must be new or empty, got ${dir}, which contains ${found[0]}`)
    }
    const temporary = `${dir}.${process.pid}-${++backupCount}.tmp`
    try {
      await mkdir(temporary, { recursive: true, mode: 0o700 })
      await this.#copyTo(temporary)
      await rename(temporary, dir)
    } catch (error) {
      await rm(temporary, { recursive: true, force: true })
      throw error
    }
  }

  /** Opens the folder again if LMDB has failed. */
  reopen(runExclusive: RunExclusive): Promise<void> {
    if (this.#fatalError === undefined) return Promise.resolve()
    return (this.#reopening ??= this.#reopen(runExclusive).finally(() => (this.#reopening = undefined)))
  }

  /** Waits for the backups that have begun to copy. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#reopening?.catch(() => undefined)
    await this.#closeDatabase()
  }

  async #copyTo(dir: string): Promise<void> {
    if (this.#isClosed) throw new TelepathineError('ERR_QUEUE', 'the queue was closed')
    const copy = this.#getDatabase().backup(dir, true)
    this.#backups.add(copy)
    await copy.finally(() => this.#backups.delete(copy))
  }

  async #closeDatabase(): Promise<void> {
    await Promise.allSettled(this.#backups)
    await this.#database.close()
  }

  async #transact(act: () => void): Promise<void> {
    const database = this.#getDatabase()
    try {
      this.#canJoinBatches ??= await canJoinBatches(database)
      if (this.#canJoinBatches === true) await transact(database, act)
      else database.transactionSync(act)
    } catch (error) {
      const cause = await getCommitError(error)
      // the code does not say whether LMDB still works: ENOSPC and EIO occur in both cases
      if (!isUsable(database)) {
        this.#fatalError = new TelepathineError('ERR_QUEUE', `the queue is being reopened: ${String(cause)}`, { cause })
      }
      throw cause
    }
  }

  async #reopen(runExclusive: RunExclusive): Promise<void> {
    await this.#closeDatabase()
    this.#database = await runExclusive(this.#open)
    this.#fatalError = undefined
  }

  #getDatabase(): Database {
    if (this.#fatalError !== undefined) throw this.#fatalError
    return this.#database
  }
}

/** lmdb-js reports why a commit failed in a second promise. Its rejection ends the process unless it is handled. */
async function getCommitError(error: unknown): Promise<unknown> {
  const { commitError } = error as { commitError?: Promise<never> }
  return commitError === undefined ? error : commitError.catch((cause: unknown) => cause)
}

/** Once LMDB has failed, reads fail as well. */
function isUsable(database: Database): boolean {
  try {
    database.resetReadTxn()
    database.get(['format'])
    database.resetReadTxn()
    return true
  } catch (error) {
    log('%O', error)
    return false
  }
}

/** One of several uses of an environment in this process. */
export interface EnvironmentHandle {
  readonly environment: Environment
  /** The last share to close closes the environment. */
  close(): Promise<void>
}

interface SharedEnvironment {
  readonly environment: Promise<Environment>
  refCount: number
}

/** Open environments by folder. */
const openEnvironments = new Map<string, SharedEnvironment>()
/** Environments that are being closed. */
const closingEnvironments = new Map<string, Promise<void>>()

/** Creates the folder if it is missing. Resolves to its real path, which is the same for all processes. */
export async function ensureDirectory(path: string): Promise<string> {
  await mkdir(path, { recursive: true, mode: 0o700 })
  return realpath(path)
}

/** Opens a folder, or shares the environment if this process has it open. */
export async function openEnvironment(
  dir: string,
  open: () => Database,
  runExclusive: RunExclusive,
): Promise<EnvironmentHandle> {
  await closingEnvironments.get(dir)
  let known = openEnvironments.get(dir)
  const isFirst = known === undefined
  if (known === undefined)
    openEnvironments.set(dir, (known = { environment: runExclusive(() => new Environment(open)), refCount: 0 }))
  const current = known
  current.refCount++
  const leave = async (): Promise<void> => {
    if (--current.refCount > 0) return
    openEnvironments.delete(dir)
    const closed = current.environment.then(
      (environment) => environment.close(),
      () => undefined,
    )
    closingEnvironments.set(
      dir,
      closed.catch(() => undefined).finally(() => closingEnvironments.delete(dir)),
    )
    await closed
  }
  try {
    // a new user waits as well: a process that is opening the folder now did not ask it to hold its commits
    if (!isFirst) await runExclusive(() => undefined)
    return { environment: await current.environment, close: leave }
  } catch (error) {
    await leave()
    throw error
  }
}
