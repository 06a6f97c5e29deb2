/** Decides how a {@link FileSync} reconciles a single file. */
import { type FileVersion, isNewer, type Lineage } from './record.js'

/** The current state of a file on disk. */
export interface DiskState {
  /** The hash of the file's contents, or `''` if its deletion was observed. */
  readonly hash: string
  /** When the file was changed, in Unix ms. Relevant only if it differs from the last synced version. */
  readonly time: number
  /** Whether the permissions differ from those of the last synced version. */
  readonly hasNewMode: boolean
}

/** The next step toward bringing a file in sync. */
export type SyncAction =
  | { readonly kind: 'rest' }
  /** Apply the remote version to the disk. If there is a conflict, save the local contents first. */
  | { readonly kind: 'take'; readonly isConflict: boolean }
  /**
   * Publish the file on disk as a new version with this timestamp. `remote` says what happens to the remote version:
   * - `included`: It is recorded as an ancestor of the new version.
   * - `lost`: It loses a conflict. The peer that wrote it can't detect that conflict, so this peer must save a copy.
   */
  | { readonly kind: 'share'; readonly time: number; readonly remote?: 'included' | 'lost' }

/**
 * Chooses an action based on the last synced version (`base`), the file on disk, and the newest version from other
 * peers.
 *
 * A version's timestamp is always later than those of its ancestors. The latest timestamp therefore wins on every peer.
 * Ancestry is needed only to detect conflicts, in which the winning version doesn't descend from the losing one.
 *
 * @param disk undefined if the file is missing but its deletion wasn't observed
 */
export function decideSyncAction(
  base: FileVersion | undefined,
  disk: DiskState | undefined,
  remote: FileVersion | undefined,
): SyncAction {
  const incoming = remote && isNewer(remote, base) ? remote : undefined
  if (!disk) return incoming || (remote && base?.hash) ? applyRemoteAction : noAction
  const isEdited = disk.hash !== base?.hash
  const after = (version: FileVersion | undefined): number => Math.max(disk.time, (version?.time ?? -Infinity) + 1)
  if (!incoming) return isEdited || disk.hasNewMode ? { kind: 'share', time: after(base) } : noAction
  if (incoming.hash === disk.hash && !disk.hasNewMode) return applyRemoteAction
  // If the remote version has the same contents that the local version was based on, only the local side has changed.
  const isOneSided = incoming.hash === base?.hash || (!isEdited && isSupersededBy(incoming, base))
  if (isOneSided) return { kind: 'share', time: after(incoming), remote: 'included' }
  const time = after(base)
  if (isEdited && isNewer({ time, hash: disk.hash }, incoming)) {
    const isLost =
      incoming.seen === undefined && incoming.hash !== '' && incoming.hash !== disk.hash && base !== undefined
    return { kind: 'share', time, ...(isLost && { remote: 'lost' }) }
  }
  const isKept = disk.hash === '' || disk.hash === incoming.hash || disk.hash === incoming.replaced
  return { kind: 'take', isConflict: !isKept && (isEdited || !descendsFrom(incoming, base)) }
}

/**
 * A placeholder hash for a last synced version whose directory has since been swapped for another at the same path.
 * That version's contents were never in the current directory. This value sorts before every real hash.
 */
export const swappedDirHash = '!'

/**
 * Returns a placeholder for a file's last synced version, for use after the file's directory has been swapped, for
 * example by a remount. The real version came from the old directory, so it can't show whether the file changed
 * locally.
 *
 * The placeholder has no ancestors. The local file therefore conflicts with the synced version, and a copy of the
 * losing one is saved. If `yields` is set, the local file wins even if its timestamp is earlier.
 */
export function toSwappedDirBase(
  { time }: FileVersion,
  { yields }: { yields?: boolean | undefined } = {},
): FileVersion {
  return { time: yields ? time : -1, hash: swappedDirHash }
}

/**
 * Whether a local file should be considered outdated and lose to the remote version. This is the case if the file came
 * from a swapped directory, such as a restored backup, and the remote version doesn't descend from it.
 *
 * This applies even if the local file has already been published, because other peers publish their own version only
 * after they have seen the local one.
 */
export function isPresumedStale(base: FileVersion | undefined, hash: string, remote: FileVersion): boolean {
  if (!base || hash === '' || hash === remote.hash) return false
  return (
    base.hash === swappedDirHash ||
    (base.replaced === swappedDirHash && base.hash === hash && !includesChange(remote, base))
  )
}

/**
 * Maximum number of entries in a file's version vector. The oldest are dropped first, which at worst causes a spurious
 * conflict.
 */
export const maxVersionVectorSize = 32

/**
 * Returns the version vector for a new version, by merging the vectors of its parents with the change that `editor`
 * made at `time`.
 */
export function mergeVersionVectors(editor: string, time: number, parents: readonly (Lineage | undefined)[]): Lineage {
  const times = new Map([[editor, time]])
  for (const [name, at] of parents.flatMap((parent) => Object.entries(parent ?? {}))) {
    times.set(name, Math.max(at, times.get(name) ?? at))
  }
  return Object.fromEntries([...times].sort(([, a], [, b]) => b - a).slice(0, maxVersionVectorSize))
}

/** Whether `incoming`, a later version, was derived from the contents of `base`. */
function descendsFrom(incoming: FileVersion, base: FileVersion | undefined): boolean {
  if (incoming.replaced === base?.hash) return true
  // `base` has no version vector if it came from a `FileInput`, or from a stored journal that lacks one. In that case,
  // only the hash comparison above can prove that a version with a vector descends from it.
  return base?.seen === undefined ? incoming.seen === undefined : includesChange(incoming, base)
}

/**
 * Whether a later version includes the change that produced `base`, according to its version vector (`seen`). Always
 * true for a record from a `FileInput`, which has no version vector.
 */
export function includesChange({ seen }: FileVersion, base: FileVersion | undefined): boolean {
  if (seen === undefined) return true
  const [editor, at = 0] = Object.entries(base?.seen ?? {}).sort(([, a], [, b]) => b - a)[0] ?? []
  return editor === undefined || (seen[editor] ?? -Infinity) >= at
}

/**
 * Whether the incoming version is outdated despite its later timestamp, because it has the old contents that `base`
 * replaced.
 */
function isSupersededBy(incoming: FileVersion, base: FileVersion | undefined): boolean {
  if (incoming.replaced === swappedDirHash) return false
  return (
    base !== undefined &&
    base.hash !== '' &&
    incoming.hash !== '' &&
    incoming.hash === base.replaced &&
    !descendsFrom(incoming, base)
  )
}

const noAction: SyncAction = { kind: 'rest' }
const applyRemoteAction: SyncAction = { kind: 'take', isConflict: false }
