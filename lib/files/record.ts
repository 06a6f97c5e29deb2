import { createHash } from 'node:crypto'
import { sharedMode, usualMode, type FileOnDisk } from './folder.js'

/**
 * The value stored under a shared file's key. If two peers publish the same filename, the record with the later `time`
 * wins. {@link FileSync} also publishes deletion records, so that peers that were offline delete the file too.
 */
export type FileRecord = SharedFile | DeletedFile

/**
 * A file's version vector. Maps each {@link FileSync} run that has changed the file to the time of its latest change
 * included in this version.
 */
export type Lineage = Readonly<Record<string, number>>

/** The history of a file version. Omitted by {@link FileInput}, and by telepathine 1.2.0 and earlier. */
export interface Ancestry {
  /** The changes included in this version, including the change that created it. */
  readonly seen?: Lineage
  /** The hash of the contents that this version replaced. */
  readonly replaced?: string
}

/** A published file's contents and metadata. */
export interface SharedFile extends Ancestry {
  /** The file's contents. */
  readonly data: Uint8Array
  /** The modification time, as Unix time in milliseconds. If `modified` is set, this is the time of the change. */
  readonly time: number
  /** The modification time, as Unix time in milliseconds. Set if the file replaced one with a later timestamp. */
  readonly modified?: number
  /**
   * The permission bits of each directory from the shared root down to the file. Set if any of them is or was stricter
   * than 755.
   */
  readonly folders?: readonly number[]
  /**
   * Whether the file is executable. If omitted, the value is inherited from the version being replaced, or is `false`
   * for a new file. Older releases and systems without an executable bit omit this field.
   */
  readonly executable?: boolean
  /**
   * The file's permission bits. Set if they are or were stricter than 644 or 755. If omitted, an existing file keeps
   * its permissions, and a new file uses the defaults.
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
 * Identifies a version of a file. The later `time` wins, then the higher `hash`, then the executable one. A deleted
 * file has the hash `''`.
 */
export interface FileVersion extends Ancestry {
  readonly time: number
  readonly hash: string
  readonly executable?: boolean | undefined
  /** Travels with a version, but does not order versions. */
  readonly mode?: number | undefined
  readonly folders?: readonly number[] | undefined
}

const timeMax = 8.64e15
const originMax = 64
/** Most entries of a lineage, and most folders of a name. */
const listMax = 1_024

/** Reads a file record that a peer published; undefined if it is malformed. A string as `data` counts as UTF-8. */
export function toRecord(value: unknown): FileRecord | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const fields = value as Record<keyof SharedFile | 'deleted', unknown>
  const { data, time = 0, deleted, executable, mode, origin, modified, folders } = fields
  if (!isTime(time)) return undefined
  if (deleted === true) return { deleted, time, ...ancestryOf(fields) }
  const mark = {
    ...ancestryOf(fields),
    ...(isTime(modified) && { modified }),
    ...(isListOf(folders, Number.isInteger) && { folders: folders.map((bits) => bits & 0o755) }),
    ...(typeof executable === 'boolean' && { executable }),
    ...(typeof mode === 'number' && { mode: sharedMode(mode) }),
    ...(typeof origin === 'string' && origin.length <= originMax && { origin }),
  }
  if (typeof data === 'string') return { data: Buffer.from(data), time, ...mark }
  return data instanceof Uint8Array ? { data, time, ...mark } : undefined
}

/** Returns the well-formed fields about ancestors. */
export function ancestryOf({ seen, replaced }: { readonly seen?: unknown; readonly replaced?: unknown }): Ancestry {
  const isLineage = typeof seen === 'object' && seen !== null && isListOf(Object.values(seen), isTime)
  return {
    ...(isLineage && { seen: seen as Lineage }),
    ...(typeof replaced === 'string' && replaced.length <= originMax && { replaced }),
  }
}

function isTime(value: unknown): value is number {
  return Number.isSafeInteger(value) && Math.abs(value as number) <= timeMax
}

function isListOf(value: unknown, fits: (item: unknown) => boolean): value is number[] {
  return Array.isArray(value) && value.length <= listMax && value.every((item) => fits(item))
}

/** Returns the version of a record. Hashes the data. */
export function versionOf(record: FileRecord): FileVersion {
  if ('deleted' in record) return { time: record.time, hash: '', ...ancestryOf(record) }
  return { time: record.time, hash: hashOf(record.data), ...permissionsOf(record), ...ancestryOf(record) }
}

/** Returns the fields about permissions that have a value. */
export function permissionsOf({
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

/** Returns the origin of a record, if it has one. */
export function originOf(record: FileRecord | undefined): string | undefined {
  return record && 'data' in record ? record.origin : undefined
}

/**
 * Returns the record of a file whose last version was `before`. Only files that are or were executable have that field,
 * and the same holds for restricted modes. Receivers otherwise keep the permissions of their copies.
 */
export function recordOf(
  { data, time, executable, mode }: FileOnDisk,
  before: FileVersion | undefined,
  above: readonly number[] = [],
): SharedFile {
  const folders = before?.folders || above.some((bits) => bits !== 0o755) ? above : undefined
  const hasField = executable === true || before?.executable !== undefined
  const bits = mode ?? (before?.mode === undefined ? undefined : usualMode(executable === true))
  return {
    data,
    time,
    ...permissionsOf({ executable: hasField ? executable === true : undefined, mode: bits, folders }),
  }
}

/** Returns the hash of a file's contents. */
export function hashOf(data: Uint8Array): string {
  return createHash('sha256').update(data).digest('base64')
}

/** Whether version `a` replaces `b`. */
export function isNewer(a: FileVersion, b: FileVersion | undefined): boolean {
  if (b === undefined || a.time !== b.time) return b === undefined || a.time > b.time
  return a.hash > b.hash || (a.hash === b.hash && a.executable === true && b.executable !== true)
}

/** Whether a record has this version. Hashes the data only if the times are equal. */
export function isVersion(record: FileRecord | undefined, version: FileVersion): boolean {
  if (record?.time !== version.time) return false
  const other = versionOf(record)
  return !isNewer(other, version) && !isNewer(version, other)
}

/** Returns the newest record, or undefined. */
export function newest(records: Iterable<FileRecord>): FileRecord | undefined {
  let best: FileRecord | undefined
  for (const record of records) {
    if (!best || record.time > best.time) best = record
    else if (record.time === best.time && outranks(record, best)) best = record
  }
  return best
}

/** A peer of an earlier release shares a version without its ancestors, so the fuller of two records counts. */
function outranks(record: FileRecord, other: FileRecord): boolean {
  const [a, b] = [versionOf(record), versionOf(other)]
  return isNewer(a, b) || (!isNewer(b, a) && a.seen !== undefined && b.seen === undefined)
}
