import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { mkdir, open, readdir, rm, stat, utimes, writeFile } from 'node:fs/promises'
import { connect } from 'node:net'
import { join } from 'node:path'
import { every } from '../../common/async/timers.js'
import { createDebug } from '../../common/debug.js'
import { errorCodeOf } from '../../common/thrown.js'
import { systemClock } from '../../common/time/clock.js'

const log = createDebug('telepathine:apps')

/** The folder of claims among the manifests. No app can have this name. */
export const claimsDirName = '.claims'
/** Without another proof, a host counts as ended when its files have not changed for this long. */
const abandonedAfterMs = 24 * 3_600_000
const renewalIntervalMs = 600_000
/** Longer paths of sockets are cut without an error. */
const maxSocketPathBytes = 100

/** The folders of this process's hosts. An exit removes them, or their claims would hold for a day. */
const ownHostDirs = new Set<string>()

/** A new path for an unfinished file or folder. Disposal removes what is still there. */
export interface TempPath extends AsyncDisposable {
  readonly path: string
}

/**
 * What one host holds in a store that other hosts may share: unfinished files in `hosts/<id>`, and claims to archives.
 *
 * The host renews the time of that folder to show that it lives. A process id cannot show that, because containers have
 * the same ones, and a socket breaks copies of the store. Release 1.5.0 reads that time too.
 *
 * Releases up to 1.4.0 empty `incoming` at each start, and remove the archives that no manifest names. So unfinished
 * files lie elsewhere, and a claim looks to them like a manifest that they do not trust.
 */
export class StoreClaims {
  readonly #storeDir: string
  readonly #id = randomBytes(8).toString('hex')
  readonly #claims = new Map<string, Promise<void>>()
  /** Undefined while the host holds nothing. */
  #cancelRenewals: (() => void) | undefined
  #lastChange: Promise<void> = Promise.resolve()
  #tempPathCount = 0
  #isClosed = false

  constructor(store: string) {
    this.#storeDir = store
  }

  async createTempPath(): Promise<TempPath> {
    const path = join(this.#hostDir(this.#id), randomBytes(8).toString('hex'))
    const dispose = async (): Promise<void> => {
      await remove(path)
      this.#tempPathCount--
      await this.#cleanUpIfClosed()
    }
    this.#tempPathCount++
    await this.#renew([])
    return { path, [Symbol.asyncDispose]: dispose }
  }

  /** Keeps other hosts from removing an archive and its folder. Never rejects: a full disk must not stop an app. */
  claim(sha256: string): Promise<void> {
    if (this.#isClosed) return Promise.resolve()
    const claimed = this.#claims.get(sha256) ?? this.#renew([sha256])
    this.#claims.set(sha256, claimed)
    return claimed
  }

  release(sha256: string): Promise<void> {
    this.#claims.delete(sha256)
    return this.#enqueue(() => remove(this.#claimPath(sha256)))
  }

  /** Removes the leftovers of ended hosts. Resolves to the archives that the other hosts claim. */
  async sweep(): Promise<Set<string>> {
    // A host creates its folder before its claims, so this order misses no owner of a claim.
    const claims = await listDir(this.#claimsPath)
    const live = new Set<string>()
    for (const id of await listDir(join(this.#storeDir, 'hosts'))) {
      if (id === this.#id || (await mayBeAlive(this.#hostDir(id)))) live.add(id)
      else await remove(this.#hostDir(id))
    }
    const claimed = new Set<string>()
    for (const name of claims) {
      const [id = '', sha256 = ''] = name.split('.')
      if (!live.has(id)) await remove(join(this.#claimsPath, name))
      else if (id !== this.#id) claimed.add(sha256)
    }
    return claimed
  }

  /** Removes the old unfinished files of releases up to 1.4.0. Resolves to whether such a host may be storing one. */
  async sweepIncoming(): Promise<boolean> {
    const incoming = join(this.#storeDir, 'incoming')
    let isInUse = false
    for (const name of await listDir(incoming)) {
      if (await isRecent(join(incoming, name))) isInUse = true
      else await remove(join(incoming, name))
    }
    return isInUse
  }

  /** Gives up all claims. Files that are being written can still be finished. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const sha256 of this.#claims.keys()) await this.release(sha256)
    await this.#cleanUpIfClosed()
  }

  get #claimsPath(): string {
    return join(this.#storeDir, 'manifests', claimsDirName)
  }

  #claimPath(sha256: string): string {
    return join(this.#claimsPath, `${this.#id}.${sha256}.json`)
  }

  #hostDir(id: string): string {
    return join(this.#storeDir, 'hosts', id)
  }

  /**
   * Renews the host's folder, and writes those of the claims that are missing. A user may have emptied the store, or
   * another host may have swept it while this one was suspended.
   */
  #renew(claims: readonly string[]): Promise<void> {
    const dir = this.#hostDir(this.#id)
    if (ownHostDirs.size === 0) process.on('exit', removeOwnHostDirs)
    ownHostDirs.add(dir)
    this.#cancelRenewals ??= every(systemClock, renewalIntervalMs, () => void this.#renew([...this.#claims.keys()]))
    return this.#enqueue(async () => {
      await mkdir(dir, { recursive: true, mode: 0o700 })
      await utimes(dir, new Date(), new Date()).catch((error: unknown) => log('cannot renew the claim: %s', error))
      for (const sha256 of claims) await this.#writeClaim(sha256)
    })
  }

  async #writeClaim(sha256: string): Promise<void> {
    await mkdir(this.#claimsPath, { recursive: true, mode: 0o700 })
    const content = JSON.stringify({ text: JSON.stringify({ sha256 }) })
    // Another host may be reading an existing claim.
    await writeFile(this.#claimPath(sha256), content, { flag: 'wx' }).catch((error: unknown) => {
      if (errorCodeOf(error) !== 'EEXIST') log('cannot create the claim: %s', error)
    })
  }

  async #cleanUpIfClosed(): Promise<void> {
    if (!this.#isClosed || this.#tempPathCount > 0) return
    this.#cancelRenewals?.()
    this.#cancelRenewals = undefined
    const dir = this.#hostDir(this.#id)
    await this.#enqueue(() => remove(dir))
    if (ownHostDirs.delete(dir) && ownHostDirs.size === 0) process.off('exit', removeOwnHostDirs)
  }

  /** Keeps a renewal from undoing a removal. Never rejects: the next write to the store shows a failure. */
  #enqueue(change: () => Promise<void>): Promise<void> {
    return (this.#lastChange = this.#lastChange.then(change).catch((error: unknown) => log('%s', error)))
  }
}

function removeOwnHostDirs(): void {
  for (const dir of ownHostDirs) {
    try {
      rmSync(dir, { recursive: true, force: true })
    } catch (error) {
      log('cannot remove %s: %s', dir, error)
    }
  }
}

/**
 * Resolves to whether the host of a folder may live, and removes its dead sockets.
 *
 * A host of release 1.5.0 listens on a socket, and does not renew its folder. A refusal does not prove its end, because
 * a socket of another kernel refuses too.
 */
async function mayBeAlive(dir: string): Promise<boolean> {
  // The removal of a socket changes the folder's time.
  const wasRecent = await isRecent(dir)
  for (const entry of await readdir(dir, { withFileTypes: true }).catch(() => [])) {
    if (!entry.isSocket()) continue
    try {
      await probeSocket(dir, entry.name)
      return true
    } catch (error) {
      if (errorCodeOf(error) === 'ECONNREFUSED') await remove(join(dir, entry.name))
    }
  }
  return wasRecent
}

/** Rejects unless a socket in a folder accepts a connection. */
async function probeSocket(dir: string, name: string): Promise<void> {
  const handle = Buffer.byteLength(join(dir, name)) > maxSocketPathBytes ? await open(dir, 'r') : undefined
  try {
    const socket = connect(join(handle ? `/proc/self/fd/${handle.fd}` : dir, name))
    await once(socket, 'connect')
    socket.destroy()
  } finally {
    await handle?.close()
  }
}

async function isRecent(path: string): Promise<boolean> {
  const stats = await stat(path).catch(() => undefined)
  return stats !== undefined && Date.now() - stats.mtimeMs < abandonedAfterMs
}

function listDir(dir: string): Promise<string[]> {
  return readdir(dir).catch(() => [])
}

function remove(path: string): Promise<void> {
  return rm(path, { recursive: true, force: true }).catch((error: unknown) => log('cannot remove %s: %s', path, error))
}
