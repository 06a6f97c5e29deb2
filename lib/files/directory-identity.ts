/**
 * Detects when the directory at a path is swapped for another, for example by a mount. A file's sync state is valid
 * only for the directory in which the file was observed.
 */
import { type Stats, statSync } from 'node:fs'
import { join } from 'node:path'

/** Identifies the directory that contained a file or, if that didn't exist, the nearest ancestor that did. */
export interface DirectoryIdentity {
  /** The number of levels below the root. The root itself has depth 0. */
  readonly depth: number
  readonly device: number
  readonly inode: number
  /** When the directory was created, in Unix ms, or 0 if the file system doesn't record that. */
  readonly bornAt: number
  /** When the directory or the file last changed, in Unix ms, according to the file system's clock. */
  readonly changedAt: number
}

/**
 * Identifies a file's nearest existing ancestor directory that is at most `maxDepth` levels below the root. Returns
 * undefined if even the root can't be accessed.
 */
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

/**
 * Whether two identities refer to the same directory. Device numbers can change after a reboot, so they are compared
 * only if there is no creation time.
 */
export function isSameDirectory(a: DirectoryIdentity | undefined, b: DirectoryIdentity | undefined): boolean {
  return a !== undefined && a.inode === b?.inode && a.bornAt === b.bornAt && (a.bornAt > 0 || a.device === b.device)
}

/**
 * Whether the directory `before` has been swapped for another, `now`, that might lack the changes made in `before`. A
 * remounted volume is one example. Returns false if `now` was created on the same file system after those changes,
 * because that indicates a deliberate replacement, for example by a build.
 */
export function isSwappedDirectory(now: DirectoryIdentity | undefined, before: DirectoryIdentity | undefined): boolean {
  if (!now || !before || isSameDirectory(now, before)) return false
  return now.device !== before.device || now.bornAt <= before.changedAt
}

function tryStat(path: string): Stats | undefined {
  try {
    return statSync(path, { throwIfNoEntry: false })
  } catch {
    // Reading the file will report the error.
    return undefined
  }
}
