/** What a {@link FileSync} does with one file. */
import { type FileVersion, isNewer, type Lineage } from './record.js'

/** A file as it is on disk. */
export interface DiskState {
  /** Hash of the contents; `''` for a file that was seen being deleted. */
  readonly hash: string
  /** Time of the change, if it is one, unix ms. */
  readonly time: number
  /** Whether the permissions differ from those of the last synced version. */
  readonly hasNewMode: boolean
}

/** The step that brings a file closer to agreement. */
export type SyncAction =
  | { readonly kind: 'rest' }
  /** Make the disk equal to the remote version. In a conflict, keep the contents of the disk first. */
  | { readonly kind: 'take'; readonly isConflict: boolean }
  /**
   * Share the disk as a new version with this time. `remote` is `included` if that version counts as an ancestor. It is
   * `lost` if it loses a conflict that its own peer cannot see, so that this peer must keep it.
   */
  | { readonly kind: 'share'; readonly time: number; readonly remote?: 'included' | 'lost' }

/**
 * Decides from the last synced version, the disk, and the newest version of other peers.
 *
 * A version always gets a later time than its ancestors. So the latest time wins everywhere, also on peers of earlier
 * releases, and ancestry only has to show whether the loser was ever seen by the winner.
 *
 * @param disk undefined for a missing file that was not seen being deleted
 */
export function decideSyncAction(
  base: FileVersion | undefined,
  disk: DiskState | undefined,
  remote: FileVersion | undefined,
): SyncAction {
  const incoming = remote && isNewer(remote, base) ? remote : undefined
  if (!disk) return incoming || (remote && base?.hash) ? takeRemote : noAction
  const isEdited = disk.hash !== base?.hash
  const after = (version: FileVersion | undefined): number => Math.max(disk.time, (version?.time ?? -Infinity) + 1)
  if (!incoming) return isEdited || disk.hasNewMode ? { kind: 'share', time: after(base) } : noAction
  if (incoming.hash === disk.hash && !disk.hasNewMode) return takeRemote
  // the other side has the contents from which this side began, so only this side has changed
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

/** Stands for contents that a folder has never held. It sorts before every real hash. */
export const foreignHash = '!'

/**
 * Replaces a base from another folder, which proves no local change. The result has no ancestors, so the file is in
 * conflict with the synced version, and the loser is kept.
 * With `yields`, the file wins even with an earlier time
 */
export function toForeignBase({ time }: FileVersion, { yields }: { yields?: boolean | undefined } = {}): FileVersion {
  return { time: yields ? time : -1, hash: foreignHash }
}

/**
 * Whether a file from another folder loses to a version that was made without it. The file may be a restored backup.
 * It may have been shared already, because the other peers offer their version only after that.
 */
export function isPresumedStale(base: FileVersion | undefined, hash: string, remote: FileVersion): boolean {
  if (!base || hash === '' || hash === remote.hash) return false
  return base.hash === foreignHash || (base.replaced === foreignHash && base.hash === hash && !hasSeen(remote, base))
}

/** Editors that a lineage names. Beyond, the oldest are dropped, which can only show a conflict too many. */
export const maxLineageEditors = 32

/** The lineage of a new version by `editor`. */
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
  // no lineage can name a version that an earlier release has synced, so only its hash proves that it was seen
  return base?.seen === undefined ? incoming.seen === undefined : hasSeen(incoming, base)
}

/** Whether a later version includes the change that made `base`. A record of an earlier release has only its time. */
export function hasSeen({ seen }: FileVersion, base: FileVersion | undefined): boolean {
  if (seen === undefined) return true
  const [editor, at = 0] = Object.entries(base?.seen ?? {}).sort(([, a], [, b]) => b - a)[0] ?? []
  return editor === undefined || (seen[editor] ?? -Infinity) >= at
}

/** Whether `base` has replaced the contents of a version that only has a later time. */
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
const takeRemote: SyncAction = { kind: 'take', isConflict: false }
