/** Keeps other users from reading a queue's files, even if they can enter its directory. */
import { chmod, stat } from 'node:fs/promises'
import { createDebug } from '../../common/debug.js'

const log = createDebug('telepathine:queue')

/** The mode of new files, before the umask. It lets users of one group share a queue. */
export const fileMode = 0o660

/**
 * Removes other users' access to a file, unless they can write to it. No default allows that, so someone has shared the
 * queue on purpose, and processes may depend on it.
 *
 * Failures are ignored, because only a file's owner can change its mode, and some file systems have no modes.
 */
export async function hideFromOthers(path: string): Promise<void> {
  if (process.platform === 'win32') return
  try {
    const { mode } = await stat(path)
    if ((mode & 0o007) !== 0 && (mode & 0o002) === 0) await chmod(path, mode & 0o7770)
  } catch (error) {
    log('%O', error)
  }
}
