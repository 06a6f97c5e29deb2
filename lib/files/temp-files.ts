/** Temporary files for atomic writes. Each is renamed to its final name once it is complete. */
import { randomBytes } from 'node:crypto'
import { lstat, unlink } from 'node:fs/promises'
import { join } from 'node:path'
import { tempFilePrefix } from './name.js'

/** Matches the file name of a path returned by {@link tempPathIn}. */
export const tempFilePattern = new RegExp(`^\\${tempFilePrefix}[\\w-]{12}$`)
/** A temporary file newer than this might belong to a process that is still writing it. */
const staleTempFileAgeMs = 60_000

/** Returns a unique temporary path in a directory. Watchers ignore such paths. */
export function tempPathIn(dir: string): string {
  return join(dir, tempFilePrefix + randomBytes(9).toString('base64url'))
}

/** Removes a temporary file, waiting first if another process could still be writing it. Never rejects. */
export async function removeTempFile(path: string): Promise<void> {
  const stats = await lstat(path).catch(() => undefined)
  if (!stats) return
  if (Date.now() - stats.ctimeMs > staleTempFileAgeMs) await unlink(path).catch(() => undefined)
  else setTimeout(() => void removeTempFile(path), staleTempFileAgeMs).unref()
}
