/** Unfinished files. Each gets its real name only when it is complete. */
import { randomBytes } from 'node:crypto'
import { lstat, unlink } from 'node:fs/promises'
import { join } from 'node:path'
import { tempFilePrefix } from './name.js'

/** Matches the last part of a path from {@link partialIn}. */
export const tempFilePattern = new RegExp(`^\\${tempFilePrefix}[\\w-]{12}$`)
/** A younger unfinished file may belong to a process that still writes it. */
const staleAfterMs = 60_000

/** A new path in a folder, which watches ignore. */
export function tempPathIn(dir: string): string {
  return join(dir, tempFilePrefix + randomBytes(9).toString('base64url'))
}

/** Removes an unfinished file, now or once no process can still be writing it. Never rejects. */
export async function removeTempFile(path: string): Promise<void> {
  const stats = await lstat(path).catch(() => undefined)
  if (!stats) return
  if (Date.now() - stats.ctimeMs > staleAfterMs) await unlink(path).catch(() => undefined)
  else setTimeout(() => void removeTempFile(path), staleAfterMs).unref()
}
