import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import t from 'tap'
import { flushAtExit } from '../../../lib/net/tcp/exit-flush.js'
import type { PeerLink } from '../../../lib/net/tcp/link.js'

const onLinux = { skip: process.platform !== 'linux' }

for (const how of ['end', 'destroy'] as const) {
  t.test(`a peer that has called ${how}() on its socket before the last write is no reader`, onLinux, async (t) => {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const socket = connect({ port: (server.address() as AddressInfo).port, host: '127.0.0.1', allowHalfOpen: true })
    const [remote] = (await once(server, 'connection')) as [Socket]
    t.teardown(() => void [socket.destroy(), remote.destroy(), server.close()])
    remote[how]()
    await once(socket.resume(), 'end')
    const connection = { socket, finished: false, unsentBytes: 0 }
    flushAtExit([{ name: 'a:1', connection, queue: { take: () => undefined } } as unknown as PeerLink], ['a:1'])
    t.not(connection.unsentBytes, 0)
  })
}
