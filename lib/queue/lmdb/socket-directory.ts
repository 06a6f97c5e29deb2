/** Where the processes of a queue find each other's sockets. */
import { createHash } from 'node:crypto'
import { closeSync, constants, openSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** Longest socket path that all systems accept, in bytes. */
const maxPathBytes = 100
const suffix = '.sock'

/**
 * The sockets of the processes that have a queue open, one each, named by the id of the process. They are in the
 * queue's folder where possible. So every process with access to the folder finds them, also from a container or with
 * a temporary folder of its own.
 */
export interface SocketDirectory {
  /** The address of a process, valid in this process only. */
  addressOf(id: string): string
  /** The ids of all sockets, including those that dead processes left behind. */
  listIds(): Promise<string[]>
  /** Makes all addresses invalid. */
  close(): void
}

/**
 * @param folder the folder of the queue, by the same path in all processes
 * @param id the id of any process; all ids have the same length
 */
export function openSocketDirectory(dir: string, id: string): SocketDirectory {
  const pathHash = createHash('sha256').update(dir).digest('base64url').slice(0, 16)
  const prefix = `telepathine-queue-${pathHash}-`
  if (process.platform === 'win32') return createSocketDirectory('\\\\.\\pipe\\', prefix, '')
  if (Buffer.byteLength(join(dir, id + suffix)) <= maxPathBytes) return createSocketDirectory(dir, '', suffix)
  if (process.platform !== 'linux') return createSocketDirectory(tmpdir(), prefix, suffix)
  // the path is too long for a socket, but a path through an open file descriptor is short
  const file = openSync(dir, constants.O_RDONLY | constants.O_DIRECTORY)
  return { ...createSocketDirectory(`/proc/self/fd/${file}`, '', suffix), close: () => closeSync(file) }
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
