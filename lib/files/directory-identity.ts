/** Which folder is at a path. Knowledge about a file holds only for the folder in which it was gained. */
import { type Stats, statSync } from 'node:fs'
import { join } from 'node:path'

/** The folder that held a file, or else the nearest folder above its name. */
export interface DirectoryIdentity {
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
export function identifyParentDir(root: string, name: string, maxDepth = Infinity): DirectoryIdentity | undefined {
  const parts = name.split('/')
  for (let depth = Math.min(parts.length - 1, maxDepth); depth >= 0; depth--) {
    const dir = tryStat(join(root, ...parts.slice(0, depth)))
    if (!dir?.isDirectory()) continue
    const changedAt = Math.max(dir.ctimeMs, tryStat(join(root, name))?.ctimeMs ?? 0)
    return { depth, device: dir.dev, inode: dir.ino, bornAt: dir.birthtimeMs, changedAt }
  }
  return undefined
}

/** Device numbers can change at a reboot, so they count only without a time of creation. */
export function isSameDirectory(a: DirectoryIdentity | undefined, b: DirectoryIdentity | undefined): boolean {
  return a !== undefined && a.inode === b?.inode && a.bornAt === b.bornAt && (a.bornAt > 0 || a.device === b.device)
}

/**
 * Whether a folder may have missed the changes in `before`, as a volume that returns. A folder that was created after
 * them on the same file system is a deliberate replacement, as by a build.
 */
export function isForeignDirectory(now: DirectoryIdentity | undefined, before: DirectoryIdentity | undefined): boolean {
  if (!now || !before || isSameDirectory(now, before)) return false
  return now.device !== before.device || now.bornAt <= before.changedAt
}

function tryStat(path: string): Stats | undefined {
  try {
    return statSync(path, { throwIfNoEntry: false })
  } catch {
    // the read of the file reports the error
    return undefined
  }
}
