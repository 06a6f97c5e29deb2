import { once } from 'node:events'
import { connect } from 'node:net'
import { payloadNumber } from './payload.js'
import { now } from './time.js'

/**
 * What one client has received: the number of packets, how many were out of order, when the last arrived, and the
 * latencies in ms.
 */
export interface ClientStats {
  count: number
  outOfOrder: number
  last: number
  delays: number[]
}

/** The start of every packet, up to its payload. */
const packetPrefix = '42["tick","'

/**
 * Connects a minimal Socket.IO client that counts `["tick", payload, time]` packets. It only parses as much of each
 * WebSocket frame as it needs, because the real client uses more CPU per packet than a server does.
 */
export async function countPackets(port: number): Promise<ClientStats> {
  const received: ClientStats = { count: 0, outOfOrder: 0, last: 0, delays: [] }
  const recordPacket = (text: string, time: number): void => {
    received.last = time
    if (payloadNumber(text) !== received.count++) received.outOfOrder++
    const sent = Number(text.slice(102, -1))
    if (sent > 0) received.delays.push(time - sent)
  }
  const socket = connect(port, '127.0.0.1')
  await once(socket, 'connect')
  // Sends a text frame with an all-zero mask.
  const send = (text: string): void => {
    socket.write(`\x81${String.fromCharCode(128 + text.length)}\0\0\0\0${text}`, 'latin1')
  }
  socket.write(
    'GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n' +
      'Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n',
  )
  let isOpen = false
  let rest = Buffer.alloc(0)
  await new Promise<void>((resolve) =>
    socket.on('data', (data) => {
      const bytes = rest.length === 0 ? data : Buffer.concat([rest, data])
      let at = 0
      if (!isOpen) {
        const end = bytes.indexOf('\r\n\r\n')
        if (end < 0) {
          rest = bytes
          return
        }
        isOpen = true
        at = end + 4
      }
      const time = now()
      while (at + 2 <= bytes.length) {
        const isLong = bytes[at + 1] === 126
        if (isLong && at + 4 > bytes.length) break
        const from = at + (isLong ? 4 : 2)
        const end = from + (isLong ? bytes.readUInt16BE(at + 2) : bytes[at + 1]!)
        if (end > bytes.length) break
        const isPacket = end - from > packetPrefix.length + 100
        if (isPacket) recordPacket(bytes.toString('latin1', from + packetPrefix.length, end), time)
        else if (bytes[from] === 0x30) send('40')
        else if (bytes[from] === 0x32) send('3')
        else if (bytes[from + 1] === 0x30) resolve()
        at = end
      }
      rest = bytes.subarray(at)
    }),
  )
  return received
}
