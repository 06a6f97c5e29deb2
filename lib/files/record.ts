import { createHash } from 'node:crypto'
import { toPublishedMode, defaultFileMode, type FileOnDisk } from './shared-directory.js'

/**
 * The value stored under a shared file's key. If two peers publish the same filename, the record with the later `time`
 * wins. {@link FileSync} also publishes deletion records, so that peers that were offline delete the file too.
 */
export type FileRecord = SharedFile | DeletedFile

/**
 * A file's version vector. It has one entry for each of the last 32 {@link FileSync} runs that changed the file. The
 * value is the time of that run's latest change that is included in this version.
 */
export type Lineage = Readonly<Record<string, number>>

/** The history of a file version. Omitted by {@link FileInput}. */
export interface Ancestry {
  /** The version vector, which records the changes included in this version, including the change that created it. */
  readonly seen?: Lineage
  /** The hash of the contents that this version replaced. */
  readonly replaced?: string
}

/** A published file's contents and metadata. */
export interface SharedFile extends Ancestry {
  /** The file's contents. */
  readonly data: Uint8Array
  /**
   * The version's timestamp, as Unix time in milliseconds. This is also the file's modification time, unless `modified`
   * is set.
   */
  readonly time: number
  /**
   * The file's modification time, as Unix time in milliseconds, if it differs from `time`. This happens, for example,
   * when a file replaces one that has a later timestamp.
   */
  readonly modified?: number
  /**
   * The permission bits of each directory from the shared root down to the file. Set if any of them is or was stricter
   * than 755.
   */
  readonly folders?: readonly number[]
  /**
   * Whether the file is executable. If omitted, the value is inherited from the version being replaced, or is `false`
   * for a new file. Systems without an executable bit omit this field.
   */
  readonly executable?: boolean
  /**
   * The file's permission bits. Set if they are stricter than the default (644, or 755 for an executable), or were in
   * an earlier version. If omitted, an existing file keeps its permissions, and a new file uses the defaults.
   */
  readonly mode?: number
  /** Identifies the {@link FileInput} run that published the file. */
  readonly origin?: string
}

/** A tombstone that records a file's deletion. */
export interface DeletedFile extends Ancestry {
  /** Always `true`. Distinguishes this record from a {@link SharedFile}. */
  readonly deleted: true
  /** When the file was deleted, as Unix time in milliseconds. */
  readonly time: number
}

/**
 * Identifies a version of a file. Versions are ordered by `time`, then by `hash`, and then an executable file wins. A
 * deleted file has the hash `''`.
 */
export interface FileVersion extends Ancestry {
  readonly time: number
  readonly hash: string
  readonly executable?: boolean | undefined
  /** The file's permission bits. They are sent along with a version, but aren't used to order versions. */
  readonly mode?: number | undefined
  readonly folders?: readonly number[] | undefined
}

const maxTimestamp = 8.64e15
const maxIdLength = 64
/**
 * Maximum number of entries in a received record's version vector, and in its list of directory modes. A longer list is
 * ignored.
 */
const maxListLength = 1_024

/**
 * Parses a file record that a peer published. Returns undefined if it is malformed. If `data` is a string, it is
 * encoded as UTF-8.
 */
export function parseRecord(value: unknown): FileRecord | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const fields = value as Record<keyof SharedFile | 'deleted', unknown>
  const { data, time = 0, deleted, executable, mode, origin, modified, folders } = fields
  if (!isTimestamp(time)) return undefined
  if (deleted === true) return { deleted, time, ...pickAncestry(fields) }
  const metadata = {
    ...pickAncestry(fields),
    ...(isTimestamp(modified) && { modified }),
    ...(isListOf(folders, Number.isInteger) && { folders: folders.map((bits) => bits & 0o755) }),
    ...(typeof executable === 'boolean' && { executable }),
    ...(typeof mode === 'number' && { mode: toPublishedMode(mode) }),
    ...(typeof origin === 'string' && origin.length <= maxIdLength && { origin }),
  }
  if (typeof data === 'string') return { data: Buffer.from(data), time, ...metadata }
  return data instanceof Uint8Array ? { data, time, ...metadata } : undefined
}

/** Returns the `seen` and `replaced` fields, omitting any that are malformed. */
export function pickAncestry({ seen, replaced }: { readonly seen?: unknown; readonly replaced?: unknown }): Ancestry {
  const isLineage = typeof seen === 'object' && seen !== null && isListOf(Object.values(seen), isTimestamp)
  return {
    ...(isLineage && { seen: seen as Lineage }),
    ...(typeof replaced === 'string' && replaced.length <= maxIdLength && { replaced }),
  }
}

function isTimestamp(value: unknown): value is number {
  return Number.isSafeInteger(value) && Math.abs(value as number) <= maxTimestamp
}

function isListOf(value: unknown, fits: (item: unknown) => boolean): value is number[] {
  return Array.isArray(value) && value.length <= maxListLength && value.every((item) => fits(item))
}

/** Returns a record's version, which requires hashing its data. */
export function versionOf(record: FileRecord): FileVersion {
  if ('deleted' in record) return { time: record.time, hash: '', ...pickAncestry(record) }
  return { time: record.time, hash: hashContents(record.data), ...pickPermissions(record), ...pickAncestry(record) }
}

/** Returns the permission fields that are defined. */
export function pickPermissions({
  executable,
  mode,
  folders,
}: Pick<FileVersion, 'executable' | 'mode' | 'folders'>): Pick<SharedFile, 'executable' | 'mode' | 'folders'> {
  return {
    ...(executable !== undefined && { executable }),
    ...(mode !== undefined && { mode }),
    ...(folders !== undefined && { folders }),
  }
}

/** Returns the ID of the `FileInput` run that published a record, if there is one. */
export function originOf(record: FileRecord | undefined): string | undefined {
  return record && 'data' in record ? record.origin : undefined
}

/**
 * Creates the record for a file whose previous version was `before`. The record includes `executable` only if the file
 * is or was executable, and includes modes only if they are or were more restrictive than the default. If those fields
 * are omitted, receivers keep their copies' current permissions.
 */
export function createRecord(
  { data, time, executable, mode }: FileOnDisk,
  before: FileVersion | undefined,
  dirModes: readonly number[] = [],
): SharedFile {
  const folders = before?.folders || dirModes.some((bits) => bits !== 0o755) ? dirModes : undefined
  const hasField = executable === true || before?.executable !== undefined
  const bits = mode ?? (before?.mode === undefined ? undefined : defaultFileMode(executable === true))
  return {
    data,
    time,
    ...pickPermissions({ executable: hasField ? executable === true : undefined, mode: bits, folders }),
  }
}

/** Returns the hash of a file's contents. */
export function hashContents(data: Uint8Array): string {
  return createHash('sha256').update(data).digest('base64')
}

/** Whether version `a` supersedes `b`. */
export function isNewer(a: FileVersion, b: FileVersion | undefined): boolean {
  if (b === undefined || a.time !== b.time) return b === undefined || a.time > b.time
  return a.hash > b.hash || (a.hash === b.hash && a.executable === true && b.executable !== true)
}

/** Whether a record matches a version. The data is hashed only if the timestamps are equal. */
export function hasVersion(record: FileRecord | undefined, version: FileVersion): boolean {
  if (record?.time !== version.time) return false
  const other = versionOf(record)
  return !isNewer(other, version) && !isNewer(version, other)
}

/** Returns the newest record, or undefined if there are none. */
export function newestRecord(records: Iterable<FileRecord>): FileRecord | undefined {
  let best: FileRecord | undefined
  for (const record of records) {
    if (!best || record.time > best.time) best = record
    else if (record.time === best.time && isPreferredRecord(record, best)) best = record
  }
  return best
}

/**
 * Whether `record` is preferred over `other`. If both are the same version of the file, the record that has a version
 * vector wins, because a `FileInput` publishes records without one.
 */
function isPreferredRecord(record: FileRecord, other: FileRecord): boolean {
  const [a, b] = [versionOf(record), versionOf(other)]
  return isNewer(a, b) || (!isNewer(b, a) && a.seen !== undefined && b.seen === undefined)
}
