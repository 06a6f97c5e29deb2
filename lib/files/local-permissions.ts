/** Decides which of a file's permissions a {@link FileSync} publishes, and which apply only to this peer. */
import type { BaseVersion } from './base-versions.js'
import type { DirectoryModes } from './directory-modes.js'
import {
  type PublishedModes,
  type RootModeChange,
  excludedBits,
  restrictedBits,
  withRootChange,
} from './mode-restriction.js'
import { type FileRecord, type FileVersion, createRecord, hashContents, isNewer, versionOf } from './record.js'
import { type FileOnDisk, withExecutable } from './shared-directory.js'

/** The permissions for the next version of a local file. */
export interface LocalPermissions {
  readonly mode: number | undefined
  /** Whether the user has chosen `mode` since the file was last synced. */
  readonly isChosen: boolean
  /** The modes of the file's ancestor directories. */
  readonly dirModes: readonly number[]
  /** The change of the root's mode since the file was last synced. `dirModes` includes it. */
  readonly rootChange: RootModeChange
}

/** A local file, and the versions to compare it with. */
interface LocalFile {
  readonly name: string
  readonly file: FileOnDisk
  readonly hash: string
  readonly base: BaseVersion | undefined
  /** The restricted copy that had the same contents under any name. */
  readonly twin: FileVersion | undefined
}

/** Returns the permissions to publish for a file. */
export function resolvePermissions(modes: DirectoryModes, local: LocalFile): LocalPermissions {
  const { name, file, hash, base, twin } = local
  const isEdited = hash !== base?.hash
  const wasRestricted = restrictedBits(base?.onDisk?.mode, base)
  const to = modes.rootMode
  const from = modes.isRootModeOurs ? to : (base?.rootMode ?? to)
  // If this peer's copy is restricted, it is another peer's root that makes the file private.
  const rootChange = { from: wasRestricted ? from | to : from, to }
  const shared = modes.getModesToShare(name, base?.hash ? (base.folders ?? []) : undefined)
  let dirModes = withRootChange(shared, rootChange)
  const limitRoot = (limit: number) => dirModes.map((bits, depth) => (depth === 0 ? bits & limit : bits))
  // New contents are as private as the directory in which they were written.
  if (isEdited) dirModes = limitRoot(to)
  // A renamed copy keeps its modification time, which distinguishes it from a new file with the same contents.
  if (isEdited && twin && file.time <= twin.time && restrictedBits(file.mode, twin))
    return { mode: twin.mode, isChosen: false, dirModes: limitRoot(twin.folders?.[0] ?? 0o755), rootChange }
  const isExecutable = file.executable === true
  const [now, before] = [file.mode ?? 0o755, base?.onDisk?.mode ?? 0o755]
  // A mode that hasn't changed may come from the umask or a restriction, and `chmod +x` doesn't adopt a restriction.
  if (base?.hash && (now === before || (wasRestricted && (now & 0o666) === (before & 0o666)))) {
    const isFlipped = isExecutable !== (base.onDisk?.executable === true)
    const mode = base.mode !== undefined && isFlipped ? withExecutable(base.mode, isExecutable) : base.mode
    return { mode, isChosen: false, dirModes, rootChange }
  }
  // Making a restricted copy readable lifts the restriction everywhere, even if the private peer no longer exists.
  if (!isEdited && now & wasRestricted & 0o044) dirModes = dirModes.with(0, to)
  return { mode: createRecord(file, base).mode, isChosen: true, dirModes, rootChange }
}

/** Whether a file that the journal doesn't know appears to be a restricted copy of `record` or of its ancestors. */
export function isRestrictedCopy(file: FileOnDisk, record: FileRecord, dirModes: readonly number[]): boolean {
  if (file.mode === undefined || !('data' in record)) return false
  const [version, hash] = [versionOf(record), hashContents(file.data)]
  const modes = version.hash === hash ? lostCopyModes(version) : version
  if ((restrictedBits(file.mode, modes) & ~excludedBits(dirModes)) === 0) return false
  if (version.hash === hash) return file.time === (record.modified ?? record.time)
  return version.replaced !== undefined && isNewer(version, { time: file.time, hash })
}

/**
 * Returns the modes that may have restricted a copy that the journal doesn't know. If the latest version changed only
 * permissions, it may have opened a directory.
 */
export function lostCopyModes({ mode, folders, hash, replaced }: FileVersion): PublishedModes {
  return { mode, folders: folders && replaced === hash ? [0o700] : folders }
}
