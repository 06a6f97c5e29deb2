import { type FileOnDisk, type Permissions, permissionsOnDisk } from './shared-directory.js'
import type { DirectoryIdentity } from './directory-identity.js'
import type { ModeRestriction } from './mode-restriction.js'
import { SyncJournal } from './sync-journal.js'
import { pickAncestry, type FileRecord, type FileVersion, hashContents, pickPermissions, versionOf } from './record.js'

/** The most recently synced version of a file. */
export interface BaseVersion extends FileVersion {
  /**
   * The file's permissions on this disk, without its `restriction`. They can differ from the published ones, because
   * some file systems don't store permissions.
   */
  readonly onDisk?: Permissions | undefined
  readonly restriction?: ModeRestriction | undefined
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
  /**
   * Takes the place of `onDisk` if the file has a restriction. `onDisk` then has the restricted mode, so that a release
   * that doesn't know about restrictions doesn't publish it as a change.
   */
  readonly unrestricted?: Permissions | undefined
}

/** A placeholder for the hash of a stored entry that lacks one. It never matches a real hash. */
const unknownHash = '?'

/** Stores the last synced version of each file in a {@link FileSync}, including deletions. */
export class BaseVersions {
  readonly journal: SyncJournal<JournalEntry>

  private constructor(journal: SyncJournal<JournalEntry>) {
    this.journal = journal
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
    const { deletedAt, latest = 0, hash = unknownHash, restriction, home, yields } = entry
    if (deletedAt !== undefined) return { time: deletedAt, hash: '', home, yields, ...pickAncestry(entry) }
    const onDisk = entry.unrestricted ?? entry.onDisk
    return { time: latest, hash, onDisk, restriction, home, yields, ...pickPermissions(entry), ...pickAncestry(entry) }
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
    if (!base) return this.journal.set(name, undefined)
    const { time, hash, ...rest } = base
    if (hash === '') return this.journal.set(name, { deletedAt: time, ...rest })
    const { restriction, onDisk } = base
    const restricted = restriction && { onDisk: permissionsOnDisk(restriction.actual), unrestricted: onDisk }
    await this.journal.set(name, { latest: time, hash, ...rest, ...restricted })
  }
}
