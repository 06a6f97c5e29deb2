import { createHash } from 'node:crypto'
import { sharedMode, usualMode, type FileOnDisk } from './folder.js'

/**
 * Value of a shared file's key. If two peers share the same name, the record with the later `time` wins.
 * {@link FileSync} also publishes deletions, so that a peer that was away deletes the file as well.
 */
export type FileRecord = SharedFile | DeletedFile

/** A file with its contents. */
export interface SharedFile {
  /** The contents. */
  readonly data: Uint8Array
  /** Modification time, unix ms. */
  readonly time: number
  /**
   * Whether the file can be executed. Undefined: as the version that it replaces, or false for a new file. Earlier
   * releases and systems without this permission leave the field out.
   */
  readonly executable?: boolean
  /**
   * Permission bits, for a file that is or was more restricted than 644 or 755. Undefined: those of the file that it
   * replaces, or the defaults for a new file.
   */
  readonly mode?: number
  /** Identifies the run of the {@link FileInput} that shares the file. */
  readonly origin?: string
}

/** A deleted file. */
export interface DeletedFile {
  /** Always true. */
  readonly deleted: true
  /** Time of the deletion, unix ms. */
  readonly time: number
}

/**
 * Identifies a version of a file. The later `time` wins, then the higher `hash`, then the executable one. A deleted
 * file has the hash `''`.
 */
export interface FileVersion {
  readonly time: number
  readonly hash: string
  readonly executable?: boolean | undefined
  /** Travels with a version, but does not order versions. */
  readonly mode?: number | undefined
}

const timeMax = 8.64e15
const originMax = 64

/** Reads a file record that a peer published; undefined if it is malformed. A string as `data` counts as UTF-8. */
export function toRecord(value: unknown): FileRecord | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { data, time = 0, deleted, executable, mode, origin } = value as Record<keyof SharedFile | 'deleted', unknown>
  if (typeof time !== 'number' || !Number.isSafeInteger(time) || Math.abs(time) > timeMax) return undefined
  if (deleted === true) return { deleted, time }
  const mark = {
    ...(typeof executable === 'boolean' && { executable }),
    ...(typeof mode === 'number' && { mode: sharedMode(mode) }),
    ...(typeof origin === 'string' && origin.length <= originMax && { origin }),
  }
  if (typeof data === 'string') return { data: Buffer.from(data), time, ...mark }
  return data instanceof Uint8Array ? { data, time, ...mark } : undefined
}

/** Returns the version of a record. Hashes the data. */
export function versionOf(record: FileRecord): FileVersion {
  if ('deleted' in record) return { time: record.time, hash: '' }
  return { time: record.time, hash: hashOf(record.data), ...permissionsOf(record) }
}

/** Returns the fields about permissions that have a value. */
export function permissionsOf({
  executable,
  mode,
}: Pick<FileVersion, 'executable' | 'mode'>): Pick<SharedFile, 'executable' | 'mode'> {
  return { ...(executable !== undefined && { executable }), ...(mode !== undefined && { mode }) }
}

/** Returns the origin of a record, if it has one. */
export function originOf(record: FileRecord | undefined): string | undefined {
  return record && 'data' in record ? record.origin : undefined
}

/**
 * Returns the record of a file whose last version was `before`. Only files that are or were executable have that field,
 * and the same holds for a restricted mode. Receivers otherwise keep the permissions of their copies.
 */
export function recordOf({ data, time, executable, mode }: FileOnDisk, before: FileVersion | undefined): SharedFile {
  const hasField = executable === true || before?.executable !== undefined
  const bits = mode ?? (before?.mode === undefined ? undefined : usualMode(executable === true))
  return { data, time, ...permissionsOf({ executable: hasField ? executable === true : undefined, mode: bits }) }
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
    else if (record.time === best.time && isNewer(versionOf(record), versionOf(best))) best = record
  }
  return best
}
