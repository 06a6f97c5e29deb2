import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { Socket } from 'node:net'
import { endianness } from 'node:os'
import ipaddr from 'ipaddr.js'

/** A connection is dead after this many retransmissions in a row: 1.4 s, or more on a slow line. */
const maxRetransmits = 3
const procTcpFiles = ['/proc/self/net/tcp', '/proc/self/net/tcp6']
const establishedState = '01'
const closeWaitState = '08'

/** The state of the bytes written to a connection, as the system reports it. */
export interface SendQueueState {
  /** Bytes that the remote end has not acknowledged. */
  readonly bytes: number
  /** Retransmissions in a row. */
  readonly retransmits: number
}

interface UnansweredConnection {
  readonly socket: Socket
  readonly unansweredMs: number
}

/**
 * Returns the connections that no longer reach the peer. Firewalls and NATs drop connections silently, and TCP keeps
 * retransmitting for a quarter of an hour.
 *
 * @param deadMs limit for `unansweredMs` where the system reports no unacknowledged bytes
 */
export async function findDeadConnections<C extends UnansweredConnection>(
  connections: readonly C[],
  deadMs: number,
): Promise<C[]> {
  const unacknowledged = await readUnacknowledged()
  return connections.filter(({ socket, unansweredMs }) => {
    const { bytes, retransmits } = unacknowledged(socket) ?? { bytes: 0, retransmits: 0 }
    // Unacknowledged bytes without retransmissions mean that the connection is slow, not dead.
    return retransmits >= maxRetransmits || (bytes === 0 && unansweredMs >= deadMs)
  })
}

/** Reads the state of all TCP connections. Only Linux provides it, in /proc; elsewhere the result is undefined. */
export async function readUnacknowledged(): Promise<(socket: Socket) => SendQueueState | undefined> {
  let table = ''
  for (const file of procTcpFiles) table += await readFile(file, 'latin1').catch(() => '')
  return (socket) => {
    const [, , , queues, , retransmits = ''] = findSocketRow(socket, table)
    return queues === undefined ? undefined : { bytes: parseInt(queues, 16), retransmits: parseInt(retransmits, 16) }
  }
}

/**
 * `closed`: the remote end has acknowledged all bytes, and has ended its stream. A process that ends with unread bytes
 * leaves the connection `broken`. An open connection is `loaded` while this end has unacknowledged or unread bytes.
 */
export type TcpState = 'empty' | 'loaded' | 'closed' | 'broken'

/** Reads the state of all connections without the event loop. Undefined if the system lists none, as outside Linux. */
export function readTcpStatesSync(): ((socket: Socket) => TcpState) | undefined {
  let table = ''
  try {
    for (const file of procTcpFiles) table += readFileSync(file, 'latin1')
  } catch {
    // The system has no such table, or none for IPv6.
  }
  if (!/^ *\d+:/m.test(table)) return undefined
  return (socket) => {
    const [, , state, queues = ''] = findSocketRow(socket, table)
    if (state === establishedState) return /^0+:0+$/.test(queues) ? 'empty' : 'loaded'
    return state === closeWaitState && parseInt(queues, 16) === 0 ? 'closed' : 'broken'
  }
}

/** A busy server has tens of thousands of lines, so only the wanted ones are parsed. */
function findSocketRow({ localAddress, localPort, remoteAddress, remotePort }: Socket, table: string): string[] {
  const at = table.indexOf(` ${socketKey(localAddress, localPort)} ${socketKey(remoteAddress, remotePort)} `)
  return at < 0 ? [] : table.slice(at + 1, table.indexOf('\n', at)).split(/\s+/)
}

/** Formats an address as /proc does: 32-bit words in the machine's byte order. */
function socketKey(address = '::', port = 0): string {
  const bytes = Buffer.from(ipaddr.parse(address.replace(/%.*/s, '')).toByteArray())
  if (endianness() === 'LE') bytes.swap32()
  return `${bytes.toString('hex')}:${port.toString(16).padStart(4, '0')}`.toUpperCase()
}
