import { isUtf8 } from 'node:buffer'
import { type BigIntStats, existsSync, lstatSync, opendirSync, readlinkSync, realpathSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ignoreMissing } from './shared-directory.js'
import { joinName, readDirEntries, type WatchedTree } from './watched-tree.js'

/** The result of looking for a file on disk. Only `absent` proves a deletion that can be replicated to other peers. */
export type FileObservation = { readonly kind: 'present' | 'absent' } | HiddenFile

/** A file that isn't visible, but might still exist. */
export interface HiddenFile {
  readonly kind: 'unknown'
  /** The symlink or directory that hides the file. The empty string means the root. */
  readonly at: string
  /**
   * Why the file isn't visible, such as `appears to have no files`. In error messages, this text follows the path in
   * `at`.
   */
  readonly reason: string
}

/** Where a file was last seen. */
interface LastKnownLocation {
  /** The identity of each directory from the root down to the file. */
  readonly dirs: readonly string[]
  /**
   * The device number of the file's directory. The file's own device number isn't used, because it differs from the
   * directory's on an overlay file system.
   */
  readonly device: bigint | undefined
  /**
   * Set if the file is a symlink: the link's text, its target's real path, and the identity of the target's directory.
   */
  readonly link: { readonly text: string; readonly target: string; readonly dir: string } | undefined
  /** Whether the operating system has reported the removal of this specific file since it was last seen. */
  isUnlinked: boolean
}

/**
 * Determines whether a missing file was deleted, for {@link FileInput} and {@link FileSync}.
 *
 * An unmounted volume looks like an empty directory, so a deletion requires one of these kinds of evidence from the
 * file's own file system:
 *
 * - The directory in which the file was seen no longer contains it.
 * - The operating system reported the file's removal.
 * - A different directory at the same path, for example after a build or a restart, contains other files but not this
 *   one.
 */
export class DeletionDetector {
  readonly #tree: WatchedTree
  /**
   * The last known location of each file. Bounded by the number of files, because callers {@link untrack} deleted
   * files.
   */
  readonly #locations = new Map<string, LastKnownLocation>()

  constructor(tree: WatchedTree) {
    this.#tree = tree
  }

  /** Looks for a file and records its location. Throws a file system error if a directory can't be accessed. */
  observe(name: string): FileObservation {
    const known = this.#locations.get(name)
    const { dirs, dir, at, stats } = this.#walkPath(name)
    const nearest = dirs.at(-1)
    if (at === name && stats?.isFile()) return this.#recordPresent(name, dirs)
    if (stats?.isSymbolicLink()) {
      if (at === name && this.#isFile(name)) return this.#recordPresent(name, dirs, readLinkInfo(this.#path(name)))
      if (at === name && isLinkTargetDeleted(this.#path(name), known?.link)) return absent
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

  /** Whether a missing file's directory has been replaced by a different one that contains files. */
  isParentReplaced(name: string): boolean {
    const known = this.#locations.get(name)
    const { dirs, dir } = this.#walkPath(name)
    const nearest = dirs.at(-1)
    if (!nearest || known?.isUnlinked) return false
    return known?.dirs[dirs.length - 1] !== identityOf(nearest) && this.#containsFile(dir)
  }

  /** Whether the root contains no files, or can't be read. */
  get isEmpty(): boolean {
    try {
      return !this.#containsFile('')
    } catch {
      return true
    }
  }

  /** Whether any file has disappeared without its deletion having been handled yet. */
  get hasMissingFile(): boolean {
    return [...this.#locations.keys()].some((name) => !existsSync(this.#path(name)))
  }

  /** Handles a file system event that reports that a name was created, moved or removed. */
  handleRename(name: string): void {
    const known = this.#locations.get(name)
    if (known) known.isUnlinked = !existsSync(this.#path(name))
  }

  /** Stops tracking a file. Call this once its deletion has been handled. */
  untrack(name: string): void {
    this.#locations.delete(name)
  }

  /**
   * Lists the files at or below `name` that exist or may exist. An entry that ends in `/` covers everything in that
   * directory. Receivers detect deletions by comparing their copies with this list, because a restarted sender doesn't
   * know which files existed earlier.
   */
  async listNames(name: string): Promise<string[]> {
    if (this.#tree.singleFileName !== undefined) return [this.#tree.singleFileName]
    const names: string[] = []
    await this.#collectNames(name, names)
    return names
  }

  /** Recursively appends the entries for {@link listNames} to `names`, and resolves to whether any file was found. */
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
      // The watcher reports the error. The name could be either a file or a directory, so list it as both.
      if (name !== '') names.push(name)
    }
    if (!hasFile) names.push(`${name}/`)
    return hasFile
  }

  /**
   * Walks down the path from the root to `name`, and stops early at the first component that isn't a directory. In the
   * result, `at` is the last component that was visited, and `dir` is its parent.
   */
  #walkPath(name: string): { dirs: BigIntStats[]; dir: string; at: string; stats: BigIntStats | undefined } {
    const dirs: BigIntStats[] = []
    let [dir, at, stats] = ['', '', statIfExists(this.#tree.rootPath, statSync)]
    for (const part of name.split('/')) {
      if (!stats?.isDirectory()) break
      dirs.push(stats)
      dir = at
      at = joinName(dir, part)
      stats = statIfExists(this.#path(at), lstatSync)
      if (stats?.isSymbolicLink() && this.#tree.isKubernetesLink(at))
        stats = statIfExists(this.#path(at), statSync) ?? stats
    }
    return { dirs, dir, at, stats }
  }

  #recordPresent(name: string, dirs: readonly BigIntStats[], link?: LastKnownLocation['link']): FileObservation {
    this.#locations.set(name, { dirs: dirs.map(identityOf), device: dirs.at(-1)?.dev, link, isUnlinked: false })
    return { kind: 'present' }
  }

  /**
   * Whether a directory tree contains any file. Stops at the first one, so that the cost of a deletion doesn't grow
   * with the size of its directory.
   */
  #containsFile(dir: string): boolean {
    const entries = opendirSync(this.#path(dir))
    try {
      for (let entry = entries.readSync(); entry; entry = entries.readSync()) {
        const name = joinName(dir, entry.name)
        if (this.#tree.isIgnored(name)) continue
        try {
          if (this.#isFile(name) || (this.#walkPath(name).stats?.isDirectory() && this.#containsFile(name))) return true
        } catch {
          // Skip an unreadable entry, such as lost+found, because it doesn't show that the directory contains files.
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

/** Whether a symlink is unchanged, but its target is missing from the directory in which it was last seen. */
function isLinkTargetDeleted(path: string, link: LastKnownLocation['link']): boolean {
  if (!link || readlinkSync(path) !== link.text || statIfExists(link.target, lstatSync)) return false
  const dir = statIfExists(dirname(link.target), statSync)
  return dir !== undefined && identityOf(dir) === link.dir
}

function identityOf({ dev, ino }: BigIntStats): string {
  return `${dev} ${ino}`
}

/** Returns undefined if the path doesn't exist. */
function statIfExists(path: string, read: typeof statSync): BigIntStats | undefined {
  try {
    return read(path, { bigint: true, throwIfNoEntry: false })
  } catch (error) {
    return ignoreMissing(error)
  }
}
