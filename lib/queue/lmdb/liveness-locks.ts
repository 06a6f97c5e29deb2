import { closeSync, constants, openSync, rmSync } from 'node:fs'
import { errorCodeOf } from '../../common/thrown.js'

/**
 * File locks that confirm that a process is dead. A refused connection isn't proof on macOS and the BSDs, which also
 * refuse a connection when a live socket's backlog is full (Linux reports EAGAIN instead). Each process therefore locks
 * a file next to its socket, and the operating system releases that lock when the process exits.
 */
export interface LivenessLocks {
  /** Locks the file that belongs to a socket. Returns a function that releases the lock and removes the file. */
  hold(socket: string): () => void
  /** Whether the process that owns a socket may be alive. If it is dead, its lock file is removed. */
  isHeld(socket: string): boolean
}

/**
 * The open(2) flags O_SHLOCK and O_EXLOCK, which take a lock like flock(2). They have the same values on macOS and the
 * BSDs, but Node.js doesn't define them.
 */
const sharedLockFlag = 0x10
const exclusiveLockFlag = 0x20
const bsdPlatforms: readonly string[] = ['darwin', 'freebsd', 'netbsd', 'openbsd']

/** The error codes from a file system that doesn't support locks. */
const locksUnsupportedCodes: readonly unknown[] = ['ENOTSUP', 'EOPNOTSUPP']

/**
 * Creates the file locks that show whether a process is alive on macOS and the BSDs. Returns undefined on other
 * platforms, where a refused connection is sufficient proof that a process is dead.
 */
export function createLivenessLocks(
  platform: string = process.platform,
  open: (path: string, flags: number) => number = openSync,
): LivenessLocks | undefined {
  if (!bsdPlatforms.includes(platform)) return undefined
  const { O_CREAT, O_NONBLOCK, O_RDONLY } = constants
  return {
    hold(socket) {
      try {
        const file = open(`${socket}.lock`, O_RDONLY | O_CREAT | O_NONBLOCK | exclusiveLockFlag)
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
        closeSync(open(`${socket}.lock`, O_RDONLY | O_NONBLOCK | sharedLockFlag))
      } catch (error) {
        // The file is missing if its owner has exited, or if another process has already found it dead. Any other
        // error, such as EMFILE, proves nothing.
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
    // A leftover file is harmless, because it isn't locked.
  }
}
