import { isUtf8 } from 'node:buffer'
import { readlinkSync, watch, type FSWatcher, type Stats } from 'node:fs'
import { lstat, readdir, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, sep } from 'node:path'
import { nonNodeRuntime } from '../common/runtime.js'
import { TelepathineError } from '../common/errors.js'
import { ignoreMissing, isMissing } from './shared-directory.js'
import { type DirectoryIdentity, identifyParentDir } from './directory-identity.js'
import { journalPrefix, tempFilePrefix } from './name.js'

/**
 * Matches the internal entries of a Kubernetes volume. In such a volume, the files are stored in a timestamped
 * directory, `..data` is a symlink to that directory, and each visible name is a symlink into `..data`.
 */
const kubernetesInternalPattern = /^\.\.(data|data_tmp|\d{4}(_\d\d){5}\.\d+)$/

/**
 * The number of directories checked per call to {@link WatchedTree.detectMounts}, so that its cost doesn't grow with
 * the size of the tree.
 */
const dirsPerMountCheck = 32

interface WatchedDir {
  readonly watcher: FSWatcher | undefined
  /**
   * The identity of the watched directory. The watcher stays attached to this directory even if a different one is
   * later created at its path.
   */
  readonly home: DirectoryIdentity | undefined
  /** The names that have been seen in the directory. */
  readonly names: Set<string>
}

/** Callbacks for events from a {@link WatchedTree}. */
export interface TreeHandlers {
  /**
   * Called when the operating system reports a change (`certain`), or a scan finds a file (`possible`). An empty name
   * means the root.
   */
  onChange(name: string, change: 'certain' | 'possible'): void
  /** Called when the operating system reports that a name was created, moved or removed. */
  onRename(name: string): void
  /** Called when a directory can't be read or watched, or contains a name that isn't valid UTF-8. */
  onError(error: Error): void
}

/**
 * Watches a directory tree, using one `fs.watch` watcher per directory. Names are relative paths with `/` separators.
 *
 * File watching libraries reread the whole directory on each event. This class doesn't, so the cost of an event is
 * independent of the size of its directory.
 */
export class WatchedTree {
  /**
   * The total number of file system events across all instances. They share one kernel queue, which silently drops
   * events when it is full.
   */
  static eventCount = 0

  /** The root's real path. When watching a single file, the root is the file's directory. */
  realRoot = ''
  /**
   * The names that are symlinks. Empty unless `followsLinks` is set. The operating system doesn't report changes to
   * their targets.
   */
  readonly links = new Set<string>()
  readonly #path: string
  /** The file's name, if the watched path is a single file rather than a directory. */
  readonly singleFileName: string | undefined
  readonly followsLinks: boolean
  readonly #handlers: TreeHandlers
  readonly #watchedDirs = new Map<string, WatchedDir>()
  #mountCheckCursor = this.#watchedDirs.entries()
  /** Errors that have already been reported, so that the next scan doesn't report them again. */
  readonly #reportedErrors = new Set<string>()
  #closed = false

  constructor(path: string, isDirectory: boolean, followsLinks: boolean, handlers: TreeHandlers) {
    this.#path = path
    this.singleFileName = isDirectory ? undefined : basename(path)
    this.followsLinks = followsLinks
    this.#handlers = handlers
  }

  /** The watched directory's path, without resolving symlinks. */
  get rootPath(): string {
    return this.singleFileName === undefined ? this.#path : dirname(this.#path)
  }

  /** Whether a name was a directory in the last scan. */
  hasDir(name: string): boolean {
    return this.#watchedDirs.has(name)
  }

  /**
   * Whether a symlink is part of a Kubernetes volume. Other symlinks to directories aren't followed, because they could
   * form cycles.
   */
  isKubernetesLink(name: string): boolean {
    try {
      return this.followsLinks && readlinkSync(join(this.rootPath, name)) === `..data/${name}`
    } catch {
      return false
    }
  }

  /** Recursively yields the names that have been seen below a directory. */
  *namesBelow(dir: string): Iterable<string> {
    for (const name of this.#watchedDirs.get(dir)?.names ?? []) {
      yield name
      yield* this.namesBelow(name)
    }
  }

  /**
   * Resolves to a name's stats, or its target's if it is a symlink that should be followed. Resolves to undefined if it
   * is missing.
   */
  async stat(name: string): Promise<Stats | undefined> {
    const path = join(this.realRoot, name)
    const own = (await this.#isReachable(name)) ? await lstat(path).catch(ignoreMissing) : undefined
    const siblings = this.#watchedDirs.get(parentOf(name))?.names
    if (own) siblings?.add(name)
    else siblings?.delete(name)
    if (!own?.isSymbolicLink() || !this.followsLinks) {
      this.links.delete(name)
      return own
    }
    this.links.add(name)
    const target = await stat(path).catch(ignoreMissing)
    return target?.isDirectory() && !this.isKubernetesLink(name) ? own : target
  }

  /**
   * Resolves to a file's real path, or undefined if it is missing.
   *
   * @throws Rejects with `ERR_DENIED` for a symlink that points outside the directory.
   */
  async locate(name: string): Promise<string | undefined> {
    if (!(await this.#isReachable(name))) return undefined
    const real = await realpath(join(this.realRoot, name)).catch(ignoreMissing)
    if (real === undefined || this.singleFileName !== undefined || real.startsWith(join(this.realRoot, sep)))
      return real
    if (!(await stat(real).catch(ignoreMissing))?.isFile()) return undefined
    const reason = 'the link points outside the directory; give it its own FileInput'
    throw new TelepathineError('ERR_DENIED', `${JSON.stringify(name)} is not shared: ${reason}`)
  }

  /** Recreates the watchers for a directory and its subdirectories, and reports the files in them. */
  async scan(dir: string): Promise<void> {
    this.#watchDir(dir)
    if (this.singleFileName !== undefined) return this.#handlers.onChange(this.singleFileName, 'possible')
    const entries = await readDirEntries(join(this.realRoot, dir)).catch((error: Error) => this.#reportOnce(dir, error))
    if (!entries) return
    for (const entry of entries) {
      const name = joinName(dir, entry.name.toString())
      if (this.isIgnored(name)) continue
      if (!isUtf8(entry.name)) {
        const error = new TelepathineError('ERR_KEY', `${JSON.stringify(name)} is not shared: the name is not UTF-8`)
        this.#reportOnce(`${dir}/${entry.name.toString('latin1')}`, error)
      } else if (entry.isDirectory()) await this.scan(name)
      else this.#handlers.onChange(name, 'possible')
    }
  }

  /**
   * Reports subdirectories whose path now refers to a different directory. This is polled because mounts don't generate
   * events.
   */
  async detectMounts(): Promise<void> {
    for (let count = 0; count < dirsPerMountCheck; count++) {
      const next = this.#mountCheckCursor.next()
      if (next.done) return void (this.#mountCheckCursor = this.#watchedDirs.entries())
      const [name, { home }] = next.value
      const now = name === '' ? undefined : await stat(join(this.realRoot, name)).catch(() => undefined)
      if (now && (now.dev !== home?.device || now.ino !== home.inode)) this.#handlers.onChange(name, 'certain')
    }
  }

  /** Stops watching a directory and its subdirectories. */
  unwatch(dir: string): void {
    for (const name of [dir, ...this.namesBelow(dir)]) {
      this.#watchedDirs.get(name)?.watcher?.close()
      this.#watchedDirs.delete(name)
    }
  }

  /** Closes all watchers. Scans still work afterwards. */
  close(): void {
    this.#closed = true
    for (const { watcher } of this.#watchedDirs.values()) watcher?.close()
  }

  /**
   * Whether the path from the root to `name` contains no symlinks. If the parent directory isn't being watched, this is
   * checked on disk, because it may be new or may have been replaced by a symlink.
   */
  async #isReachable(name: string): Promise<boolean> {
    if (this.#watchedDirs.has(parentOf(name))) return true
    const parent = join(this.realRoot, parentOf(name))
    return (await realpath(parent).catch(ignoreMissing)) === parent
  }

  #watchDir(dir: string): void {
    const { watcher: old, names = new Set<string>() } = this.#watchedDirs.get(dir) ?? {}
    const home = identifyParentDir(this.realRoot, `${dir}/`)
    let watcher: FSWatcher | undefined
    try {
      if (!this.#closed) watcher = watch(join(this.realRoot, dir), (type, name) => this.#handleEvent(dir, type, name))
    } catch (error) {
      this.#reportOnce(dir, error as Error)
    }
    watcher?.on('error', () => this.#handlers.onChange(dir, 'certain'))
    old?.close()
    this.#watchedDirs.set(dir, { watcher, home, names })
    if (dir !== '') this.#watchedDirs.get(parentOf(dir))?.names.add(dir)
  }

  #handleEvent(dir: string, type: string, entry: string | null): void {
    WatchedTree.eventCount++
    // An event about the watched directory itself has that directory's name as its filename.
    const mayBeAboutDir = entry === basename(dir || this.realRoot)
    const isAboutRoot = dir === '' && mayBeAboutDir
    if (entry === null || isAboutRoot || entry.includes('\uFFFD')) this.#handlers.onChange(dir, 'certain')
    if (entry === null) return
    const name = joinName(dir, entry)
    if (this.isIgnored(name)) return
    if (type === 'rename' && !mayBeAboutDir) this.#handlers.onRename(name)
    this.#handlers.onChange(name, 'certain')
  }

  /** Whether a name is excluded from syncing. */
  isIgnored(name: string): boolean {
    if (this.singleFileName !== undefined) return name !== this.singleFileName
    const isOwn = [tempFilePrefix, journalPrefix].some((prefix) => basename(name).startsWith(prefix))
    return isOwn || (this.followsLinks && kubernetesInternalPattern.test(name))
  }

  #reportOnce(name: string, error: NodeJS.ErrnoException): void {
    const id = `${error.code} ${name}`
    if (isMissing(error) || this.#reportedErrors.has(id)) return
    this.#reportedErrors.add(id)
    this.#handlers.onError(error)
  }
}

/** Lists a directory, returning each name as raw bytes because it might not be valid UTF-8. */
export async function readDirEntries(
  path: string,
): Promise<{ readonly name: Buffer; isDirectory(): boolean; isFile(): boolean }[]> {
  if (nonNodeRuntime() !== 'Bun') return readdir(path, { encoding: 'buffer', withFileTypes: true })
  // Bun can return either raw names or file types, but not both.
  return Promise.all(
    (await readdir(path, 'buffer')).map(async (name) => {
      const stats = await lstat(join(path, name.toString())).catch(ignoreMissing)
      return { name, isDirectory: () => stats?.isDirectory() === true, isFile: () => stats?.isFile() === true }
    }),
  )
}

/** Joins a directory's relative name with the name of one of its entries. */
export function joinName(dir: string, entry: string): string {
  return dir === '' ? entry : `${dir}/${entry}`
}

function parentOf(name: string): string {
  return name.slice(0, Math.max(0, name.lastIndexOf('/')))
}
