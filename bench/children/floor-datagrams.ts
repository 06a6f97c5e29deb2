/** Floor for spreading a value: one UDP socket sends a datagram to each of the others, which record the time. */
import { createSocket, type Socket, type SocketOptions } from 'node:dgram'
import { serve } from '../lib/serve.js'
import { now } from '../lib/time.js'

const sockets: Socket[] = []
let received = { count: 0, last: 0 }

/** As in the library. The default would call `dns.lookup` for each datagram. */
const lookup: NonNullable<SocketOptions['lookup']> = (host, _options, callback) => callback(null, host, 4)

const commands = {
  async open(count: number): Promise<number[]> {
    for (let i = 0; i < count; i++) {
      const socket = createSocket({ type: 'udp4', lookup }, () => {
        received.count += 1
        received.last = now()
      })
      await new Promise<void>((resolve) => socket.bind(0, '127.0.0.1', resolve))
      sockets.push(socket)
    }
    return sockets.map((socket) => socket.address().port)
  },

  clear(): void {
    received = { count: 0, last: 0 }
  },

  /** Sends a datagram of 100 bytes to each port. */
  send(ports: number[]): number {
    const begun = now()
    const bytes = Buffer.alloc(100)
    for (const port of ports) sockets[0]?.send(bytes, port, '127.0.0.1')
    return begun
  },

  received: () => received,
}

/** Commands for the parent process. */
export type DatagramCommands = typeof commands

serve(commands)
