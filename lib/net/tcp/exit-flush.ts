/** Writes queued frames while the process exits, when no callback runs any more. */
import type { Socket } from 'node:net'
import { sleepSync } from '../../common/async/sleep-sync.js'
import { readStates } from './dead-connections.js'
import { endOfStream } from './frame.js'
import type { PeerConnection, PeerLink } from './link.js'

/** The longest delay of an exit, for all peers of the process together. */
const waitMsMax = 1_000
const pollMs = 5

let waitEndsAt: number | undefined

interface TcpHandle {
  readonly bytesWritten: number
  readonly writeQueueSize: number
}

/** Afterwards, a link has a backlog if the system has not taken its frames, or if the readers have yet to read them. */
export function flushAtExit(links: Iterable<PeerLink>, readers: readonly string[]): void {
  const stateOf = readers.length > 0 ? readStates() : undefined
  const awaited: PeerConnection[] = []
  for (const { name, connection, queue } of links) {
    // TLS begins no write before the callback of the last one.
    if (connection === undefined || connection.finished || connection.socket.writableLength > 0) continue
    const buffers: Uint8Array[] = []
    for (let batch = queue.take(); batch !== undefined; batch = queue.take()) buffers.push(...batch.buffers)
    const isAwaited = stateOf !== undefined && readers.includes(name)
    const last = Buffer.concat(isAwaited ? [...buffers, endOfStream] : buffers)
    const isTaken = last.length === 0 || write(connection.socket, last)
    connection.unsentBytes = isTaken && !isAwaited ? 0 : last.length
    if (isTaken && isAwaited) awaited.push(connection)
  }
  // A close from before this write does not show that the peer has read it.
  const end = awaitReader(awaited.filter(({ socket }) => stateOf?.(socket) === 'open'))
  // Peers that have all ended miss nothing, and may well have read the writes before.
  if (end !== 'unread') for (const connection of awaited) connection.unsentBytes = 0
}

/** Returns whether the system has taken all bytes. */
function write(socket: Socket, bytes: Uint8Array): boolean {
  // A TLS socket counts a write as pending until the next turn. Only its TCP handle, which is not documented, knows.
  // oxlint-disable-next-line no-underscore-dangle
  const tcp = (socket as { _handle?: { _parent?: TcpHandle } })._handle?._parent
  const before = tcp?.bytesWritten ?? 0
  socket.write(bytes)
  return socket.writableLength === 0 || (tcp?.writeQueueSize === 0 && tcp.bytesWritten - before >= bytes.length)
}

/**
 * After the exit, any message from the peer resets the connection, and both systems drop what the peer has not read.
 * The peer closes the connection when it has read the end of the stream. One reader is enough, as gossip goes on
 * from there.
 */
function awaitReader(connections: readonly PeerConnection[]): 'read' | 'unread' | 'all ended' {
  if (connections.length === 0) return 'all ended'
  // The fake timers of a test would stop all other clocks, and this loop would never end.
  const now = (): number => process.uptime() * 1_000
  waitEndsAt ??= now() + waitMsMax
  for (;;) {
    const stateOf = readStates()
    const states = connections.map(({ socket }) => stateOf?.(socket))
    if (states.includes('closed')) return 'read'
    if (!states.includes('open')) return 'all ended'
    if (now() >= waitEndsAt) return 'unread'
    sleepSync(pollMs)
  }
}
