/** Where the processes of a queue find each other's sockets. */
import { createHash } from 'node:crypto'
import { closeSync, constants, openSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** Longest socket path that all systems accept, in bytes. */
const pathBytesMax = 100
const suffix = '.sock'

/**
 * The sockets of the processes that have a queue open, one each, named by the id of the process. They are in the
 * queue's folder where possible. So every process with access to the folder finds them, also from a container or with
 * a temporary folder of its own.
 */
export interface SocketFolder {
  /** The address of a process, valid in this process only. */
  addressOf(id: string): string
  /** The ids of all sockets, including those that dead processes left behind. */
  all(): Promise<string[]>
  /** Makes all addresses invalid. */
  close(): void
}

/**
 * @param folder the folder of the queue, by the same path in all processes
 * @param id the id of any process; all ids have the same length
 */
export function socketFolder(folder: string, id: string): SocketFolder {
  const mark = createHash('sha256').update(folder).digest('base64url').slice(0, 16)
  const prefix = `telepathine-queue-${mark}-`
  if (process.platform === 'win32') return socketsIn('\\\\.\\pipe\\', prefix, '')
  if (Buffer.byteLength(join(folder, id + suffix)) <= pathBytesMax) return socketsIn(folder, '', suffix)
  if (process.platform !== 'linux') return socketsIn(tmpdir(), prefix, suffix)
  // the path is too long for a socket, but a path through an open file descriptor is short
  const file = openSync(folder, constants.O_RDONLY | constants.O_DIRECTORY)
  return { ...socketsIn(`/proc/self/fd/${file}`, '', suffix), close: () => closeSync(file) }
}

function socketsIn(folder: string, prefix: string, ending: string): SocketFolder {
  return {
    addressOf: (id) => join(folder, prefix + id + ending),
    all: async () => {
      const names = await readdir(folder)
      const ours = names.filter((name) => name.startsWith(prefix) && name.endsWith(ending))
      return ours.map((name) => name.slice(prefix.length, name.length - ending.length))
    },
    close: () => undefined,
  }
}
