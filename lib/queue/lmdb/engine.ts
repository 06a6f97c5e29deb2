/**
 * A queue in a local directory, stored with LMDB and driven by the engine in `lib/queue/embedded/engine.ts`. Every
 * process that uses the queue opens the directory itself. LMDB serializes writers with a lock that is recovered if its
 * holder dies.
 *
 * - `environment.ts` wraps the LMDB environment that this process has open, and `open-coordinator.ts` prevents commits
 *   while a process opens it.
 * - `queue-name.ts` keeps queues with different names from sharing the directory.
 * - `sibling-processes.ts` connects the processes to each other, using the sockets in `socket-directory.ts`.
 * - `transaction.ts` writes without making other processes wait for this process's event loop.
 */
import { unlink } from 'node:fs/promises'
import { join } from 'node:path'
import { errorCodeOf } from '../../common/thrown.js'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { explainWriteError } from '../../common/disk/unwritable.js'
import { TelepathineError } from '../../common/errors.js'
import { EmbeddedEngine, type EmbeddedHost } from '../embedded/engine.js'
import type { Engine, EngineBackup, EngineSettings } from '../engine.js'
import { anyQueueName } from '../file-url.js'
import { type Environment, type EnvironmentHandle, ensureDirectory, openEnvironment } from './environment.js'
import { fileMode, hideFromOthers } from './permissions.js'
import { claimQueueName } from './queue-name.js'
import { SiblingProcesses } from './sibling-processes.js'
import { TransactionGate } from './open-coordinator.js'
import { batchOptions, type Database } from './transaction.js'

const log = createDebug('telepathine:queue')

/**
 * Maximum number of processes that can have a queue open. Each takes 64 bytes in the lock file, which is allocated up
 * front.
 */
const maxProcesses = 4_096

/**
 * Opens a queue in a directory.
 *
 * @throws Rejects with a `TelepathineError` with code `ERR_OPTION` if the directory belongs to a queue with another
 *   name, or `ERR_QUEUE` if the queue can't be opened.
 */
export async function open(path: string, { name, keepMs }: EngineSettings): Promise<Engine> {
  const gate = new TransactionGate()
  let siblings: SiblingProcesses | undefined
  let handle: EnvironmentHandle | undefined
  try {
    const lmdb = await import('lmdb')
    const dir = await ensureDirectory(path)
    siblings = new SiblingProcesses(dir, gate)
    const { openCoordinator } = siblings
    await siblings.listen()
    const options = {
      path: dir,
      noSubdir: false,
      permissionsMode: fileMode,
      encoding: 'msgpack',
      maxReaders: maxProcesses,
      // A commit must be on disk before it becomes visible. With overlapping syncs, other processes could report an
      // outcome that a power failure then undoes. Without any sync, the meta page could reach the disk before the pages
      // that it refers to.
      overlappingSync: false,
      ...batchOptions,
    } as const
    handle = await openEnvironment(
      dir,
      (): Database => lmdb.open(options),
      (act) => openCoordinator.runExclusive(act),
    )
    // Files that were copied here, or that an earlier release created, can be world-readable.
    const paths = [join(dir, 'data.mdb'), join(dir, 'lock.mdb'), siblings.sockets.addressOf(siblings.id)]
    await Promise.all(paths.map(hideFromOthers))
    const host = new DirectoryHost(handle, siblings, gate)
    const storedName = name === anyQueueName ? name : await claimQueueName(host, name)
    if (storedName !== name) {
      const issue = `queue name must be "${storedName}" for the directory ${path}, got "${name}"`
      throw new TelepathineError('ERR_OPTION', `${issue}: pass that name, or use one directory for each queue`)
    }
    const engine = new LMDBEngine(host, keepMs)
    siblings.connectTo(await engine.register(), engine)
    return engine
  } catch (cause) {
    siblings?.close()
    await handle?.close().catch((error: unknown) => log('%O', error))
    if (errorCodeOf(cause) === 'ERR_MODULE_NOT_FOUND' || errorCodeOf(cause) === 'ERR_OPTION') throw cause
    const why = cause instanceof TelepathineError ? cause.message : explainWriteError(cause)
    throw new TelepathineError('ERR_QUEUE', `the queue in ${path} cannot be opened: ${why}`, { cause })
  }
}

class LMDBEngine extends EmbeddedEngine {
  readonly backup: EngineBackup

  constructor(dir: DirectoryHost, keepMs: number) {
    super(dir, keepMs)
    this.backup = {
      copyTo: async (path) => {
        this.checkOpen()
        await dir.table.backup(path)
      },
    }
  }
}

/** Connects the embedded engine to a queue directory that this process has open. */
class DirectoryHost implements EmbeddedHost {
  readonly table: Environment
  readonly process: string
  /** Always the system clock, because its times are compared with those of other processes. */
  readonly clock = systemClock
  readonly #handle: EnvironmentHandle
  readonly #siblings: SiblingProcesses
  readonly #gate: TransactionGate

  constructor(handle: EnvironmentHandle, siblings: SiblingProcesses, gate: TransactionGate) {
    this.table = handle.environment
    this.process = siblings.id
    this.#handle = handle
    this.#siblings = siblings
    this.#gate = gate
  }

  soon(run: () => void): void {
    setImmediate(run)
  }

  async transaction(act: () => void): Promise<void> {
    await this.#reopenIfFailed()
    return this.#gate.run(() => this.table.transaction(act)).finally(() => void this.#reopenIfFailed())
  }

  refresh(): void {
    this.table.refresh()
  }

  releaseSnapshot(): void {
    this.table.releaseSnapshot()
  }

  onReadError(): void {
    void this.#reopenIfFailed()
  }

  notify(lines: readonly string[]): void {
    this.#siblings.notify(`${lines.join('\n')}\n`)
  }

  async cleanUpProcess(process: string): Promise<void> {
    await unlink(this.#siblings.sockets.addressOf(process)).catch(() => undefined)
  }

  async close(): Promise<void> {
    // Close this process's socket only now, after the last transaction. A process that opens the queue uses the socket
    // to ask this process to pause its commits.
    this.#siblings.close()
    await this.#handle.close()
  }

  /** Reopens the environment if LMDB has failed. If that fails too, the next read or write retries it. */
  async #reopenIfFailed(): Promise<void> {
    try {
      await this.table.reopen((act) => this.#siblings.openCoordinator.runExclusive(act))
    } catch (error) {
      log('%O', error)
    }
  }
}
