import type { FileOnDisk, Permissions } from './shared-directory.js'
import type { DirectoryIdentity } from './directory-identity.js'
import { SyncJournal } from './sync-journal.js'
import { pickAncestry, type FileRecord, type FileVersion, hashContents, pickPermissions, versionOf } from './record.js'

/** The version of a file that was synced last. */
export interface BaseVersion extends FileVersion {
  /** The permissions that this disk showed for it. Some file systems do not store what they are given. */
  readonly onDisk?: Permissions | undefined
  /** The folder in which it was synced. Journals of 1.2.0 do not name it. */
  readonly home?: DirectoryIdentity | undefined
  /**
   * Whether the file of another folder wins at any age, as in a rollback. True for a version that came with its folder,
   * and for a local creation or deletion.
   */
  readonly yields?: boolean | undefined
}

/** A file in the journal. Release 1.2.0 writes only `deletedAt` or `latest`, and ignores the other fields. */
interface JournalEntry extends Partial<Omit<BaseVersion, 'time'>> {
  /** Time of its deletion, unix ms; undefined while it exists. */
  readonly deletedAt?: number
  /** Time of its version, unix ms. */
  readonly latest?: number
}

/** Stands for contents that a journal of 1.2.0 does not name. No file has this hash. */
const unknownHash = '?'

/** The last synced version of each file of a {@link FileSync}, including remembered deletions. */
export class BaseVersions {
  readonly journal: SyncJournal<JournalEntry>

  private constructor(journal: SyncJournal<JournalEntry>) {
    this.journal = journal
  }

  /** Rejects as {@link SyncJournal.open} does. */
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
    const { deletedAt, latest = 0, hash = unknownHash, onDisk, home, yields } = entry
    if (deletedAt !== undefined) return { time: deletedAt, hash: '', home, yields, ...pickAncestry(entry) }
    return { time: latest, hash, onDisk, home, yields, ...pickPermissions(entry), ...pickAncestry(entry) }
  }

  /** Completes an entry of 1.2.0. That release gave each synced file the time of its version. */
  async upgrade(name: string, file: FileOnDisk | undefined, remote: () => FileRecord | undefined): Promise<void> {
    const base = this.get(name)
    if (base?.hash !== unknownHash) return
    const record = remote()
    const onDisk = pickPermissions(file ?? {}) as Permissions
    if (record?.time === base.time && 'data' in record) await this.set(name, { ...versionOf(record), onDisk })
    else if (file?.time === base.time)
      await this.set(name, { time: file.time, hash: hashContents(file.data), ...onDisk, onDisk })
  }

  /** Stores a version, or forgets the file. Never rejects. */
  async set(name: string, base: BaseVersion | undefined): Promise<void> {
    if (!base) return this.journal.set(name, undefined)
    const { time, hash, ...rest } = base
    await this.journal.set(name, hash === '' ? { deletedAt: time, ...rest } : { latest: time, hash, ...rest })
  }
}
