import diagnostics from 'node:diagnostics_channel'
import { Socket as DatagramSocket } from 'node:dgram'
import type { Socket } from 'node:net'

/** The traffic that this process has sent, excluding IP, UDP and TCP headers. */
export interface SentTraffic {
  datagrams: number
  datagramBytes: number
  readonly streamBytes: number
}

/**
 * Starts counting the traffic on all of this process's UDP and TCP sockets. Counting at the socket level treats all
 * libraries equally.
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

/**
 * Returns a datagram's size, given the arguments to `send`: either `(message, port, …)` or
 * `(message, offset, length, port, …)`.
 */
function datagramBytes([message, , length, port]: unknown[]): number {
  if (typeof length === 'number' && typeof port === 'number') return length
  const parts = Array.isArray(message) ? (message as Uint8Array[]) : [message as Uint8Array]
  return parts.reduce((bytes, part) => bytes + part.length, 0)
}
