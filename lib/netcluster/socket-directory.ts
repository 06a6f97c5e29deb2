import type { Stats } from 'node:fs'
import { chmod, lstat, mkdir, rename, rm, rmdir, stat } from 'node:fs/promises'
import { connect, type Server } from 'node:net'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isMainThread } from 'node:worker_threads'
import { redactedError } from '../common/arguments.js'
import type { TelepathineError } from '../common/errors.js'
import { defaultSocketDir } from './names.js'

/**
 * The age at which the socket directory's lock is assumed to belong to a dead process. Opening the sockets takes far
 * less time than this.
 */
const staleLockAgeMs = 10_000
const lockRetryDelayMs = 20

/**
 * The directory that contains a server's sockets. Anyone with access to it can access the server, so it must belong to
 * the current user.
 *
 * A socket file remains after its process is killed. A connection attempt shows whether a server is still listening,
 * and if not, the file is replaced. Another server could start between the attempt and the replacement, so servers open
 * their sockets one at a time, inside `withLock`.
 */
export class SocketDirectory {
  readonly #path: string
  readonly #isDefault: boolean

  constructor(path: string | undefined) {
    this.#path = resolve(path ?? defaultSocketDir())
    this.#isDefault = path === undefined
  }

  /**
   * Rejects a default directory that another user created, since any user can create one in the system's temporary
   * directory. An explicitly configured directory isn't checked, and a missing one is accepted.
   *
   * @throws TelepathineError `ERR_DENIED`
   */
  async verify(): Promise<void> {
    const stats = this.#isDefault ? await lstat(this.#path).catch(() => undefined) : undefined
    if (stats !== undefined) this.#assertOwnedByUser(stats)
  }

  /**
   * Creates the directory, and runs `work` while holding a lock that keeps other servers from opening sockets in it.
   */
  async withLock<T>(work: () => Promise<T>): Promise<T> {
    if (process.platform === 'win32') return work()
    await this.#createAndVerify()
    const lock = join(this.#path, '.opening')
    await acquireLock(lock)
    try {
      return await work()
    } finally {
      await rmdir(lock).catch(() => undefined)
    }
  }

  async #createAndVerify(): Promise<void> {
    await mkdir(this.#path, { recursive: true, mode: 0o700 })
    this.#assertOwnedByUser(await (this.#isDefault ? lstat : stat)(this.#path))
  }

  #assertOwnedByUser(stats: Stats): void {
    const user = process.getuid?.()
    const { uid, mode } = stats
    if (user === undefined) return
    if (!stats.isDirectory()) throw deniedError(`${this.#path} must be a directory`)
    if (uid !== user) throw deniedError(`${this.#path} must belong to user ${user}, got user ${uid}`)
    if ((mode & 0o022) !== 0) {
      throw deniedError(`${this.#path} must be writable only by its owner, got mode ${(mode & 0o777).toString(8)}`)
    }
  }
}

/**
 * Makes a server listen on a Unix socket that only the current user can access, replacing any stale socket file. Must
 * be called inside {@link SocketDirectory.withLock}.
 *
 * @throws a system error with the code `EADDRINUSE` if another server is listening on the path
 * @throws TelepathineError `ERR_DENIED` if the path exists and isn't a socket
 */
export async function listenOnSocket(server: Server, path: string): Promise<void> {
  const isFile = process.platform !== 'win32'
  if (isFile) await removeStaleSocket(path)
  await new Promise<void>((done, failed) => {
    server.once('error', failed)
    // Tighten the umask, because `listen` creates the socket file synchronously with a mode based on it. Worker threads
    // can't change the umask, so they rely on the `chmod` below.
    const mask = isFile && isMainThread ? process.umask(0o177) : undefined
    try {
      server.listen(path, () => {
        server.off('error', failed)
        done()
      })
    } finally {
      if (mask !== undefined) process.umask(mask)
    }
  })
  if (isFile) await chmod(path, 0o600)
}

async function removeStaleSocket(path: string): Promise<void> {
  const stats = await lstat(path).catch(() => undefined)
  if (stats === undefined) return
  if (!stats.isSocket()) throw deniedError(`${path} is not a socket, so it was not replaced`)
  if (await isListening(path)) {
    throw Object.assign(new Error(`${path}: another server is already listening there`), {
      code: 'EADDRINUSE',
      syscall: 'listen',
    })
  }
  await rm(path, { force: true })
}

/**
 * Whether a server is listening. Only a refused connection or a missing socket proves that it isn't, whereas an error
 * such as a full accept queue doesn't.
 */
function isListening(path: string): Promise<boolean> {
  return new Promise((done) => {
    const socket = connect(path)
    socket.once('connect', () => {
      socket.destroy()
      done(true)
    })
    socket.once('error', (error: NodeJS.ErrnoException) => done(!['ECONNREFUSED', 'ENOENT'].includes(error.code ?? '')))
  })
}

/**
 * Acquires the lock by creating a directory, which only one process can do. A lock left by a dead process is removed
 * first.
 */
async function acquireLock(lock: string): Promise<void> {
  for (;;) {
    try {
      return await mkdir(lock, { mode: 0o700 })
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error
    }
    const stats = await stat(lock).catch(() => undefined)
    if (stats !== undefined && Date.now() - stats.mtimeMs > staleLockAgeMs) {
      const stalePath = `${lock}.${process.pid}`
      await rename(lock, stalePath)
        .then(() => rmdir(stalePath))
        .catch(() => undefined)
    } else {
      await sleep(lockRetryDelayMs)
    }
  }
}

function deniedError(message: string): TelepathineError {
  return redactedError('ERR_DENIED', message)
}
