import { randomBytes } from 'node:crypto'
import { chmodSync, existsSync, lstatSync, mkdirSync, readdirSync, realpathSync, renameSync } from 'node:fs'
import { type FileHandle, opendir, stat, statfs, unlink } from 'node:fs/promises'
import { basename, dirname, join, sep } from 'node:path'
import { every } from '../common/async/timers.js'
import { createDurableFile } from '../common/disk/durable-file.js'
import { systemClock } from '../common/time/clock.js'
import type { Reporter } from '../common/warnings.js'
import {
  ignoreMissing,
  type BackupStore,
  isDiskFull,
  openFile,
  readStableFile,
  removeIfEmpty,
} from './shared-directory.js'
import { shortHash } from './listing.js'
import { journalPrefix } from './name.js'
import { blockBytes, type TrashLimits } from './options.js'
import { tempPathIn, tempFilePattern, removeTempFile } from './temp-files.js'

/** Maximum interval between scans of the trash, which evict expired copies and pick up changes made by the user. */
const maxSweepIntervalMs = 3_600_000
const chunkBytes = 1 << 20
/** Maximum length of a trashed file's name, in bytes. A longer name wouldn't leave room for the timestamp suffix. */
const maxNameBytes = 230
const copyNamePattern = /^(.+)~(\d{4}-\d\d-\d\dT\d\d)-(\d\d)-(\d\d\.\d{3}Z)$/s

/** Describes the `FileOutput` or `FileSync` that a {@link Trash} belongs to. */
export interface TrashDeps {
  /** The path to the shared directory. */
  readonly dir: string
  /** The path to the receiver's journal, or `''` if there is no state directory. */
  readonly journal: string
  readonly reporter: Pick<Reporter, 'report'>
  /**
   * A fallback that saves a file's contents if copying it to the trash fails for any reason other than a full disk.
   * Resolves to the copy's path, or to undefined if that fails too.
   */
  readonly saveElsewhere?: (name: string, data: Uint8Array) => Promise<string | undefined>
}

interface TrashedFile {
  /** The copy's path without the timestamp suffix. It is the same for all versions of a file. */
  readonly stem: string
  /** When the file was replaced or removed, in Unix ms. */
  readonly time: number
  /** The size in bytes, rounded up to whole blocks so that the size limit also bounds the number of small files. */
  readonly bytes: number
}

/**
 * Saves copies of files that are overwritten or deleted, as `<name>~<time>` in a private directory next to the journal.
 * There is no metadata other than the file names, so the user can safely delete any part of the trash.
 *
 * The trash uses at most half of the space that would be free without it, and evicts copies when a synced file needs
 * the space.
 *
 * Files are copied rather than moved, because a moved file could still be modified through a hard link or an open file
 * descriptor.
 */
export class Trash implements BackupStore {
  readonly #deps: TrashDeps
  readonly #limits: TrashLimits
  /**
   * The trash directory's name without its random suffix. The suffix isn't recorded in the journal, because a web
   * server may expose the journal, and anyone could then find the deleted files.
   */
  readonly #dirNamePrefix: string
  readonly #cancelSweeps: () => void
  #root: string | undefined
  /**
   * `#latestCopies` holds each file's most recent copy, keyed by its path without the timestamp, and `#olderCopies`
   * holds the rest. Both are in eviction order.
   */
  readonly #latestCopies = new Map<string, TrashedFile>()
  readonly #olderCopies = new Set<TrashedFile>()
  /** The writes in progress, and whether each has had the disk to itself. */
  readonly #writes = new Set<{ isAlone: boolean }>()
  #totalBytes = 0
  #operationQueue: Promise<unknown> = Promise.resolve()

  /** Enforces the limits until {@link close} is called. The trash directory is created when the first copy is saved. */
  constructor(deps: TrashDeps, limits: TrashLimits) {
    this.#deps = deps
    this.#limits = limits
    const { dir, journal } = deps
    const shortName = truncateToBytes(basename(dir), 60)
    this.#dirNamePrefix = `${journalPrefix}trash-${shortName}-${shortHash(basename(journal), 8)}-`
    this.#cancelSweeps = every(systemClock, Math.min(maxSweepIntervalMs, limits.maxAgeMS), () => this.#sweep())
    this.#sweep()
    if (journal === '' || !isInside(journal, dir)) return
    deps.reporter.report({
      code: 'ERR_OPTION',
      subject: `trash inside ${dir}`,
      cause: `the trash is inside the shared directory ${dir}, where a web server could publish deleted files`,
      remedy: 'set the stateDirectory option to a directory outside it, or set the trash option to false',
    })
  }

  /**
   * Saves a copy of a file, or emits a warning if it can't. Rejects if the process has run out of file descriptors, so
   * that the file is replaced later, or if the `saveElsewhere` fallback is used and the file can't be read.
   */
  async backUp(name: string, path: string): Promise<void> {
    try {
      const file = await openFile(path)
      if (file) await this.#copyToTrash(name, file).finally(() => file.close())
    } catch (error) {
      if (isDiskFull(error)) return this.#warnNoSpaceForCopy(name)
      const { code } = error as NodeJS.ErrnoException
      if (code === 'EMFILE' || code === 'ENFILE') throw error
      const { dir, saveElsewhere, reporter } = this.#deps
      const file = saveElsewhere && (await readStableFile(path, name, Infinity))
      const keptAt = file && (await saveElsewhere(name, file.data))
      const effect = keptAt ? `are kept in ${dirname(keptAt)}, with no limit` : 'are not kept'
      reporter.report({
        code: 'ERR_DENIED',
        subject: `trash ${code} ${dir}`,
        cause: `a file in ${dir} cannot be copied to the trash`,
        detail: `old contents such as those of ${JSON.stringify(name)} ${effect} (${String(error)})`,
        remedy:
          'set the stateDirectory option to a writable directory with free space, or set the trash option to false',
      })
    }
  }

  async retryIfDiskFull<T>(bytes: number, write: () => Promise<T>): Promise<T> {
    const attempt = { isAlone: this.#writes.size === 0 }
    for (const other of this.#writes) other.isAlone = false
    this.#writes.add(attempt)
    try {
      for (;;) {
        try {
          return await write()
        } catch (error) {
          if (!isDiskFull(error) || !attempt.isAlone) throw error
          if (!(await this.#enqueue(() => this.#freeSpaceFor(roundUpToBlocks(bytes))))) throw error
        }
      }
    } finally {
      this.#writes.delete(attempt)
    }
  }

  /** Stops the periodic scans, and resolves once all pending operations have finished. */
  async close(): Promise<void> {
    this.#cancelSweeps()
    await this.#operationQueue
  }

  async #copyToTrash(name: string, file: FileHandle): Promise<void> {
    const { size, mode, mtime, dev } = await file.stat()
    const bytes = roundUpToBlocks(size)
    if (bytes > this.#limits.maxSize) return this.#warnTooLarge(name, bytes)
    const root = this.#ensureTrashDir()
    // The original is about to be removed, so its space is treated as free.
    const freed = lstatSync(root).dev === dev ? bytes : 0
    if (!(await this.#enqueue(() => this.#makeSpaceForCopy(bytes, freed)))) return this.#warnNoSpaceForCopy(name)
    const tempPath = tempPathIn(root)
    try {
      // The trash directory is private, so the copy can safely keep the original's mode, which it needs if it is
      // restored.
      const copy = await createDurableFile(tempPath, 'wx', (mode & 0o777) | 0o600)
      try {
        const chunk = Buffer.allocUnsafe(Math.min(size, chunkBytes))
        for (let at = 0; at < size;) {
          const { bytesRead } = await file.read(chunk, 0, Math.min(chunk.length, size - at), at)
          if (bytesRead === 0) break
          await copy.writeFile(chunk.subarray(0, bytesRead))
          at += bytesRead
        }
        await copy.utimes(Date.now() / 1_000, mtime.getTime() / 1_000)
        await copy.sync()
      } finally {
        await copy.close()
      }
      await this.#enqueue(() =>
        this.#commitCopy(tempPath, join(root, dirname(name), shortenName(basename(name))), bytes, freed),
      )
    } catch (error) {
      await unlink(tempPath).catch(() => undefined)
      throw error
    }
  }

  /**
   * Evicts older copies to free disk space for a new one. Resolves to false if the new copy alone would use more than
   * half of the available disk space.
   */
  async #makeSpaceForCopy(bytes: number, freed: number): Promise<boolean> {
    const free = await this.#readFreeBytes()
    const half = (this.#totalBytes + free + freed) / 2
    if (bytes > half) await this.#shrinkTo(half)
    else if (bytes > free) await this.#shrinkTo(half - bytes)
    return bytes <= half
  }

  /** Evicts copies for a write that failed because the disk was full. Resolves to false if that wouldn't help. */
  async #freeSpaceFor(bytes: number): Promise<boolean> {
    const { dir, journal } = this.#deps
    const places = await Promise.all([dir, dirname(journal)].map((path) => stat(path).catch(() => undefined)))
    const free = await this.#readFreeBytes()
    if (this.#totalBytes === 0 || places[0]?.dev !== places[1]?.dev || this.#totalBytes + free < bytes) return false
    // Evict at least one copy, because quotas and inode limits aren't reflected in the free space.
    await this.#shrinkTo(this.#totalBytes - Math.max(1, bytes - free))
    return true
  }

  async #commitCopy(tempPath: string, stem: string, bytes: number, freed: number): Promise<void> {
    // Keep a file's versions in order even if the clock is set back.
    const copy = { stem, bytes, time: Math.max(Date.now(), (this.#latestCopies.get(stem)?.time ?? 0) + 1) }
    while (existsSync(trashPathFor(copy))) copy.time++
    mkdirSync(dirname(stem), { recursive: true, mode: 0o700 })
    renameSync(tempPath, trashPathFor(copy))
    this.#trackCopy(copy)
    await this.#enforceSizeLimits(freed)
  }

  /**
   * Returns the trash directory, creating it if necessary. This is synchronous, so that concurrent copies create only
   * one directory.
   */
  #ensureTrashDir(): string {
    if (this.#root !== undefined && isTrustedDir(this.#root)) return this.#root
    if (this.#deps.journal === '') throw new Error('there is no home directory')
    const directory = dirname(this.#deps.journal)
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    const [root = join(directory, this.#dirNamePrefix + randomBytes(12).toString('hex'))] = this.#findTrashDirs()
    mkdirSync(root, { recursive: true, mode: 0o700 })
    // If there was a trash directory before, the user has deleted it. Rescan, so that its copies no longer count toward
    // the limits.
    if (this.#root !== undefined) this.#sweep()
    return (this.#root = root)
  }

  /**
   * Returns all trash directories for this journal. There can be several if two processes created one at the same time,
   * and the limits apply to all of them combined.
   */
  #findTrashDirs(): string[] {
    const directory = dirname(this.#deps.journal)
    if (this.#deps.journal === '' || !existsSync(join(directory, sep))) return []
    const names = readdirSync(directory).filter((name) => name.startsWith(this.#dirNamePrefix))
    return names.map((name) => join(directory, name)).filter(isTrustedDir)
  }

  #sweep(): void {
    this.#enqueue(async () => {
      const found: TrashedFile[] = []
      for (const root of this.#findTrashDirs()) {
        makePrivate(root)
        await collectCopies(root, found)
      }
      this.#latestCopies.clear()
      this.#olderCopies.clear()
      this.#totalBytes = 0
      for (const copy of found.sort((a, b) => a.time - b.time)) this.#trackCopy(copy)
      for (const copy of found) if (Date.now() - copy.time > this.#limits.maxAgeMS) await this.#evict(copy)
      await this.#enforceSizeLimits()
    }).catch((error: unknown) => this.#warnEvictionFailed(error))
  }

  #trackCopy(copy: TrashedFile): void {
    const before = this.#latestCopies.get(copy.stem)
    if (before) this.#olderCopies.add(before)
    this.#latestCopies.delete(copy.stem)
    this.#latestCopies.set(copy.stem, copy)
    this.#totalBytes += copy.bytes
  }

  async #enforceSizeLimits(freed = 0): Promise<void> {
    if (this.#totalBytes === 0) return
    const half = (this.#totalBytes + freed + (await this.#readFreeBytes())) / 2
    await this.#evictDownTo(this.#limits.maxSize, this.#olderCopies)
    await this.#evictDownTo(this.#limits.maxSize, this.#latestCopies.values())
    await this.#shrinkTo(half)
  }

  /** Evicts copies until the trash is at most `bytes` in size. Warns if that removes the last copy of any file. */
  async #shrinkTo(bytes: number): Promise<void> {
    await this.#evictDownTo(bytes, this.#olderCopies)
    if (this.#totalBytes <= bytes) return
    const [first] = this.#latestCopies.keys()
    await this.#evictDownTo(bytes, this.#latestCopies.values())
    const detail = `the last copies of files such as ${JSON.stringify(basename(first ?? ''))} were removed`
    this.#warnDiskFull('drops last copies early', detail)
  }

  /** Resolves to the free space on the trash's disk in bytes, or Infinity if the file system doesn't report it. */
  async #readFreeBytes(): Promise<number> {
    const stats = await statfs(dirname(this.#deps.journal)).catch(() => undefined)
    if (!stats?.blocks) return Infinity
    // The block count is in units of `frsize`. Older Node.js versions don't provide that field, so fall back to
    // `bsize`, although it is far larger on virtiofs.
    return stats.bavail * ((stats as { frsize?: number }).frsize || stats.bsize)
  }

  async #evictDownTo(bytes: number, copies: Iterable<TrashedFile>): Promise<void> {
    for (const copy of copies) {
      if (this.#totalBytes <= bytes) return
      await this.#evict(copy)
    }
  }

  async #evict(copy: TrashedFile): Promise<void> {
    this.#totalBytes -= copy.bytes
    await unlink(trashPathFor(copy))
      .catch(ignoreMissing)
      .catch((error: unknown) => this.#warnEvictionFailed(error))
    if (this.#olderCopies.delete(copy)) return
    this.#latestCopies.delete(copy.stem)
    let parent = dirname(copy.stem)
    while (!basename(parent).startsWith(this.#dirNamePrefix) && (await removeIfEmpty(parent))) parent = dirname(parent)
  }

  #enqueue<T>(step: () => Promise<T>): Promise<T> {
    const done = this.#operationQueue.then(step)
    this.#operationQueue = done.catch(() => undefined)
    return done
  }

  #warnTooLarge(name: string, bytes: number): void {
    const { dir, reporter } = this.#deps
    reporter.report({
      code: 'ERR_TOO_LARGE',
      subject: `trash size ${join(dir, name)}`,
      cause: `a file in ${dir} is larger than the entire trash`,
      detail: `the old contents of ${JSON.stringify(name)} are not kept`,
      remedy: `raise the trash.maxSize option from ${this.#limits.maxSize} to at least ${bytes}`,
    })
  }

  #warnNoSpaceForCopy(name: string): void {
    this.#warnDiskFull('has no room for a copy', `the old contents of ${JSON.stringify(name)} are not kept`)
  }

  #warnDiskFull(effect: string, detail: string): void {
    const { dir, reporter } = this.#deps
    reporter.report({
      code: 'ERR_TOO_LARGE',
      subject: `trash ${effect} ${dir}`,
      cause: `the trash of ${dir} ${effect}, because its disk is nearly full`,
      detail,
      remedy: 'free some space, or set the stateDirectory option to a directory on a larger disk',
    })
  }

  #warnEvictionFailed(error: unknown): void {
    const { dir, reporter } = this.#deps
    reporter.report({
      code: 'ERR_DENIED',
      subject: `trash bound ${dir}`,
      cause: `old copies cannot be removed from the trash of ${dir}`,
      detail: String(error),
      remedy: 'give this user read and write access to the directory in the stateDirectory option',
    })
  }
}

/**
 * Recursively finds the copies in a directory. Symlinks and files with other names weren't created by the trash, so
 * they are left alone.
 */
async function collectCopies(dir: string, found: TrashedFile[]): Promise<void> {
  for await (const { name } of (await opendir(dir).catch(ignoreMissing)) ?? []) {
    const path = join(dir, name)
    const stats = lstatSync(path, { throwIfNoEntry: false })
    const [, stem = '', ...parts] = copyNamePattern.exec(path) ?? []
    const time = Date.parse(parts.join(':'))
    if (stats?.isDirectory()) await collectCopies(path, found)
    else if (tempFilePattern.test(name)) await removeTempFile(path)
    else if (stats?.isFile() && !Number.isNaN(time)) found.push({ stem, time, bytes: roundUpToBlocks(stats.size) })
  }
}

/** Returns a copy's path. Colons in the timestamp are replaced, because Windows doesn't allow them in file names. */
function trashPathFor({ stem, time }: TrashedFile): string {
  return `${stem}~${new Date(time).toISOString().replaceAll(':', '-')}`
}

function shortenName(name: string): string {
  return Buffer.byteLength(name) <= maxNameBytes
    ? name
    : `${truncateToBytes(name, maxNameBytes - 13)}~${shortHash(name, 12)}`
}

/** Truncates a string to at most `bytes` UTF-8 bytes, without splitting a character. */
function truncateToBytes(text: string, bytes: number): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(bytes)).read)
}

function roundUpToBlocks(size: number): number {
  return Math.max(1, Math.ceil(size / blockBytes)) * blockBytes
}

/**
 * Whether a path is a real directory that is safe to use as the trash. In a sticky directory such as /tmp, it must be
 * owned by this user, because another user could have created it. Elsewhere, ownership isn't checked, because network
 * file systems remap users.
 */
function isTrustedDir(path: string): boolean {
  const stats = lstatSync(path, { throwIfNoEntry: false })
  if (!stats?.isDirectory()) return false
  return stats.uid === process.geteuid?.() || (lstatSync(join(dirname(path), sep)).mode & 0o1000) === 0
}

/**
 * Restricts the trash directory to its owner. Restoring a backup, or the Kubernetes `fsGroup` setting, can make it
 * accessible to other users.
 */
function makePrivate(root: string): void {
  try {
    chmodSync(root, 0o700)
  } catch {
    // Some file systems don't support modes.
  }
}

/** Resolves the symlinks in the part of a path that exists. */
function realPathOf(path: string): string {
  try {
    return realpathSync(path)
  } catch {
    return dirname(path) === path ? path : join(realPathOf(dirname(path)), basename(path))
  }
}

function isInside(file: string, dir: string): boolean {
  return join(realPathOf(dirname(file)), sep).startsWith(join(realPathOf(dir), sep))
}
