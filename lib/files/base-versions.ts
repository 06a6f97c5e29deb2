import type { FileOnDisk, Permissions } from './shared-directory.js'
import type { DirectoryIdentity } from './directory-identity.js'
import { restrictedBits } from './mode-restriction.js'
import { SyncJournal } from './sync-journal.js'
import { pickAncestry, type FileRecord, type FileVersion, hashContents, pickPermissions, versionOf } from './record.js'

/** The most recently synced version of a file. */
export interface BaseVersion extends FileVersion {
  /**
   * The file's actual permissions on this disk. They can differ from the published ones, because some file systems
   * don't store permissions.
   */
  readonly onDisk?: Permissions | undefined
  /** Whether the contents came from another peer. Only such a file is restricted when its directory modes change. */
  readonly isCopy?: boolean | undefined
  /** The mode of this peer's root when the file was synced. It reveals a change made while the peer was down. */
  readonly rootMode?: number | undefined
  /** The root's earlier mode, if this version was published because that changed. */
  readonly oldRootMode?: number | undefined
  /** The identity of the directory that contained the file when it was synced. Stored journals may lack it. */
  readonly home?: DirectoryIdentity | undefined
  /**
   * Whether an older file wins over this version if the directory is swapped for a different one, as in a rollback.
   * True if this version itself came from a directory swap, or if the file was created or deleted locally.
   */
  readonly yields?: boolean | undefined
}

/** A file's entry in the journal. A stored entry may have only `deletedAt` or `latest`. */
interface JournalEntry extends Partial<Omit<BaseVersion, 'time'>> {
  /** When the file was deleted, in Unix ms. Undefined if it exists. */
  readonly deletedAt?: number
  /** The version's timestamp, in Unix ms. */
  readonly latest?: number
}

/** A placeholder for the hash of a stored entry that lacks one. It never matches a real hash. */
const unknownHash = '?'

/** Stores the last synced version of each file in a {@link FileSync}, including deletions. */
export class BaseVersions {
  readonly journal: SyncJournal<JournalEntry>
  /** The last synced versions of restricted copies, by hash. Each is kept as long as its file's journal entry. */
  readonly #restrictedCopies = new Map<string, FileVersion>()

  /** The number of names whose last version is a deletion. */
  deletionCount = 0

  private constructor(journal: SyncJournal<JournalEntry>) {
    this.journal = journal
    for (const { deletedAt } of journal.entries.values()) if (deletedAt !== undefined) this.deletionCount++
    for (const name of this.names) this.#indexIfRestricted(this.get(name))
  }

  /** Opens the journal. Rejects with the same errors as {@link SyncJournal.open}. */
  static async open(dir: string, keyPrefix: string, stateDirectory: string | undefined): Promise<BaseVersions> {
    const isEntry = ({ deletedAt, latest }: JournalEntry) => Number.isSafeInteger(deletedAt ?? latest)
    return new BaseVersions(await SyncJournal.open<JournalEntry>(dir, `sync ${keyPrefix}`, stateDirectory, isEntry))
  }

  get names(): string[] {
    return [...this.journal.entries.keys()]
  }

  get(name: string): BaseVersion | undefined {
    const entry = this.journal.entries.get(name)
    if (!entry) return undefined
    const { deletedAt, latest = 0, hash = unknownHash, onDisk, isCopy, rootMode, oldRootMode, home, yields } = entry
    if (deletedAt !== undefined) return { time: deletedAt, hash: '', home, yields, ...pickAncestry(entry) }
    const local = { onDisk, isCopy, rootMode, oldRootMode, home, yields }
    return { time: latest, hash, ...local, ...pickPermissions(entry), ...pickAncestry(entry) }
  }

  /** Returns the version of a restricted copy with these contents, even if it has since been deleted or renamed. */
  findRestrictedCopy(hash: string): FileVersion | undefined {
    return this.#restrictedCopies.get(hash)
  }

  #indexIfRestricted(base: BaseVersion | undefined): void {
    if (!base) return
    const version = { time: base.time, hash: base.hash, mode: base.mode, folders: base.folders?.slice(0, 1) }
    if (restrictedBits(base.onDisk?.mode, version)) this.#restrictedCopies.set(base.hash, version)
  }

  /**
   * Fills in the hash of a stored entry that lacks one. In a journal without hashes, each synced file's mtime is its
   * version's timestamp, so the hash comes from the remote record or local file with the same timestamp.
   */
  async upgrade(name: string, file: FileOnDisk | undefined, remote: () => FileRecord | undefined): Promise<void> {
    const base = this.get(name)
    if (base?.hash !== unknownHash) return
    const record = remote()
    const onDisk = pickPermissions(file ?? {}) as Permissions
    if (record?.time === base.time && 'data' in record) await this.set(name, { ...versionOf(record), onDisk })
    else if (file?.time === base.time)
      await this.set(name, { time: file.time, hash: hashContents(file.data), ...onDisk, onDisk })
  }

  /** Stores a version, or removes the file's entry if `base` is undefined. Never rejects. */
  async set(name: string, base: BaseVersion | undefined): Promise<void> {
    const old = this.get(name)
    this.deletionCount += Number(base?.hash === '') - Number(old?.hash === '')
    if (old && base?.hash !== '') this.#restrictedCopies.delete(old.hash || (old.replaced ?? ''))
    this.#indexIfRestricted(base)
    if (!base) return this.journal.set(name, undefined)
    const { time, hash, ...rest } = base
    await this.journal.set(name, hash === '' ? { deletedAt: time, ...rest } : { latest: time, hash, ...rest })
  }
}
