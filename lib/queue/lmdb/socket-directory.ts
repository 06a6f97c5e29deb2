/** Determines where the processes of a queue find each other's sockets. */
import { createHash } from 'node:crypto'
import { closeSync, constants, openSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** Maximum socket path length that all platforms accept, in bytes. */
const maxPathBytes = 100
const socketExtension = '.sock'

/**
 * The sockets of the processes that have a queue open. Each process has one socket, named after its ID. The sockets are
 * in the queue's directory where possible, so that any process with access to that directory can find them, even from a
 * container or with a private temporary directory.
 */
export interface SocketDirectory {
  /** Returns the socket address of a process. The address is valid only within this process. */
  addressOf(id: string): string
  /** Resolves to the IDs of all sockets, including any left behind by dead processes. */
  listIds(): Promise<string[]>
  /** Releases the directory, which invalidates all addresses. */
  close(): void
}

/**
 * Chooses the location of a queue's sockets for this platform and path length.
 *
 * @param dir the queue's directory, whose path must be the same in all processes
 * @param id the ID of any process. Only its length matters, and all IDs have the same length.
 */
export function openSocketDirectory(dir: string, id: string): SocketDirectory {
  const pathHash = createHash('sha256').update(dir).digest('base64url').slice(0, 16)
  const prefix = `telepathine-queue-${pathHash}-`
  if (process.platform === 'win32') return createSocketDirectory('\\\\.\\pipe\\', prefix, '')
  if (Buffer.byteLength(join(dir, id + socketExtension)) <= maxPathBytes)
    return createSocketDirectory(dir, '', socketExtension)
  if (process.platform !== 'linux') return createSocketDirectory(tmpdir(), prefix, socketExtension)
  // The path is too long for a socket, but a path through an open file descriptor is short enough.
  const file = openSync(dir, constants.O_RDONLY | constants.O_DIRECTORY)
  return { ...createSocketDirectory(`/proc/self/fd/${file}`, '', socketExtension), close: () => closeSync(file) }
}

function createSocketDirectory(dir: string, prefix: string, extension: string): SocketDirectory {
  return {
    addressOf: (id) => join(dir, prefix + id + extension),
    listIds: async () => {
      const names = await readdir(dir)
      const ours = names.filter((name) => name.startsWith(prefix) && name.endsWith(extension))
      return ours.map((name) => name.slice(prefix.length, name.length - extension.length))
    },
    close: () => undefined,
  }
}
