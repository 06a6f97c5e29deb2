/** Which folder is at a path. Knowledge about a file holds only for the folder in which it was gained. */
import { type Stats, statSync } from 'node:fs'
import { join } from 'node:path'

/** The folder that held a file, or else the nearest folder above its name. */
export interface Home {
  /** Folders between the root and this one, including it. */
  readonly depth: number
  readonly device: number
  readonly inode: number
  /** Creation of the folder, unix ms; 0 if the file system does not store it. */
  readonly bornAt: number
  /** Last change of the folder or the file, by the clock of the file system, unix ms. */
  readonly changedAt: number
}

/** The home of a name now, at most `depthMax` below the root. Undefined if the root cannot be examined. */
export function homeOf(root: string, name: string, depthMax = Infinity): Home | undefined {
  const parts = name.split('/')
  for (let depth = Math.min(parts.length - 1, depthMax); depth >= 0; depth--) {
    const folder = examine(join(root, ...parts.slice(0, depth)))
    if (!folder?.isDirectory()) continue
    const changedAt = Math.max(folder.ctimeMs, examine(join(root, name))?.ctimeMs ?? 0)
    return { depth, device: folder.dev, inode: folder.ino, bornAt: folder.birthtimeMs, changedAt }
  }
  return undefined
}

/** Device numbers can change at a reboot, so they count only without a time of creation. */
export function isSameFolder(a: Home | undefined, b: Home | undefined): boolean {
  return a !== undefined && a.inode === b?.inode && a.bornAt === b.bornAt && (a.bornAt > 0 || a.device === b.device)
}

/**
 * Whether a folder may have missed the changes in `before`, as a volume that returns. A folder that was created after
 * them on the same file system is a deliberate replacement, as by a build.
 */
export function isForeign(now: Home | undefined, before: Home | undefined): boolean {
  if (!now || !before || isSameFolder(now, before)) return false
  return now.device !== before.device || now.bornAt <= before.changedAt
}

function examine(path: string): Stats | undefined {
  try {
    return statSync(path, { throwIfNoEntry: false })
  } catch {
    // the read of the file reports the error
    return undefined
  }
}
