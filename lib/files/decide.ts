/** Decides how a {@link FileSync} reconciles a single file. */
import { type FileVersion, isNewer, type Lineage } from './record.js'

/** The current state of a file on disk. */
export interface DiskState {
  /** The hash of the file's contents, or `''` if its deletion was observed. */
  readonly hash: string
  /** If the file has changed, the time of the change, in Unix ms. */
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
   * Publish the file on disk as a new version with this timestamp. `remote` is `included` if the remote version is
   * treated as an ancestor. It is `lost` if the remote version loses a conflict that its own peer can't detect, in
   * which case this peer must save a copy.
   */
  | { readonly kind: 'share'; readonly time: number; readonly remote?: 'included' | 'lost' }

/**
 * Chooses an action based on the last synced version, the file on disk, and the newest version from other peers.
 *
 * A version's timestamp is always later than those of its ancestors. The latest timestamp therefore wins everywhere,
 * including on earlier releases, and ancestry is needed only to tell whether the winner had seen the loser.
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
  // The remote version has the contents that this side started from, so only this side has changed.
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

/** A placeholder hash for contents that this directory has never held. It sorts before every real hash. */
export const foreignHash = '!'

/**
 * Returns a substitute for a base version that was synced in a different directory, and so can't show whether the file
 * changed locally. The substitute has no ancestors, so the file conflicts with the synced version and the loser is
 * saved. If `yields` is set, the file wins even if its timestamp is earlier.
 */
export function toForeignBase({ time }: FileVersion, { yields }: { yields?: boolean | undefined } = {}): FileVersion {
  return { time: yields ? time : -1, hash: foreignHash }
}

/**
 * Whether a file from a different directory, such as a restored backup, loses to a version that was created without
 * knowledge of it. The file may already have been published, because other peers offer their version only in response.
 */
export function isPresumedStale(base: FileVersion | undefined, hash: string, remote: FileVersion): boolean {
  if (!base || hash === '' || hash === remote.hash) return false
  return base.hash === foreignHash || (base.replaced === foreignHash && base.hash === hash && !hasSeen(remote, base))
}

/** Maximum number of editors in a lineage. The oldest are dropped first, which at worst causes a spurious conflict. */
export const maxLineageEditors = 32

/** Returns the lineage for a new version written by `editor`. */
export function mergeLineage(editor: string, time: number, parents: readonly (Lineage | undefined)[]): Lineage {
  const times = new Map([[editor, time]])
  for (const [name, at] of parents.flatMap((parent) => Object.entries(parent ?? {}))) {
    times.set(name, Math.max(at, times.get(name) ?? at))
  }
  return Object.fromEntries([...times].sort(([, a], [, b]) => b - a).slice(0, maxLineageEditors))
}

/** Whether a later version descends from the contents of `base`. */
function descendsFrom(incoming: FileVersion, base: FileVersion | undefined): boolean {
  if (incoming.replaced === base?.hash) return true
  // A version synced by an earlier release doesn't appear in any lineage, so only its hash can prove that it was seen.
  return base?.seen === undefined ? incoming.seen === undefined : hasSeen(incoming, base)
}

/**
 * Whether a later version includes the change that produced `base`. Always true for a record from an earlier release,
 * which has only a timestamp.
 */
export function hasSeen({ seen }: FileVersion, base: FileVersion | undefined): boolean {
  if (seen === undefined) return true
  const [editor, at = 0] = Object.entries(base?.seen ?? {}).sort(([, a], [, b]) => b - a)[0] ?? []
  return editor === undefined || (seen[editor] ?? -Infinity) >= at
}

/**
 * Whether `base` has already replaced the incoming version's contents, even though that version's timestamp is later.
 */
function isSupersededBy(incoming: FileVersion, base: FileVersion | undefined): boolean {
  if (incoming.replaced === foreignHash) return false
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
