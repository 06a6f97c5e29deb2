import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'

const host = '127.0.0.1'
const message = Buffer.alloc(45)
const heartbeatMs = 500

/** Floor for a peer: as many sockets and heartbeats, without a protocol. */
export interface PlainPeer {
  /** Connects to the seed and the next two peers, and exchanges a message with each. Then sends heartbeats. */
  join(): Promise<void>
}

/** Opens a port for TCP and UDP. `ports` are those of all peers, the seed first. */
export async function plainPeer(port: number, ports: readonly number[]): Promise<PlainPeer> {
  const server = createServer((socket) => socket.on('error', () => {}).on('data', (bytes) => socket.write(bytes)))
  const datagrams = createSocket({ type: 'udp4', lookup: (address, _, found) => found(null, address, 4) }, () => {})
  const listening = Promise.all([once(server, 'listening'), once(datagrams, 'listening')])
  server.listen(port, host)
  datagrams.bind(port, host)
  await listening
  const next = [1, 2].map((step) => ports[(ports.indexOf(port) + step) % ports.length] as number)
  return {
    async join() {
      const partners = [...new Set([ports[0] as number, ...next])].filter((other) => other !== port)
      await Promise.all(
        partners.map((other) => {
          const socket = connect(other, host).on('error', () => {})
          socket.write(message)
          return once(socket, 'data')
        }),
      )
      const beat = (): void => next.forEach((other) => datagrams.send(message, other, host))
      // peers do not send their heartbeats together either
      setTimeout(() => setInterval(beat, heartbeatMs), Math.random() * heartbeatMs)
    },
  }
}
