import { constants, existsSync, lstatSync, mkdirSync, renameSync, unlinkSync, type Stats } from 'node:fs'
import {
  chmod,
  type FileHandle,
  lstat,
  mkdir,
  open,
  readdir,
  realpath,
  rmdir,
  stat,
  unlink,
  utimes,
} from 'node:fs/promises'
import { dirname, join, sep } from 'node:path'
import { createDurableFile } from '../common/disk/durable-file.js'
import { redactedError } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'
import { DirectoryModes } from './directory-modes.js'
import { type DirectoryIdentity, identifyParentDir, isSameDirectory } from './directory-identity.js'
import { fileNameError } from './name.js'
import { tempPathIn, tempFilePattern, removeTempFile } from './temp-files.js'

/** Most attempts to read a file that changes meanwhile. */
const maxReadAttempts = 3

/** Receives each file before a {@link Folder} replaces or removes it. */
export interface BackupStore {
  /** If it rejects, the file stays. */
  backUp(name: string, path: string): Promise<void>
  /** Runs a write of so many bytes in the folder. While the disk is full, gives up copies and repeats it. */
  retryIfDiskFull<T>(bytes: number, write: () => Promise<T>): Promise<T>
}

/** Limits in bytes. */
export interface DirectoryLimits {
  /** Largest file. */
  readonly maxFileSize: number
  /** Largest sum of all written files. */
  readonly maxTotalSize: number
}

/** A file that was read from disk. */
export interface FileOnDisk {
  readonly data: Buffer
  /** Modification time, unix ms. */
  readonly time: number
  /** Set if the owner may execute the file. */
  readonly executable?: true
  /** Permission bits, if they are more restricted than {@link usualMode}. */
  readonly mode?: number
}

/** The permissions of a file on disk. */
export type Permissions = Pick<FileOnDisk, 'executable' | 'mode'>

/** The state in which a file was read. A file in another state has changed since, and must stay. */
export interface ExpectedFileState {
  /** Modification time, unix ms; undefined for a missing file. */
  readonly time: number | undefined
  /** See {@link Folder.changeTimeOf}. It shows an edit that has restored the modification time. */
  readonly changedAt?: number | undefined
}

/** Options of {@link Folder.write}. */
export interface WriteOptions {
  /** Whether the file can be executed. Default false. */
  readonly executable?: boolean | undefined
  /** Permission bits. By default a file keeps those of the one that it replaces, except for `executable`. */
  readonly mode?: number | undefined
  /** See {@link FolderModes.apply}. */
  readonly folders?: { readonly wanted: readonly number[] | undefined; readonly before: readonly number[] | undefined }
  /**
   * Called with the time of the new file on disk, before it replaces the old one. Resolves to false if the old one must
   * stay.
   */
  readonly mayReplace?: (time: number) => Promise<boolean>
  /** The state of the old file, without which it stays. */
  readonly expected?: ExpectedFileState
}

/**
 * Reads and writes shared files in a folder, and never outside it. Names are checked ({@link nameFault}), and symbolic
 * links are neither followed nor replaced. A file appears complete, with its name and modification time, or not at all.
 */
export class SharedDirectory {
  readonly modes: DirectoryModes
  readonly #root: string
  readonly #limits: DirectoryLimits
  readonly #backups: BackupStore | undefined
  /** The subfolders that this object has created, by path. The user may have put another one at that path since. */
  readonly #createdDirs = new Map<string, DirectoryIdentity | undefined>()
  /** Sizes of the written files. Bounded by `maxTotalSize`. */
  readonly #sizes = new Map<string, number>()
  #totalBytes = 0
  /** The root when it was opened. */
  readonly #rootStats: Stats
  /** Whether the system knows the birth of a folder. Some give the time of the last change instead. */
  #hasBirthTime = false

  private constructor(root: string, rootStats: Stats, limits: DirectoryLimits, backups: BackupStore | undefined) {
    this.#backups = backups
    this.#root = root
    this.modes = new DirectoryModes(root)
    this.#rootStats = rootStats
    this.#limits = limits
  }

  /** Opens a folder, and creates it if necessary. */
  static async open(path: string, limits: DirectoryLimits, backups?: BackupStore): Promise<SharedDirectory> {
    const isNew = (await mkdir(path, { recursive: true })) !== undefined
    const dir = new SharedDirectory(await realpath(path), await stat(path), limits, backups)
    if (isNew) dir.modes.markCreated(dir.root)
    return dir
  }

  /** Real path of the folder. */
  get root(): string {
    return this.#root
  }

  /** Rejects if the folder itself is missing, for example unmounted. Its files then do not count as deleted. */
  async assertExists(): Promise<void> {
    await lstat(this.#root)
  }

  /** What a path leads to now: this folder, another one or nothing. */
  async compare(path: string): Promise<'same' | 'replaced' | 'missing'> {
    const now = await stat(path).catch(ignoreMissing)
    if (!now) return 'missing'
    const rootStats = this.#rootStats
    this.#hasBirthTime ||= [rootStats, now].some(({ birthtimeMs, ctimeMs }) => birthtimeMs !== ctimeMs)
    // a new folder can reuse the inode of the old one
    const isRecreated = this.#hasBirthTime && now.birthtimeMs !== rootStats.birthtimeMs
    return now.dev === rootStats.dev && now.ino === rootStats.ino && !isRecreated ? 'same' : 'replaced'
  }

  /** Modification time of a file, unix ms; undefined if the name is not a regular file. */
  async getModifiedTime(name: string): Promise<number | undefined> {
    const stats = await this.#stat(this.#path(name))
    return stats?.isFile() ? Math.round(stats.mtimeMs) : undefined
  }

  /** Time of the last change of a file, including a rename, unix ms; undefined if it is missing. */
  async getChangeTime(name: string): Promise<number | undefined> {
    const stats = await this.#stat(this.#path(name))
    return stats && Math.round(stats.ctimeMs)
  }

  /** Sets the modification time of a file. */
  async touch(name: string, time: number): Promise<void> {
    await utimes(this.#path(name), time / 1_000, time / 1_000)
  }

  /** Sets the permissions that are given. Resolves to those that the disk shows then. */
  async setPermissions(name: string, { executable, mode, folders }: WriteOptions): Promise<Permissions> {
    const path = this.#path(name)
    if (folders?.wanted) this.modes.apply(name, folders.wanted, folders.before)
    const before = (await lstat(path)).mode & 0o7777
    const wanted = mode ?? (executable === undefined ? before : withExecutable(before, executable))
    if (wanted !== before) await chmod(path, writableOnWindows(wanted))
    return permissionsOnDisk((await lstat(path)).mode)
  }

  /**
   * Reads a regular file. Resolves to undefined for a missing file, a link or a device.
   *
   * @throws TelepathineError (by rejection) `ERR_TOO_LARGE`, `ERR_BUSY` if the file keeps changing
   */
  async read(name: string, maxFileSize = this.#limits.maxFileSize): Promise<FileOnDisk | undefined> {
    const path = this.#path(name)
    if (!(await this.#parentsAreDirectories(name))) return undefined
    return readStableFile(path, name, maxFileSize)
  }

  /**
   * Writes a file completely or not at all. After an error the old file is unchanged.
   *
   * @returns the permissions that the disk shows, which some file systems do not store; undefined if `mayReplace`
   * or `expected` has kept the old file
   * @throws TelepathineError (by rejection) `ERR_KEY` for an invalid name, `ERR_TOO_LARGE`, `ERR_DENIED` if a folder, a
   * link or a device is in the way
   */
  async write(
    name: string,
    data: Uint8Array,
    time: number,
    options: WriteOptions = {},
  ): Promise<Permissions | undefined> {
    const oldBytes = this.#sizes.get(name) ?? 0
    const totalBytes = this.#totalBytes - oldBytes + data.length
    const { maxFileSize, maxTotalSize } = this.#limits
    if (data.length > maxFileSize) throw tooLargeError(name, data.length, maxFileSize)
    if (totalBytes > maxTotalSize) throw tooLargeError('the total of all files', totalBytes, maxTotalSize)
    // counted before the write, because writes of other files may overlap
    this.#setSize(name, Math.max(oldBytes, data.length))
    let permissions: Permissions | undefined
    try {
      const write = (): Promise<Permissions | undefined> => this.#write(name, data, time, options)
      permissions = await (this.#backups?.retryIfDiskFull(data.length, write) ?? write())
      return permissions
    } finally {
      this.#setSize(name, permissions ? data.length : oldBytes)
    }
  }

  #setSize(name: string, bytes: number): void {
    this.#totalBytes += bytes - (this.#sizes.get(name) ?? 0)
    if (bytes > 0) this.#sizes.set(name, bytes)
    else this.#sizes.delete(name)
  }

  async #write(
    name: string,
    data: Uint8Array,
    time: number,
    { executable = false, mode, folders, mayReplace, expected }: WriteOptions,
  ): Promise<Permissions | undefined> {
    const path = this.#path(name)
    await this.#makeParents(name)
    if (folders?.wanted) this.modes.apply(name, folders.wanted, folders.before)
    const stats = await this.#stat(path)
    if (stats?.isDirectory() && !(await removeEmptyTree(path))) throw pathBlockedError(name, 'a directory')
    if (stats && !stats.isFile() && !stats.isDirectory()) throw pathBlockedError(name, 'a link or a device')
    const partial = tempPathIn(dirname(path))
    const old = stats?.isFile() ? stats : undefined
    const kept = old && mode === undefined ? withExecutable(old.mode & 0o777, executable) : undefined
    let written: Stats
    try {
      const file = await createDurableFile(
        partial,
        'wx',
        writableOnWindows(kept ?? mode ?? defaultFileMode(executable)),
      )
      try {
        // chown needs privileges, and some file systems refuse chown and chmod
        if (old) await file.chown(old.uid, old.gid).catch(() => undefined)
        if (kept !== undefined) await file.chmod(writableOnWindows(kept)).catch(() => undefined)
        await file.writeFile(data)
        await file.utimes(time / 1_000, time / 1_000)
        written = await file.stat()
        await file.sync()
      } finally {
        await file.close()
      }
      const isVetoed = mayReplace && !(await mayReplace(Math.round(written.mtimeMs)))
      if (!isVetoed) await this.#backUp(name, expected, data)
      if (isVetoed || hasChanged(path, expected)) {
        await unlink(partial)
        return undefined
      }
      renameSync(partial, path)
    } catch (error) {
      await unlink(partial).catch(() => undefined)
      throw error
    }
    return permissionsOnDisk(written.mode)
  }

  /** Passes a file to the keeper, unless it stays or has the contents `next`. No other wait may follow this one. */
  async #backUp(name: string, expected: ExpectedFileState | undefined, next?: Uint8Array): Promise<void> {
    const path = this.#path(name)
    let kept: Stats | undefined
    for (let attempt = 0; this.#backups && attempt < maxReadAttempts; attempt++) {
      const now = lstatSync(path, { throwIfNoEntry: false })
      if (!now?.isFile() || hasChanged(path, expected)) return
      if (now.ino === kept?.ino && now.ctimeMs === kept.ctimeMs && now.size === kept.size) return
      const old =
        now.size === next?.length ? await readStableFile(path, name, now.size).catch(() => undefined) : undefined
      if (!next || !old?.data.equals(next)) await this.#backups.backUp(name, path)
      kept = now
    }
  }

  /**
   * Removes a regular file, and the empty folders above it that this object has created. Resolves to false if there was
   * no such file.
   */
  async remove(name: string, expected?: ExpectedFileState): Promise<boolean> {
    const path = this.#path(name)
    this.#setSize(name, 0)
    if (!(await this.#parentsAreDirectories(name)) || !(await this.#stat(path))?.isFile()) return false
    await this.#backUp(name, expected)
    if (!removeIfUnchanged(path, expected)) return false
    for (let parent = dirname(path); this.#createdDirs.has(parent); parent = dirname(parent)) {
      if (
        !isSameDirectory(this.#createdDirs.get(parent), identifyParentDir(parent, '')) ||
        !(await removeIfEmpty(parent))
      )
        break
      this.#createdDirs.delete(parent)
    }
    return true
  }

  /** Removes the unfinished files that killed processes have left in the root and beside the given files. */
  async removePartials(names: Iterable<string>): Promise<void> {
    const parents = new Set([this.#root])
    for (const name of names) if (!fileNameError(name)) parents.add(dirname(this.#path(name)))
    for (const parent of parents) {
      if ((await realpath(parent).catch(() => undefined)) !== parent) continue
      for (const entry of await readdir(parent).catch(() => [])) {
        if (tempFilePattern.test(entry)) await removeTempFile(join(parent, entry))
      }
    }
  }

  #path(name: string): string {
    const issue = fileNameError(name)
    if (issue) throw redactedError('ERR_KEY', `the file name ${JSON.stringify(name)} ${issue}`)
    return join(this.#root, ...name.split('/'))
  }

  async #stat(path: string): Promise<Stats | undefined> {
    return lstat(path).catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOENT' || error.code === 'ENOTDIR') return undefined
      throw error
    })
  }

  /** Creates the folders above a file. */
  async #makeParents(name: string): Promise<void> {
    const parts = name.split('/').slice(0, -1)
    for (let depth = 1; depth <= parts.length; depth++) {
      const parent = parts.slice(0, depth).join('/')
      const path = join(this.#root, ...parts.slice(0, depth))
      const stats = await this.#stat(path)
      if (stats?.isDirectory()) continue
      if (stats)
        throw pathBlockedError(name, stats.isFile() ? `the file "${parent}"` : `"${parent}", a link or a device,`)
      if (mkdirSync(path, { recursive: true }) !== undefined) this.#createdDirs.set(path, identifyParentDir(path, ''))
      this.modes.markCreated(path)
    }
    await this.#assertInsideRoot(join(this.#root, ...parts))
  }

  async #parentsAreDirectories(name: string): Promise<boolean> {
    const parts = name.split('/').slice(0, -1)
    for (let depth = 1; depth <= parts.length; depth++) {
      if (!(await this.#stat(join(this.#root, ...parts.slice(0, depth))))?.isDirectory()) return false
    }
    return true
  }

  /** Checks the real path as well, because a link may have been created since its parents were checked. */
  async #assertInsideRoot(path: string): Promise<void> {
    const real = await realpath(path)
    const root = this.#root.endsWith(sep) ? this.#root : this.#root + sep
    if (real === this.#root || real.startsWith(root)) return
    throw new TelepathineError('ERR_DENIED', `${path} resolves outside ${this.#root}`)
  }
}

/** Opens a file for reading. Resolves to undefined for a missing file or a link. */
export function openFile(path: string): Promise<FileHandle | undefined> {
  const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK
  return open(path, flags).catch((error: NodeJS.ErrnoException) => {
    if (notAFileCodes.has(error.code)) return undefined
    throw error
  })
}

/** Reads a regular file as {@link Folder.read} does. Errors contain `name` instead of the path. */
export async function readStableFile(path: string, name: string, maxFileSize: number): Promise<FileOnDisk | undefined> {
  const file = await openFile(path)
  if (!file) return undefined
  try {
    for (let attempt = 0; attempt < maxReadAttempts; attempt++) {
      const before = await file.stat()
      if (!before.isFile()) return undefined
      if (before.size > maxFileSize) throw tooLargeError(name, before.size, maxFileSize)
      const data = Buffer.alloc(before.size)
      const { bytesRead } = await file.read(data, 0, before.size, 0)
      const after = await file.stat()
      if (bytesRead !== after.size || after.mtimeMs !== before.mtimeMs) continue
      return { data, time: Math.round(after.mtimeMs), ...permissionsOnDisk(after.mode) }
    }
    throw new TelepathineError('ERR_BUSY', `${name} changed while it was being read`)
  } finally {
    await file.close()
  }
}

/**
 * Whether a file is not in the expected state. This check and the change after it must be synchronous: during a
 * backlog, an asynchronous call waits behind many others, and an edit in that time would be lost.
 */
function hasChanged(path: string, expected: ExpectedFileState | undefined): boolean {
  if (!expected) return false
  const stats = lstatSync(path, { throwIfNoEntry: false })
  const { changedAt } = expected
  if (stats?.isFile() && changedAt !== undefined && Math.round(stats.ctimeMs) !== changedAt) return true
  return (stats?.isFile() ? Math.round(stats.mtimeMs) : undefined) !== expected.time
}

/**
 * Removes a file if it is in the expected state. Another process can write it between the check and the removal, so
 * the file is first moved out of reach, and then checked again.
 */
function removeIfUnchanged(path: string, expected: ExpectedFileState | undefined): boolean {
  if (hasChanged(path, expected)) return false
  const tempPath = tempPathIn(dirname(path))
  renameSync(path, tempPath)
  const isChanged = hasChanged(tempPath, expected && { time: expected.time })
  if (isChanged && !existsSync(path)) renameSync(tempPath, path)
  else unlinkSync(tempPath)
  return !isChanged
}

/** Error codes of `open` for a missing file, a file among the parents, a link, a folder and a socket. */
const notAFileCodes = new Set<string | undefined>(['ENOENT', 'ENOTDIR', 'ELOOP', 'EISDIR', 'ENXIO'])

/** Whether an error of the system says that a path does not exist. */
export function isMissing(error: unknown): boolean {
  const { code } = error as NodeJS.ErrnoException
  return code === 'ENOENT' || code === 'ENOTDIR' || code === 'ELOOP'
}

/** Handles a rejection: a missing path becomes undefined. */
export function ignoreMissing(error: unknown): undefined {
  if (isMissing(error)) return undefined
  throw error
}

/** The mode of a file that has no other. */
export function defaultFileMode(executable: boolean): number {
  return executable ? 0o755 : 0o644
}

/** The bits of a mode that are shared. The owner can always read a copy, and other users cannot write it. */
export function sharedMode(mode: number): number {
  return (mode & 0o755) | 0o400
}

function permissionsOnDisk(bits: number): Permissions {
  const executable = isExecutable(bits)
  const mode = sharedMode(bits)
  const isRestricted =
    process.platform !== 'win32' && (mode & defaultFileMode(executable)) !== defaultFileMode(executable)
  return { ...(executable && { executable }), ...(isRestricted && { mode }) }
}

/** Sets or removes the execute permission for all users who may read. */
function withExecutable(mode: number, executable: boolean): number {
  if (isExecutable(mode) === executable) return mode
  return executable ? mode | ((mode & 0o444) >> 2) : mode & ~0o111
}

/** Windows cannot replace a file that is read-only. */
function writableOnWindows(mode: number): number {
  return process.platform === 'win32' ? mode | 0o200 : mode
}

/** Whether the owner may execute a file with this mode. */
function isExecutable(mode: number): boolean {
  return (mode & 0o100) !== 0
}

/** Removes a folder that holds nothing but empty folders. Otherwise all of them stay. */
async function removeEmptyTree(path: string): Promise<boolean> {
  const dirs = [path]
  for (const dir of dirs) {
    for (const entry of await readdir(dir, { withFileTypes: true }).catch(() => [])) {
      if (!entry.isDirectory()) return false
      dirs.push(join(dir, entry.name))
    }
  }
  for (const dir of dirs.toReversed()) if (!(await removeIfEmpty(dir))) return false
  return true
}

/** Removes a folder if it is empty, and resolves to whether it has. */
export async function removeIfEmpty(path: string): Promise<boolean> {
  return rmdir(path).then(
    () => true,
    () => false,
  )
}

function tooLargeError(what: string, bytes: number, maxBytes: number): TelepathineError {
  return new TelepathineError('ERR_TOO_LARGE', `${what} must be at most ${maxBytes} bytes, got ${bytes}`)
}

function pathBlockedError(name: string, what: string): TelepathineError {
  return new TelepathineError('ERR_DENIED', `${name} cannot be written: ${what} is in the way`)
}
