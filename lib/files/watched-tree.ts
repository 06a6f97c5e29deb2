import { isUtf8 } from 'node:buffer'
import { readlinkSync, watch, type FSWatcher, type Stats } from 'node:fs'
import { lstat, readdir, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, sep } from 'node:path'
import { nonNodeRuntime } from '../common/runtime.js'
import { TelepathineError } from '../common/errors.js'
import { ignoreMissing, isMissing } from './shared-directory.js'
import { type DirectoryIdentity, identifyParentDir } from './directory-identity.js'
import { journalPrefix, tempFilePrefix } from './name.js'

/** Kubernetes keeps the files of a volume in a dated folder. It links `..data` to that, and each name to `..data`. */
const kubernetesInternalName = /^\.\.(data|data_tmp|\d{4}(_\d\d){5}\.\d+)$/

/** Folders that one call of {@link Tree.noticeMounts} examines, so that a large tree costs no more than a small one. */
const dirsPerMountCheck = 32

interface WatchedDir {
  readonly watcher: FSWatcher | undefined
  /** The watcher stays with this folder when another one takes its path. */
  readonly home: DirectoryIdentity | undefined
  /** The names that were seen in it. */
  readonly names: Set<string>
}

/** Receives the reports of a {@link Tree}. */
export interface TreeHandlers {
  /** The system reported a change of a name, or a scan found a file. The empty name is the root. */
  onChange(name: string, change: 'certain' | 'possible'): void
  /** The system reported that a name was created, moved or removed. */
  onRename(name: string): void
  /** A folder cannot be read or watched, or has a name that is not UTF-8. */
  onError(error: Error): void
}

/**
 * The folders below a path, with one system watcher for each. Names are relative paths with `/` separators.
 *
 * An event costs the same in a folder of any size. Libraries for watching read the whole folder again instead.
 */
export class WatchedTree {
  /** Events of all trees. They share one queue in the system, which drops events without notice when it is full. */
  static eventCount = 0

  /** Real path of the root; for a single file, of its folder. */
  realRoot = ''
  /** Names that are links. The system does not report changes of their targets. */
  readonly links = new Set<string>()
  readonly #path: string
  /** Name of the only file, if the path is not a folder. */
  readonly singleFileName: string | undefined
  readonly followsLinks: boolean
  readonly #handlers: TreeHandlers
  readonly #dirs = new Map<string, WatchedDir>()
  #mountCheckCursor = this.#dirs.entries()
  /** Failures that were reported, so that the next scan does not repeat them. */
  readonly #reportedErrors = new Set<string>()
  #closed = false

  constructor(path: string, isDirectory: boolean, followsLinks: boolean, handlers: TreeHandlers) {
    this.#path = path
    this.singleFileName = isDirectory ? undefined : basename(path)
    this.followsLinks = followsLinks
    this.#handlers = handlers
  }

  /** The folder that is watched, as the user named it. */
  get rootPath(): string {
    return this.singleFileName === undefined ? this.#path : dirname(this.#path)
  }

  /** Whether a name was a folder at the last scan. */
  hasDir(name: string): boolean {
    return this.#dirs.has(name)
  }

  /** Whether a link belongs to a Kubernetes volume. Other links to folders are not followed: they could form cycles. */
  isVolumeLink(name: string): boolean {
    try {
      return this.followsLinks && readlinkSync(join(this.rootPath, name)) === `..data/${name}`
    } catch {
      return false
    }
  }

  /** The names that were seen below a folder. */
  *namesBelow(dir: string): Iterable<string> {
    for (const name of this.#dirs.get(dir)?.names ?? []) {
      yield name
      yield* this.namesBelow(name)
    }
  }

  /** The state of a name, or of its target if it is a link to follow. Undefined if it is missing. */
  async stat(name: string): Promise<Stats | undefined> {
    const path = join(this.realRoot, name)
    const own = (await this.#isReachable(name)) ? await lstat(path).catch(ignoreMissing) : undefined
    const siblings = this.#dirs.get(parentOf(name))?.names
    if (own) siblings?.add(name)
    else siblings?.delete(name)
    if (!own?.isSymbolicLink() || !this.followsLinks) {
      this.links.delete(name)
      return own
    }
    this.links.add(name)
    const target = await stat(path).catch(ignoreMissing)
    return target?.isDirectory() && !this.isVolumeLink(name) ? own : target
  }

  /**
   * The real path of a file; undefined if it is missing.
   *
   * @throws TelepathineError (by rejection) `ERR_DENIED` for a link that leads out of the folder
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

  /** Watches a folder and its subfolders anew, and reports their files. */
  async scan(dir: string): Promise<void> {
    this.#watch(dir)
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

  /** Reports subfolders whose path leads to another folder now. The system sends no event for a mount. */
  async detectMounts(): Promise<void> {
    for (let count = 0; count < dirsPerMountCheck; count++) {
      const next = this.#mountCheckCursor.next()
      if (next.done) return void (this.#mountCheckCursor = this.#dirs.entries())
      const [name, { home }] = next.value
      const now = name === '' ? undefined : await stat(join(this.realRoot, name)).catch(() => undefined)
      if (now && (now.dev !== home?.device || now.ino !== home.inode)) this.#handlers.onChange(name, 'certain')
    }
  }

  /** Stops to watch a folder and its subfolders. */
  unwatch(dir: string): void {
    for (const name of [dir, ...this.namesBelow(dir)]) {
      this.#dirs.get(name)?.watcher?.close()
      this.#dirs.delete(name)
    }
  }

  /** Ends the system's events. Scans still work. */
  close(): void {
    this.#closed = true
    for (const { watcher } of this.#dirs.values()) watcher?.close()
  }

  /** Whether no link lies between the root and a name. A folder may have become one, or may not be watched yet. */
  async #isReachable(name: string): Promise<boolean> {
    if (this.#dirs.has(parentOf(name))) return true
    const parent = join(this.realRoot, parentOf(name))
    return (await realpath(parent).catch(ignoreMissing)) === parent
  }

  #watch(dir: string): void {
    const { watcher: old, names = new Set<string>() } = this.#dirs.get(dir) ?? {}
    const home = identifyParentDir(this.realRoot, `${dir}/`)
    let watcher: FSWatcher | undefined
    try {
      if (!this.#closed) watcher = watch(join(this.realRoot, dir), (type, name) => this.#handleEvent(dir, type, name))
    } catch (error) {
      this.#reportOnce(dir, error as Error)
    }
    watcher?.on('error', () => this.#handlers.onChange(dir, 'certain'))
    old?.close()
    this.#dirs.set(dir, { watcher, home, names })
    if (dir !== '') this.#dirs.get(parentOf(dir))?.names.add(dir)
  }

  #handleEvent(dir: string, type: string, entry: string | null): void {
    WatchedTree.eventCount++
    // an event about the watched folder itself carries that folder's name
    const mayBeAboutDir = entry === basename(dir || this.realRoot)
    const isAboutRoot = dir === '' && mayBeAboutDir
    if (entry === null || isAboutRoot || entry.includes('\uFFFD')) this.#handlers.onChange(dir, 'certain')
    if (entry === null) return
    const name = joinName(dir, entry)
    if (this.isIgnored(name)) return
    if (type === 'rename' && !mayBeAboutDir) this.#handlers.onRename(name)
    this.#handlers.onChange(name, 'certain')
  }

  /** Whether a name is never shared. */
  isIgnored(name: string): boolean {
    if (this.singleFileName !== undefined) return name !== this.singleFileName
    const isOwn = [tempFilePrefix, journalPrefix].some((prefix) => basename(name).startsWith(prefix))
    return isOwn || (this.followsLinks && kubernetesInternalName.test(name))
  }

  #reportOnce(name: string, error: NodeJS.ErrnoException): void {
    const id = `${error.code} ${name}`
    if (isMissing(error) || this.#reportedErrors.has(id)) return
    this.#reportedErrors.add(id)
    this.#handlers.onError(error)
  }
}

/** Lists a folder with the bytes of each name, which need not be UTF-8. */
export async function readDirEntries(
  path: string,
): Promise<{ readonly name: Buffer; isDirectory(): boolean; isFile(): boolean }[]> {
  if (nonNodeRuntime() !== 'Bun') return readdir(path, { encoding: 'buffer', withFileTypes: true })
  // Bun returns either bytes or types
  return Promise.all(
    (await readdir(path, 'buffer')).map(async (name) => {
      const stats = await lstat(join(path, name.toString())).catch(ignoreMissing)
      return { name, isDirectory: () => stats?.isDirectory() === true, isFile: () => stats?.isFile() === true }
    }),
  )
}

/** The name of an entry of a folder. */
export function joinName(dir: string, entry: string): string {
  return dir === '' ? entry : `${dir}/${entry}`
}

function parentOf(name: string): string {
  return name.slice(0, Math.max(0, name.lastIndexOf('/')))
}
