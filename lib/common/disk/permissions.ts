import { type Stats, statSync } from 'node:fs'
import { dirname } from 'node:path'

/** Describes who owns a data directory that this process can't access, and how to grant access. */
export interface PermissionHint {
  readonly owner: string
  readonly remedy: string
}

/** Explains a permission error in `directory`. Returns undefined for other errors, and on systems without user IDs. */
export function explainPermissionError(error: unknown, directory: string): PermissionHint | undefined {
  const { code, syscall, path } = Object(error) as NodeJS.ErrnoException
  const uid = process.geteuid?.()
  if ((code !== 'EACCES' && code !== 'EPERM') || path === undefined || uid === undefined) return undefined
  // Renaming or removing a file requires write access to its parent directory, so inspect the parent if the error is
  // `EACCES`. In a sticky directory such as /tmp, the file's owner matters instead, and the error is `EPERM`.
  const needsParent = code === 'EACCES' && (syscall === 'rename' || syscall === 'unlink')
  const found = statNearestExisting(needsParent ? dirname(path) : path)
  if (found === undefined) return undefined
  const { uid: ownerId, mode } = found.stats
  const bits = (mode & 0o7777).toString(8).padStart(3, '0')
  const owner = `${found.path} belongs to ${userName(ownerId)} and has mode ${bits}`
  const user = userName(uid)
  // Don't suggest a recursive change to a parent directory such as /var/lib, which would be harmful.
  if (!found.path.startsWith(directory)) {
    return { owner, remedy: `create ${directory}, and give this process's user, ${user}, access to it` }
  }
  if (ownerId === uid) return { owner, remedy: 'give its owner read and write access with chmod u+rwX' }
  const change = `chown -R ${uid} (on Kubernetes, set fsGroup)`
  return {
    owner,
    remedy: `this process runs as ${user}, so give it the directory with ${change}, or run it as the owner`,
  }
}

/**
 * Returns the path and its stats. If the path is missing or inaccessible, returns its nearest accessible ancestor
 * instead, because that determines access.
 */
function statNearestExisting(path: string): { path: string; stats: Stats } | undefined {
  try {
    return { path, stats: statSync(path) }
  } catch {
    return dirname(path) === path ? undefined : statNearestExisting(dirname(path))
  }
}

function userName(uid: number): string {
  return uid === 0 ? 'root' : `UID ${uid}`
}
