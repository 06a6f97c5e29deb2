import diagnostics from 'node:diagnostics_channel'
import { Socket as DatagramSocket } from 'node:dgram'
import type { Socket } from 'node:net'

/** Traffic that this process has sent: payload, without IP, UDP and TCP headers. */
export interface SentTraffic {
  datagrams: number
  datagramBytes: number
  readonly streamBytes: number
}

/**
 * Starts to count the traffic of all UDP and TCP sockets of this process. It counts at the sockets, so it treats all
 * libraries alike.
 */
export function countTraffic(): SentTraffic {
  const open = new Set<Socket>()
  let closedBytes = 0
  const trackSocket = (message: unknown): void => {
    const { socket } = message as { socket: Socket }
    open.add(socket)
    socket.once('close', () => {
      open.delete(socket)
      closedBytes += socket.bytesWritten
    })
  }
  diagnostics.subscribe('net.client.socket', trackSocket)
  diagnostics.subscribe('net.server.socket', trackSocket)

  const sent = {
    datagrams: 0,
    datagramBytes: 0,
    get streamBytes(): number {
      let bytes = closedBytes
      for (const socket of open) bytes += socket.bytesWritten
      return bytes
    },
  }
  const send = DatagramSocket.prototype.send as (this: DatagramSocket, ...args: unknown[]) => void
  DatagramSocket.prototype.send = function (this: DatagramSocket, ...args: unknown[]): void {
    sent.datagrams += 1
    sent.datagramBytes += datagramBytes(args)
    send.apply(this, args)
  } as DatagramSocket['send']
  return sent
}

/** Size of a datagram from the arguments `(message, port, …)` or `(message, offset, length, port, …)` of `send`. */
function datagramBytes([message, , length, port]: unknown[]): number {
  if (typeof length === 'number' && typeof port === 'number') return length
  const parts = Array.isArray(message) ? (message as Uint8Array[]) : [message as Uint8Array]
  return parts.reduce((bytes, part) => bytes + part.length, 0)
}
