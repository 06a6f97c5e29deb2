import { mkdir, readdir, realpath, rename, rm, stat, statfs } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'
import { redactedError } from '../../common/arguments.js'
import { TelepathineError } from '../../common/errors.js'
import type { KeyPart, Table, TableRange } from '../embedded/table.js'
import { hideFromOthers } from './permissions.js'
import { type Database, transact, verifyBatches } from './transaction.js'

const log = createDebug('telepathine:queue')

/** Counts backups to give each a unique temporary directory, because several may have the same destination. */
let backupCount = 0

/** Runs a function while no other process opens the directory or commits; see `open-coordinator.ts`. */
type RunExclusive = <T>(act: () => T) => Promise<T>

/**
 * An LMDB environment, which is a database directory that this process has open.
 *
 * A process must not open the same directory twice. The second open would open and close the lock file, which makes the
 * operating system release *all* of the process's locks on that file. The next process to open the directory would then
 * assume that it is the first, and reinitialize the write lock.
 *
 * LMDB fails permanently (MDB_PANIC) if it can't write the meta page, which identifies the last transaction. That
 * happens when a copy-on-write file system is full. The environment must then be reopened.
 */
export class Environment implements Table {
  readonly #openDatabase: () => Database
  #database: Database
  /** The current transaction, or the last one. */
  #lastTransaction: Promise<unknown> = Promise.resolve()
  /** The error that made LMDB unusable, or undefined while it works. */
  #fatalError: TelepathineError | undefined
  #pendingReopen: Promise<void> | undefined
  /** The in-flight backups. LMDB crashes the process if the database is closed during one. */
  readonly #backups = new Set<Promise<void>>()
  #isClosed = false
  /** Whether a test write has shown that lmdb-js batches work as expected, normally during `openQueue`. */
  #areBatchesVerified = false

  constructor(open: () => Database) {
    this.#openDatabase = open
    this.#database = open()
  }

  /** Makes subsequent reads see everything that other processes have written so far. */
  refresh(): void {
    this.#getDatabase().resetReadTxn()
  }

  /**
   * Releases the snapshot used by the latest reads. No process can reuse a database page while a snapshot refers to it.
   * lmdb-js releases snapshots only from a timer, which doesn't fire while the event loop is blocked.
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

  /**
   * Runs a function in a write transaction. Transactions run one at a time, because a transaction that started after a
   * fatal LMDB error would never finish.
   */
  async transaction(act: () => void): Promise<void> {
    const before = this.#lastTransaction
    const transaction = before.then(() => this.#transact(act))
    this.#lastTransaction = transaction.catch(() => undefined)
    return transaction
  }

  /**
   * Copies the database to a directory, which appears atomically once the copy is complete.
   *
   * @throws Rejects with a `TelepathineError` with code `ERR_OPTION` if the directory isn't empty. System errors are
   *   propagated.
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
      await hideFromOthers(join(temporary, 'data.mdb'))
      await rename(temporary, dir)
    } catch (error) {
      await rm(temporary, { recursive: true, force: true })
      throw error
    }
  }

  /** Reopens the environment if LMDB has failed. */
  reopen(runExclusive: RunExclusive): Promise<void> {
    if (this.#fatalError === undefined) return Promise.resolve()
    return (this.#pendingReopen ??= this.#reopen(runExclusive).finally(() => (this.#pendingReopen = undefined)))
  }

  /** Closes the environment, after waiting for any backups that have started copying. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#pendingReopen?.catch(() => undefined)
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
      this.#areBatchesVerified ||= await verifyBatches(database)
      if (this.#areBatchesVerified) await transact(database, act)
      else database.transactionSync(act)
    } catch (error) {
      const cause = await getCommitError(error)
      // Test whether LMDB is still usable. The error code doesn't tell, because ENOSPC and EIO can be either fatal or
      // recoverable.
      if (!isUsable(database)) {
        this.#fatalError = new TelepathineError('ERR_QUEUE', `the queue is being reopened: ${String(cause)}`, { cause })
      }
      throw cause
    }
  }

  async #reopen(runExclusive: RunExclusive): Promise<void> {
    await this.#closeDatabase()
    this.#database = await runExclusive(this.#openDatabase)
    this.#fatalError = undefined
  }

  #getDatabase(): Database {
    if (this.#fatalError !== undefined) throw this.#fatalError
    return this.#database
  }
}

/**
 * Resolves to the cause of a failed commit. lmdb-js reports it in a second promise, whose rejection would crash the
 * process if it weren't handled.
 */
async function getCommitError(error: unknown): Promise<unknown> {
  const { commitError } = error as { commitError?: Promise<never> }
  return commitError === undefined ? error : commitError.catch((cause: unknown) => cause)
}

/** Tests whether LMDB still works by reading a key, because reads also fail after a fatal error. */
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

/** A reference-counted handle to an environment that is shared within this process. */
export interface EnvironmentHandle {
  readonly environment: Environment
  /** Releases this handle. Releasing the last one closes the environment. */
  close(): Promise<void>
}

interface SharedEnvironment {
  readonly environment: Promise<Environment>
  refCount: number
}

/** The open environments, by directory. */
const openEnvironments = new Map<string, SharedEnvironment>()
/** Environments that are being closed. */
const closingEnvironments = new Map<string, Promise<void>>()

/** Creates a directory if it is missing. Resolves to its real path, which is the same for all processes. */
export async function ensureDirectory(path: string): Promise<string> {
  await mkdir(path, { recursive: true, mode: 0o700 })
  return realpath(path)
}

/**
 * Rejects if there is no room for the lock file. LMDB creates it as a sparse file and writes to it through a memory
 * map, so a full disk would kill the process with SIGBUS.
 */
async function checkRoomForLock(dir: string): Promise<void> {
  const lock = await stat(join(dir, 'lock.mdb')).catch(() => undefined)
  if (lock && lock.blocks > 0) return
  const disk = await statfs(dir).catch(() => undefined)
  // File systems without a size report 0 for both.
  if (disk && disk.blocks > 0 && disk.bfree === 0)
    throw new TelepathineError('ERR_QUEUE', 'the disk is full: free some space, or use another directory')
}

/** Opens the environment in a directory, or shares it if this process already has it open. */
export async function openEnvironment(
  dir: string,
  open: () => Database,
  runExclusive: RunExclusive,
): Promise<EnvironmentHandle> {
  await checkRoomForLock(dir)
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
    // Call `runExclusive` even if this process already has the environment open, to wait for any other process that is
    // opening the directory right now. That process hasn't asked this new engine to pause its commits.
    if (!isFirst) await runExclusive(() => undefined)
    return { environment: await current.environment, close: leave }
  } catch (error) {
    await leave()
    throw error
  }
}
