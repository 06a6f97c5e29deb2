import { closeSync, constants, openSync, rmSync } from 'node:fs'
import { errorCodeOf } from '../../common/thrown.js'

/**
 * A second proof that a process is dead. macOS and the BSDs also refuse a connection if the backlog of a live socket is
 * full; Linux reports EAGAIN then. So each process locks a file beside its socket, and the system releases the lock
 * when the process ends.
 */
export interface LivenessLocks {
  /** Locks the file of a socket. Returns a function that releases and removes it. */
  hold(socket: string): () => void
  /** Whether the process of a socket may be alive. Removes the file of a dead one. */
  isHeld(socket: string): boolean
}

/** Flags of open(2) that take a lock as flock(2) does. All these systems have the same values; Node.js has no names. */
const sharedLock = 0x10
const exclusiveLock = 0x20
const bsdPlatforms: readonly string[] = ['darwin', 'freebsd', 'netbsd', 'openbsd']

/** Errors of a file system without locks. */
const locksUnsupportedCodes: readonly unknown[] = ['ENOTSUP', 'EOPNOTSUPP']

/** Undefined on systems where a refusal is proof enough. */
export function createLivenessLocks(
  platform: string = process.platform,
  open: (path: string, flags: number) => number = openSync,
): LivenessLocks | undefined {
  if (!bsdPlatforms.includes(platform)) return undefined
  const { O_CREAT, O_NONBLOCK, O_RDONLY } = constants
  return {
    hold(socket) {
      try {
        const file = open(`${socket}.lock`, O_RDONLY | O_CREAT | O_NONBLOCK | exclusiveLock)
        return () => {
          removeLockFile(socket)
          closeSync(file)
        }
      } catch (error) {
        if (!locksUnsupportedCodes.includes(errorCodeOf(error))) throw error
        return () => removeLockFile(socket)
      }
    },
    isHeld(socket) {
      try {
        closeSync(open(`${socket}.lock`, O_RDONLY | O_NONBLOCK | sharedLock))
      } catch (error) {
        // processes of earlier releases have no file; any other error, such as EMFILE, proves nothing
        const { code } = error as NodeJS.ErrnoException
        if (code !== 'ENOENT' && !locksUnsupportedCodes.includes(code)) return true
      }
      removeLockFile(socket)
      return false
    },
  }
}

function removeLockFile(socket: string): void {
  try {
    rmSync(`${socket}.lock`)
  } catch {
    // a file that stays is not locked, and does no harm
  }
}
