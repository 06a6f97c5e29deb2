import { isUtf8 } from 'node:buffer'
import { readlinkSync, watch, type FSWatcher, type Stats } from 'node:fs'
import { lstat, readdir, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join, sep } from 'node:path'
import { otherRuntime } from '../common/runtime.js'
import { TelepathineError } from '../common/errors.js'
import { ifMissing, isMissing } from './folder.js'
import { type Home, homeOf } from './home.js'
import { journalPrefix, partialPrefix } from './name.js'

/** Kubernetes keeps the files of a volume in a dated folder. It links `..data` to that, and each name to `..data`. */
const volumeParts = /^\.\.(data|data_tmp|\d{4}(_\d\d){5}\.\d+)$/

/** Folders that one call of {@link Tree.noticeMounts} examines, so that a large tree costs no more than a small one. */
const foldersPerTurn = 32

interface WatchedFolder {
  readonly watcher: FSWatcher | undefined
  /** The watcher stays with this folder when another one takes its path. */
  readonly home: Home | undefined
  /** The names that were seen in it. */
  readonly names: Set<string>
}

/** Receives the reports of a {@link Tree}. */
export interface TreeHandlers {
  /** The system reported a change of a name, or a scan found a file. The empty name is the root. */
  noticed(name: string, change: 'certain' | 'possible'): void
  /** The system reported that a name was created, moved or removed. */
  renamed(name: string): void
  /** A folder cannot be read or watched, or has a name that is not UTF-8. */
  failed(error: Error): void
}

/**
 * The folders below a path, with one system watcher for each. Names are relative paths with `/` separators.
 *
 * An event costs the same in a folder of any size. Libraries for watching read the whole folder again instead.
 */
export class Tree {
  /** Events of all trees. They share one queue in the system, which drops events without notice when it is full. */
  static events = 0

  /** Real path of the root; for a single file, of its folder. */
  base = ''
  /** Names that are links. The system does not report changes of their targets. */
  readonly links = new Set<string>()
  readonly #path: string
  /** Name of the only file, if the path is not a folder. */
  readonly single: string | undefined
  readonly followsLinks: boolean
  readonly #handlers: TreeHandlers
  readonly #folders = new Map<string, WatchedFolder>()
  #unexamined = this.#folders.entries()
  /** Failures that were reported, so that the next scan does not repeat them. */
  readonly #reported = new Set<string>()
  #closed = false

  constructor(path: string, isFolder: boolean, followsLinks: boolean, handlers: TreeHandlers) {
    this.#path = path
    this.single = isFolder ? undefined : basename(path)
    this.followsLinks = followsLinks
    this.#handlers = handlers
  }

  /** The folder that is watched, as the user named it. */
  get top(): string {
    return this.single === undefined ? this.#path : dirname(this.#path)
  }

  /** Whether a name was a folder at the last scan. */
  hasFolder(name: string): boolean {
    return this.#folders.has(name)
  }

  /** Whether a link belongs to a Kubernetes volume. Other links to folders are not followed: they could form cycles. */
  isVolumeLink(name: string): boolean {
    try {
      return this.followsLinks && readlinkSync(join(this.top, name)) === `..data/${name}`
    } catch {
      return false
    }
  }

  /** The names that were seen below a folder. */
  *namesBelow(folder: string): Iterable<string> {
    for (const name of this.#folders.get(folder)?.names ?? []) {
      yield name
      yield* this.namesBelow(name)
    }
  }

  /** The state of a name, or of its target if it is a link to follow. Undefined if it is missing. */
  async stat(name: string): Promise<Stats | undefined> {
    const path = join(this.base, name)
    const own = (await this.#isReachable(name)) ? await lstat(path).catch(ifMissing) : undefined
    const siblings = this.#folders.get(parentOf(name))?.names
    if (own) siblings?.add(name)
    else siblings?.delete(name)
    if (!own?.isSymbolicLink() || !this.followsLinks) {
      this.links.delete(name)
      return own
    }
    this.links.add(name)
    const target = await stat(path).catch(ifMissing)
    return target?.isDirectory() && !this.isVolumeLink(name) ? own : target
  }

  /**
   * The real path of a file; undefined if it is missing.
   *
   * @throws TelepathineError (by rejection) `ERR_DENIED` for a link that leads out of the folder
   */
  async locate(name: string): Promise<string | undefined> {
    if (!(await this.#isReachable(name))) return undefined
    const real = await realpath(join(this.base, name)).catch(ifMissing)
    if (real === undefined || this.single !== undefined || real.startsWith(join(this.base, sep))) return real
    if (!(await stat(real).catch(ifMissing))?.isFile()) return undefined
    const reason = 'the link points outside the directory; give it its own FileInput'
    throw new TelepathineError('ERR_DENIED', `${JSON.stringify(name)} is not shared: ${reason}`)
  }

  /** Watches a folder and its subfolders anew, and reports their files. */
  async scan(folder: string): Promise<void> {
    this.#watch(folder)
    if (this.single !== undefined) return this.#handlers.noticed(this.single, 'possible')
    const entries = await entriesOf(join(this.base, folder)).catch((error: Error) => this.#fail(folder, error))
    if (!entries) return
    for (const entry of entries) {
      const name = childOf(folder, entry.name.toString())
      if (this.isIgnored(name)) continue
      if (!isUtf8(entry.name)) {
        const error = new TelepathineError('ERR_KEY', `${JSON.stringify(name)} is not shared: the name is not UTF-8`)
        this.#fail(`${folder}/${entry.name.toString('latin1')}`, error)
      } else if (entry.isDirectory()) await this.scan(name)
      else this.#handlers.noticed(name, 'possible')
    }
  }

  /** Reports subfolders whose path leads to another folder now. The system sends no event for a mount. */
  async noticeMounts(): Promise<void> {
    for (let count = 0; count < foldersPerTurn; count++) {
      const next = this.#unexamined.next()
      if (next.done) return void (this.#unexamined = this.#folders.entries())
      const [name, { home }] = next.value
      const now = name === '' ? undefined : await stat(join(this.base, name)).catch(() => undefined)
      if (now && (now.dev !== home?.device || now.ino !== home.inode)) this.#handlers.noticed(name, 'certain')
    }
  }

  /** Stops to watch a folder and its subfolders. */
  drop(folder: string): void {
    for (const name of [folder, ...this.namesBelow(folder)]) {
      this.#folders.get(name)?.watcher?.close()
      this.#folders.delete(name)
    }
  }

  /** Ends the system's events. Scans still work. */
  close(): void {
    this.#closed = true
    for (const { watcher } of this.#folders.values()) watcher?.close()
  }

  /** Whether no link lies between the root and a name. A folder may have become one, or may not be watched yet. */
  async #isReachable(name: string): Promise<boolean> {
    if (this.#folders.has(parentOf(name))) return true
    const parent = join(this.base, parentOf(name))
    return (await realpath(parent).catch(ifMissing)) === parent
  }

  #watch(folder: string): void {
    const { watcher: old, names = new Set<string>() } = this.#folders.get(folder) ?? {}
    const home = homeOf(this.base, `${folder}/`)
    let watcher: FSWatcher | undefined
    try {
      if (!this.#closed) watcher = watch(join(this.base, folder), (type, name) => this.#event(folder, type, name))
    } catch (error) {
      this.#fail(folder, error as Error)
    }
    watcher?.on('error', () => this.#handlers.noticed(folder, 'certain'))
    old?.close()
    this.#folders.set(folder, { watcher, home, names })
    if (folder !== '') this.#folders.get(parentOf(folder))?.names.add(folder)
  }

  #event(folder: string, type: string, entry: string | null): void {
    Tree.events++
    // an event about the watched folder itself carries that folder's name
    const mayBeAboutFolder = entry === basename(folder || this.base)
    const isAboutRoot = folder === '' && mayBeAboutFolder
    if (entry === null || isAboutRoot || entry.includes('\uFFFD')) this.#handlers.noticed(folder, 'certain')
    if (entry === null) return
    const name = childOf(folder, entry)
    if (this.isIgnored(name)) return
    if (type === 'rename' && !mayBeAboutFolder) this.#handlers.renamed(name)
    this.#handlers.noticed(name, 'certain')
  }

  /** Whether a name is never shared. */
  isIgnored(name: string): boolean {
    if (this.single !== undefined) return name !== this.single
    const isOwn = [partialPrefix, journalPrefix].some((prefix) => basename(name).startsWith(prefix))
    return isOwn || (this.followsLinks && volumeParts.test(name))
  }

  #fail(name: string, error: NodeJS.ErrnoException): void {
    const id = `${error.code} ${name}`
    if (isMissing(error) || this.#reported.has(id)) return
    this.#reported.add(id)
    this.#handlers.failed(error)
  }
}

/** Lists a folder with the bytes of each name, which need not be UTF-8. */
export async function entriesOf(
  path: string,
): Promise<{ readonly name: Buffer; isDirectory(): boolean; isFile(): boolean }[]> {
  if (otherRuntime() !== 'Bun') return readdir(path, { encoding: 'buffer', withFileTypes: true })
  // Bun returns either bytes or types
  return Promise.all(
    (await readdir(path, 'buffer')).map(async (name) => {
      const stats = await lstat(join(path, name.toString())).catch(ifMissing)
      return { name, isDirectory: () => stats?.isDirectory() === true, isFile: () => stats?.isFile() === true }
    }),
  )
}

/** The name of an entry of a folder. */
export function childOf(folder: string, entry: string): string {
  return folder === '' ? entry : `${folder}/${entry}`
}

function parentOf(name: string): string {
  return name.slice(0, Math.max(0, name.lastIndexOf('/')))
}
