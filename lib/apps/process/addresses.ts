/** Determines which process owns a port or socket when a new version of an app finds it already in use. */
import { readdir, readFile, readlink } from 'node:fs/promises'

/** Extracts the port or socket path from a Node.js `EADDRINUSE` message. Returns undefined for any other string. */
export function parseAddressInUse(message: string): number | string | undefined {
  const [, address] = /(?:listen EADDRINUSE: address already in use|bind EADDRINUSE) ([^\s"',]+)/.exec(message) ?? []
  const [, port] = /:(\d+)$/.exec(address ?? '') ?? []
  return port === undefined ? address : Number(port)
}

/**
 * Whether an app, or a process that it started, might be listening on an address. Returns true if this can't be
 * checked, for example on platforms other than Linux.
 *
 * @param pid the ID of the app's process, which is a process group leader, or undefined if the app isn't running
 */
export async function mayOwnAddress(pid: number | undefined, address: number | string | undefined): Promise<boolean> {
  if (process.platform !== 'linux' || pid === undefined || address === undefined) return true
  try {
    const sockets = await findSockets(address)
    // If no open socket is bound to the address, assume that the app owns it, because the old version may have left a
    // socket file behind.
    if (sockets.size === 0) return true
    for (const member of await findProcessTree(pid)) {
      const fdDir = `/proc/${member}/fd`
      const names = await readdir(fdDir).catch(fallbackIfMissing([]))
      const links = await Promise.all(names.map((name) => readlink(`${fdDir}/${name}`).catch(fallbackIfMissing(''))))
      if (links.some((link) => sockets.has(link))) return true
    }
    return false
  } catch {
    // Either /proc is hidden, or this process isn't allowed to read it.
    return true
  }
}

/** Returns the sockets bound to an address, in the `socket:[inode]` form used by the links in `/proc/<pid>/fd`. */
async function findSockets(address: number | string): Promise<Set<string>> {
  const isPort = typeof address === 'number'
  const tables = isPort ? ['tcp', 'tcp6', 'udp', 'udp6'] : ['unix']
  const contents = await Promise.all(
    tables.map((name) => readFile(`/proc/net/${name}`, 'utf8').catch(fallbackIfMissing(''))),
  )
  const rows = contents.flatMap((message) => message.split('\n').slice(1)).map((line) => line.trim().split(/\s+/))
  const inodes = isPort
    ? rows.filter((row) => Number.parseInt(row[1]?.split(':')[1] ?? '', 16) === address).map((row) => row[9])
    : rows.filter((row) => row[7] === address).map((row) => row[6])
  // Skip inode 0, which marks a closed connection that is still listed in `/proc/net`.
  return new Set(inodes.filter((inode) => inode !== '0').map((inode) => `socket:[${inode}]`))
}

/** Returns the IDs of a process group's members and their descendants. */
async function findProcessTree(leader: number): Promise<Set<number>> {
  const pids = new Set([leader])
  const parents = new Map<number, number>()
  for (const pid of (await readdir('/proc')).map(Number).filter(Number.isInteger)) {
    const stat = await readFile(`/proc/${pid}/stat`, 'latin1').catch(() => '')
    const [, parent, group] = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    parents.set(pid, Number(parent))
    if (Number(group) === leader) pids.add(pid)
  }
  for (const member of pids) for (const [pid, parent] of parents) if (parent === member) pids.add(pid)
  return pids
}

function fallbackIfMissing<T>(fallback: T): (error: NodeJS.ErrnoException) => T {
  return (error) => {
    if (error.code === 'ENOENT' || error.code === 'ESRCH') return fallback
    throw error
  }
}
