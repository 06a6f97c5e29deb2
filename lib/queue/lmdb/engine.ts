/**
 * A queue in a folder on this machine, stored by LMDB; `lib/queue/embedded/engine.ts` is its engine. Every process that
 * uses the queue opens the folder itself. LMDB's writers take turns by a lock that survives their death.
 *
 * - `environment.ts` is the LMDB folder that this process has open; `opening.ts` prevents commits while one opens it
 * - `neighbours.ts` connects the processes with each other, by the sockets in `socket-folder.ts`
 * - `transaction.ts` writes without making other processes wait for this one's event loop
 */
import { unlink } from 'node:fs/promises'
import { codeOf } from '../../common/thrown.js'
import { systemClock } from '../../common/time/clock.js'
import { createDebug } from '../../common/debug.js'
import { whyUnwritable } from '../../common/disk/unwritable.js'
import { TelepathineError } from '../../common/errors.js'
import { EmbeddedEngine, type EmbeddedHost } from '../embedded/engine.js'
import type { Engine, EngineBackup, EngineSettings } from '../engine.js'
import { type Environment, type EnvironmentShare, folderAt, openEnvironment } from './environment.js'
import { Neighbours } from './neighbours.js'
import { Gate } from './opening.js'
import { batchOptions, type Database } from './transaction.js'

const log = createDebug('telepathine:queue')

/** Most processes that have a queue open. Each takes 64 bytes in the lock file, which is allocated at once. */
const processesMax = 4_096

/** Opens a queue in a folder. @throws TelepathineError `ERR_QUEUE` by rejection if it cannot be opened */
export async function open(path: string, { keepMs }: EngineSettings): Promise<Engine> {
  const gate = new Gate()
  let neighbours: Neighbours | undefined
  let share: EnvironmentShare | undefined
  try {
    const lmdb = await import('lmdb')
    const folder = await folderAt(path)
    neighbours = new Neighbours(folder, gate)
    const { opening } = neighbours
    await neighbours.listen()
    const options = {
      path: folder,
      noSubdir: false,
      encoding: 'msgpack',
      maxReaders: processesMax,
      // A commit must be on disk before anyone sees it. With overlapping syncs, other processes could report an outcome
      // that a power failure then takes back. Without any sync, the meta page could reach the disk before its pages.
      overlappingSync: false,
      ...batchOptions,
    } as const
    share = await openEnvironment(
      folder,
      (): Database => lmdb.open(options),
      (act) => opening.alone(act),
    )
    const engine = new LMDBEngine(new Folder(share, neighbours, gate), keepMs)
    neighbours.meet(await engine.enter(), engine)
    return engine
  } catch (cause) {
    neighbours?.close()
    await share?.close().catch((error: unknown) => log('%O', error))
    if (codeOf(cause) === 'ERR_MODULE_NOT_FOUND') throw cause
    const why = cause instanceof TelepathineError ? cause.message : whyUnwritable(cause)
    throw new TelepathineError('ERR_QUEUE', `the queue in ${path} cannot be opened: ${why}`, { cause })
  }
}

class LMDBEngine extends EmbeddedEngine {
  readonly backup: EngineBackup

  constructor(folder: Folder, keepMs: number) {
    super(folder, keepMs)
    this.backup = {
      copyTo: async (path) => {
        this.checkOpen()
        await folder.table.backup(path)
      },
    }
  }
}

/** A folder as this process has it open. */
class Folder implements EmbeddedHost {
  readonly table: Environment
  readonly process: string
  /** Its times are compared with those of other processes. */
  readonly clock = systemClock
  readonly #share: EnvironmentShare
  readonly #neighbours: Neighbours
  readonly #gate: Gate

  constructor(share: EnvironmentShare, neighbours: Neighbours, gate: Gate) {
    this.table = share.environment
    this.process = neighbours.id
    this.#share = share
    this.#neighbours = neighbours
    this.#gate = gate
  }

  soon(run: () => void): void {
    setImmediate(run)
  }

  async transaction(act: () => void): Promise<void> {
    await this.#reopen()
    return this.#gate.pass(() => this.table.transaction(act)).finally(() => void this.#reopen())
  }

  refresh(): void {
    this.table.refresh()
  }

  release(): void {
    this.table.release()
  }

  failed(): void {
    void this.#reopen()
  }

  notify(lines: readonly string[]): void {
    this.#neighbours.notify(`${lines.join('\n')}\n`)
  }

  async forget(process: string): Promise<void> {
    await unlink(this.#neighbours.sockets.addressOf(process)).catch(() => undefined)
  }

  async close(): Promise<void> {
    // only now: without the socket, an opening process could not ask this one to hold its commits
    this.#neighbours.close()
    await this.#share.close()
  }

  /** Opens the folder again if LMDB has failed. If that fails, the next read or write tries it again. */
  async #reopen(): Promise<void> {
    try {
      await this.table.reopen((act) => this.#neighbours.opening.alone(act))
    } catch (error) {
      log('%O', error)
    }
  }
}
