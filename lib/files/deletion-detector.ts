import { isUtf8 } from 'node:buffer'
import { type BigIntStats, existsSync, lstatSync, opendirSync, readlinkSync, realpathSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ignoreMissing } from './shared-directory.js'
import { joinName, readDirEntries, type WatchedTree } from './watched-tree.js'

/** What the disk shows of a file. Only `absent` may spread as a deletion. */
export type FileObservation = { readonly kind: 'present' | 'absent' } | HiddenFile

/** A file that is not visible, but may exist. */
export interface HiddenFile {
  readonly kind: 'unknown'
  /** The link or folder that hides the file. The empty name is the root. */
  readonly at: string
  /** Continues a sentence whose subject is `at`. */
  readonly reason: string
}

/** Where a file was last present. */
interface LastKnownLocation {
  /** The identity of each folder from the root down to the file. */
  readonly dirs: readonly string[]
  /** The file system of the last folder. An overlay gives files another number than folders. */
  readonly device: bigint | undefined
  /** For a link: its text, the real path of its target, and the identity of that target's folder. */
  readonly link: { readonly text: string; readonly target: string; readonly dir: string } | undefined
  /** Whether the system has since reported the removal of this very name. */
  isUnlinked: boolean
}

/**
 * Decides whether a missing file was deleted, for {@link FileInput} and {@link FileSync}.
 *
 * An unmounted volume looks like an empty folder, so a deletion needs evidence from the file's own file system:
 *
 * - a folder in which the file was known lacks it now,
 * - the system has reported its removal, or
 * - another folder in that place holds files, as after a build or a restart, and lacks this one.
 */
export class DeletionDetector {
  readonly #tree: WatchedTree
  /** Bounded by the number of files, because callers {@link forget} the deleted ones. */
  readonly #locations = new Map<string, LastKnownLocation>()

  constructor(tree: WatchedTree) {
    this.#tree = tree
  }

  /** Looks for a file, and remembers where it is. Throws the system's error if a folder cannot be examined. */
  observe(name: string): FileObservation {
    const known = this.#locations.get(name)
    const { dirs, dir, at, stats } = this.#walkPath(name)
    const nearest = dirs.at(-1)
    if (at === name && stats?.isFile()) return this.#recordPresent(name, dirs)
    if (stats?.isSymbolicLink()) {
      if (at === name && this.#isFile(name)) return this.#recordPresent(name, dirs, readLinkInfo(this.#path(name)))
      if (at === name && hasLostTarget(this.#path(name), known?.link)) return absent
      return hiddenFile(at, 'is a link that is not followed')
    }
    if (known && stats && !stats.isFile() && !stats.isDirectory())
      return hiddenFile(at, 'has become a device or socket')
    if (known && nearest && nearest.dev !== known.device)
      return hiddenFile(dir, 'is missing a previously mounted volume')
    if (known?.isUnlinked) return absent
    if (nearest && (known?.dirs[dirs.length - 1] === identityOf(nearest) || this.#containsFile(dir))) return absent
    return hiddenFile(dir, 'appears to have no files')
  }

  /** Whether a folder with files has taken the place of the one that held a missing file. */
  isParentReplaced(name: string): boolean {
    const known = this.#locations.get(name)
    const { dirs, dir } = this.#walkPath(name)
    const nearest = dirs.at(-1)
    if (!nearest || known?.isUnlinked) return false
    return known?.dirs[dirs.length - 1] !== identityOf(nearest) && this.#containsFile(dir)
  }

  /** Whether the root shows no file, or cannot be read. */
  get isEmpty(): boolean {
    try {
      return !this.#containsFile('')
    } catch {
      return true
    }
  }

  /** Whether a file has disappeared whose deletion has not been handled yet. */
  get hasMissingFile(): boolean {
    return [...this.#locations.keys()].some((name) => !existsSync(this.#path(name)))
  }

  /** Notes a system event that has created, moved or removed a name. */
  handleRename(name: string): void {
    const known = this.#locations.get(name)
    if (known) known.isUnlinked = !existsSync(this.#path(name))
  }

  /** Call it once the deletion of a file has been handled. */
  untrack(name: string): void {
    this.#locations.delete(name)
  }

  /**
   * Lists the names at or below a name that are not absent. A name with a final `/` stands for all names below it.
   * Receivers compare their copies with this list, because a new process does not know the earlier files.
   */
  async listNames(name: string): Promise<string[]> {
    if (this.#tree.singleFileName !== undefined) return [this.#tree.singleFileName]
    const names: string[] = []
    await this.#collectNames(name, names)
    return names
  }

  /** Resolves to whether it has found a file. */
  async #collectNames(name: string, names: string[]): Promise<boolean> {
    let hasFile = false
    try {
      if (name !== '' && !this.#walkPath(name).stats?.isDirectory()) {
        const seen = this.observe(name)
        if (seen.kind === 'present' || (seen.kind === 'unknown' && seen.at === name)) names.push(name)
        if (seen.kind === 'unknown') names.push(`${name}/`)
        return seen.kind === 'present'
      }
      for (const entry of await readDirEntries(this.#path(name))) {
        const child = joinName(name, entry.name.toString())
        if (this.#tree.isIgnored(child) || !isUtf8(entry.name)) continue
        if (entry.isFile()) names.push(child)
        if (entry.isFile() || (await this.#collectNames(child, names))) hasFile = true
      }
    } catch {
      // the watch reports the error; the name may be a file or a folder
      if (name !== '') names.push(name)
    }
    if (!hasFile) names.push(`${name}/`)
    return hasFile
  }

  /** Goes from the root towards a name while there are folders. `at` is the entry of `folder` at which it has ended. */
  #walkPath(name: string): { dirs: BigIntStats[]; dir: string; at: string; stats: BigIntStats | undefined } {
    const dirs: BigIntStats[] = []
    let [dir, at, stats] = ['', '', statIfExists(this.#tree.rootPath, statSync)]
    for (const part of name.split('/')) {
      if (!stats?.isDirectory()) break
      dirs.push(stats)
      dir = at
      at = joinName(dir, part)
      stats = statIfExists(this.#path(at), lstatSync)
      if (stats?.isSymbolicLink() && this.#tree.isVolumeLink(at))
        stats = statIfExists(this.#path(at), statSync) ?? stats
    }
    return { dirs, dir, at, stats }
  }

  #recordPresent(name: string, dirs: readonly BigIntStats[], link?: LastKnownLocation['link']): FileObservation {
    this.#locations.set(name, { dirs: dirs.map(identityOf), device: dirs.at(-1)?.dev, link, isUnlinked: false })
    return { kind: 'present' }
  }

  /** Stops at the first file, so that the cost of a deletion does not grow with its folder. */
  #containsFile(dir: string): boolean {
    const entries = opendirSync(this.#path(dir))
    try {
      for (let entry = entries.readSync(); entry; entry = entries.readSync()) {
        const name = joinName(dir, entry.name)
        if (this.#tree.isIgnored(name)) continue
        try {
          if (this.#isFile(name) || (this.#walkPath(name).stats?.isDirectory() && this.#containsFile(name))) return true
        } catch {
          // an entry that cannot be read, such as lost+found, is no evidence
        }
      }
      return false
    } finally {
      entries.closeSync()
    }
  }

  #isFile(name: string): boolean {
    return statIfExists(this.#path(name), this.#tree.followsLinks ? statSync : lstatSync)?.isFile() === true
  }

  #path(name: string): string {
    return join(this.#tree.rootPath, name)
  }
}

const absent: FileObservation = { kind: 'absent' }

function hiddenFile(at: string, reason: string): HiddenFile {
  return { kind: 'unknown', at, reason }
}

function readLinkInfo(path: string): LastKnownLocation['link'] {
  try {
    const target = realpathSync(path)
    return { text: readlinkSync(path), target, dir: identityOf(statSync(dirname(target), { bigint: true })) }
  } catch (error) {
    return ignoreMissing(error)
  }
}

/** Whether the target of an unchanged link is missing from the folder in which it was known. */
function hasLostTarget(path: string, link: LastKnownLocation['link']): boolean {
  if (!link || readlinkSync(path) !== link.text || statIfExists(link.target, lstatSync)) return false
  const dir = statIfExists(dirname(link.target), statSync)
  return dir !== undefined && identityOf(dir) === link.dir
}

function identityOf({ dev, ino }: BigIntStats): string {
  return `${dev} ${ino}`
}

/** Undefined for a missing path. */
function statIfExists(path: string, read: typeof statSync): BigIntStats | undefined {
  try {
    return read(path, { bigint: true, throwIfNoEntry: false })
  } catch (error) {
    return ignoreMissing(error)
  }
}
