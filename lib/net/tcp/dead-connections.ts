import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { Socket } from 'node:net'
import { endianness } from 'node:os'
import ipaddr from 'ipaddr.js'

/**
 * A connection is considered dead after this many consecutive retransmissions, which take 1.4 s, or longer on a slow
 * link.
 */
const maxRetransmits = 3
const procTcpFiles = ['/proc/self/net/tcp', '/proc/self/net/tcp6']
const tcpEstablishedState = '01'
const tcpCloseWaitState = '08'

/** The state of a connection's send queue, as reported by the OS. */
export interface SendQueueState {
  /** Bytes that the remote end has not acknowledged. */
  readonly bytes: number
  /** The number of consecutive retransmissions. */
  readonly retransmits: number
}

interface UnansweredConnection {
  readonly socket: Socket
  readonly unansweredMs: number
}

/**
 * Returns the connections that no longer reach their peer. Firewalls and NATs drop connections silently, and TCP would
 * keep retransmitting for 15 minutes.
 *
 * @param deadMs the response timeout for a connection on which the OS reports no unacknowledged bytes
 */
export async function findDeadConnections<C extends UnansweredConnection>(
  connections: readonly C[],
  deadMs: number,
): Promise<C[]> {
  const unacknowledged = await readSendQueueStates()
  return connections.filter(({ socket, unansweredMs }) => {
    const { bytes, retransmits } = unacknowledged(socket) ?? { bytes: 0, retransmits: 0 }
    // Unacknowledged bytes without retransmissions mean that the connection is slow, not dead.
    return retransmits >= maxRetransmits || (bytes === 0 && unansweredMs >= deadMs)
  })
}

/**
 * Reads the state of all TCP connections, and returns a lookup function. Only Linux provides this data, in /proc, so on
 * other systems every lookup returns undefined.
 */
export async function readSendQueueStates(): Promise<(socket: Socket) => SendQueueState | undefined> {
  let table = ''
  for (const file of procTcpFiles) table += await readFile(file, 'latin1').catch(() => '')
  return (socket) => {
    const [, , , queues, , retransmits = ''] = findSocketRow(socket, table)
    return queues === undefined ? undefined : { bytes: parseInt(queues, 16), retransmits: parseInt(retransmits, 16) }
  }
}

/**
 * The state of a TCP connection:
 * - `empty`: It is open, and this end has no unacknowledged or unread bytes.
 * - `loaded`: It is open, and this end has unacknowledged or unread bytes.
 * - `closed`: The remote end has acknowledged all bytes and ended its stream.
 * - `broken`: Any other state, such as after the remote process exited with unread bytes.
 */
export type TcpState = 'empty' | 'loaded' | 'closed' | 'broken'

/**
 * Synchronously reads the state of all connections. Returns undefined if the OS doesn't list any, as on non-Linux
 * systems.
 */
export function readTcpStatesSync(): ((socket: Socket) => TcpState) | undefined {
  let table = ''
  try {
    for (const file of procTcpFiles) table += readFileSync(file, 'latin1')
  } catch {
    // The `/proc` file doesn't exist on this system, or there is none for IPv6.
  }
  if (!/^ *\d+:/m.test(table)) return undefined
  return (socket) => {
    const [, , state, queues = ''] = findSocketRow(socket, table)
    if (state === tcpEstablishedState) return /^0+:0+$/.test(queues) ? 'empty' : 'loaded'
    return state === tcpCloseWaitState && parseInt(queues, 16) === 0 ? 'closed' : 'broken'
  }
}

/**
 * Returns the columns of a socket's row in `/proc/self/net/tcp`. Only that row is parsed, because a busy server has
 * tens of thousands.
 */
function findSocketRow({ localAddress, localPort, remoteAddress, remotePort }: Socket, table: string): string[] {
  const at = table.indexOf(
    ` ${formatProcAddress(localAddress, localPort)} ${formatProcAddress(remoteAddress, remotePort)} `,
  )
  return at < 0 ? [] : table.slice(at + 1, table.indexOf('\n', at)).split(/\s+/)
}

/** Formats an address as /proc does: 32-bit words in the machine's byte order. */
function formatProcAddress(address = '::', port = 0): string {
  const bytes = Buffer.from(ipaddr.parse(address.replace(/%.*/s, '')).toByteArray())
  if (endianness() === 'LE') bytes.swap32()
  return `${bytes.toString('hex')}:${port.toString(16).padStart(4, '0')}`.toUpperCase()
}
