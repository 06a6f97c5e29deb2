import { isUtf8 } from 'node:buffer'
import { type BigIntStats, existsSync, lstatSync, opendirSync, readlinkSync, realpathSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ifMissing } from './folder.js'
import { childOf, entriesOf, type Tree } from './tree.js'

/** What the disk shows of a file. Only `absent` may spread as a deletion. */
export type Observation = { readonly kind: 'present' | 'absent' } | Unknown

/** A file that is not visible, but may exist. */
export interface Unknown {
  readonly kind: 'unknown'
  /** The link or folder that hides the file. The empty name is the root. */
  readonly at: string
  /** Continues a sentence whose subject is `at`. */
  readonly reason: string
}

/** Where a file was last present. */
interface Whereabouts {
  /** The identity of each folder from the root down to the file. */
  readonly folders: readonly string[]
  /** The file system of the last folder. An overlay gives files another number than folders. */
  readonly device: bigint | undefined
  /** For a link: its text, the real path of its target, and the identity of that target's folder. */
  readonly link: { readonly text: string; readonly target: string; readonly folder: string } | undefined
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
export class Presence {
  readonly #tree: Tree
  /** Bounded by the number of files, because callers {@link forget} the deleted ones. */
  readonly #known = new Map<string, Whereabouts>()

  constructor(tree: Tree) {
    this.#tree = tree
  }

  /** Looks for a file, and remembers where it is. Throws the system's error if a folder cannot be examined. */
  observe(name: string): Observation {
    const known = this.#known.get(name)
    const { folders, folder, at, stats } = this.#descend(name)
    const nearest = folders.at(-1)
    if (at === name && stats?.isFile()) return this.#remember(name, folders)
    if (stats?.isSymbolicLink()) {
      if (at === name && this.#isFile(name)) return this.#remember(name, folders, linkAt(this.#path(name)))
      if (at === name && hasLostTarget(this.#path(name), known?.link)) return absent
      return unknown(at, 'is a link that is not followed')
    }
    if (known && stats && !stats.isFile() && !stats.isDirectory()) return unknown(at, 'has become a device or socket')
    if (known && nearest && nearest.dev !== known.device)
      return unknown(folder, 'is missing a previously mounted volume')
    if (known?.isUnlinked) return absent
    if (nearest && (known?.folders[folders.length - 1] === identityOf(nearest) || this.#holdsFile(folder)))
      return absent
    return unknown(folder, 'appears to have no files')
  }

  /** Whether a folder with files has taken the place of the one that held a missing file. */
  isDisplaced(name: string): boolean {
    const known = this.#known.get(name)
    const { folders, folder } = this.#descend(name)
    const nearest = folders.at(-1)
    if (!nearest || known?.isUnlinked) return false
    return known?.folders[folders.length - 1] !== identityOf(nearest) && this.#holdsFile(folder)
  }

  /** Whether the root shows no file, or cannot be read. */
  get isEmpty(): boolean {
    try {
      return !this.#holdsFile('')
    } catch {
      return true
    }
  }

  /** Whether a file has disappeared whose deletion has not been handled yet. */
  get hasMissingFile(): boolean {
    return [...this.#known.keys()].some((name) => !existsSync(this.#path(name)))
  }

  /** Notes a system event that has created, moved or removed a name. */
  renamed(name: string): void {
    const known = this.#known.get(name)
    if (known) known.isUnlinked = !existsSync(this.#path(name))
  }

  /** Call it once the deletion of a file has been handled. */
  forget(name: string): void {
    this.#known.delete(name)
  }

  /**
   * Lists the names at or below a name that are not absent. A name with a final `/` stands for all names below it.
   * Receivers compare their copies with this list, because a new process does not know the earlier files.
   */
  async survey(name: string): Promise<string[]> {
    if (this.#tree.single !== undefined) return [this.#tree.single]
    const names: string[] = []
    await this.#survey(name, names)
    return names
  }

  /** Resolves to whether it has found a file. */
  async #survey(name: string, names: string[]): Promise<boolean> {
    let hasFile = false
    try {
      if (name !== '' && !this.#descend(name).stats?.isDirectory()) {
        const seen = this.observe(name)
        if (seen.kind === 'present' || (seen.kind === 'unknown' && seen.at === name)) names.push(name)
        if (seen.kind === 'unknown') names.push(`${name}/`)
        return seen.kind === 'present'
      }
      for (const entry of await entriesOf(this.#path(name))) {
        const child = childOf(name, entry.name.toString())
        if (this.#tree.isIgnored(child) || !isUtf8(entry.name)) continue
        if (entry.isFile()) names.push(child)
        if (entry.isFile() || (await this.#survey(child, names))) hasFile = true
      }
    } catch {
      // the watch reports the error; the name may be a file or a folder
      if (name !== '') names.push(name)
    }
    if (!hasFile) names.push(`${name}/`)
    return hasFile
  }

  /** Goes from the root towards a name while there are folders. `at` is the entry of `folder` at which it has ended. */
  #descend(name: string): { folders: BigIntStats[]; folder: string; at: string; stats: BigIntStats | undefined } {
    const folders: BigIntStats[] = []
    let [folder, at, stats] = ['', '', statsOf(this.#tree.top, statSync)]
    for (const part of name.split('/')) {
      if (!stats?.isDirectory()) break
      folders.push(stats)
      folder = at
      at = childOf(folder, part)
      stats = statsOf(this.#path(at), lstatSync)
      if (stats?.isSymbolicLink() && this.#tree.isVolumeLink(at)) stats = statsOf(this.#path(at), statSync) ?? stats
    }
    return { folders, folder, at, stats }
  }

  #remember(name: string, folders: readonly BigIntStats[], link?: Whereabouts['link']): Observation {
    this.#known.set(name, { folders: folders.map(identityOf), device: folders.at(-1)?.dev, link, isUnlinked: false })
    return { kind: 'present' }
  }

  /** Stops at the first file, so that the cost of a deletion does not grow with its folder. */
  #holdsFile(folder: string): boolean {
    const entries = opendirSync(this.#path(folder))
    try {
      for (let entry = entries.readSync(); entry; entry = entries.readSync()) {
        const name = childOf(folder, entry.name)
        if (this.#tree.isIgnored(name)) continue
        try {
          if (this.#isFile(name) || (this.#descend(name).stats?.isDirectory() && this.#holdsFile(name))) return true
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
    return statsOf(this.#path(name), this.#tree.followsLinks ? statSync : lstatSync)?.isFile() === true
  }

  #path(name: string): string {
    return join(this.#tree.top, name)
  }
}

const absent: Observation = { kind: 'absent' }

function unknown(at: string, reason: string): Unknown {
  return { kind: 'unknown', at, reason }
}

function linkAt(path: string): Whereabouts['link'] {
  try {
    const target = realpathSync(path)
    return { text: readlinkSync(path), target, folder: identityOf(statSync(dirname(target), { bigint: true })) }
  } catch (error) {
    return ifMissing(error)
  }
}

/** Whether the target of an unchanged link is missing from the folder in which it was known. */
function hasLostTarget(path: string, link: Whereabouts['link']): boolean {
  if (!link || readlinkSync(path) !== link.text || statsOf(link.target, lstatSync)) return false
  const folder = statsOf(dirname(link.target), statSync)
  return folder !== undefined && identityOf(folder) === link.folder
}

function identityOf({ dev, ino }: BigIntStats): string {
  return `${dev} ${ino}`
}

/** Undefined for a missing path. */
function statsOf(path: string, read: typeof statSync): BigIntStats | undefined {
  try {
    return read(path, { bigint: true, throwIfNoEntry: false })
  } catch (error) {
    return ifMissing(error)
  }
}
