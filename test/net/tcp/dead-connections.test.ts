import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { findDeadConnections, readTcpStatesSync, readSendQueueStates } from '../../../lib/net/tcp/dead-connections.js'
import { until } from '../../fixtures/until.js'

/** Opens a connection, and returns both ends. */
async function pair(t: Test, host: string): Promise<[Socket, Socket]> {
  const server = createServer({ pauseOnConnect: true }).listen(0, host)
  await once(server, 'listening')
  const near = connect((server.address() as { port: number }).port, host)
  const [far] = (await once(server, 'connection')) as [Socket]
  if (near.connecting) await once(near, 'connect')
  t.teardown(() => {
    near.destroy()
    far.destroy()
    server.close()
  })
  return [near, far]
}

const skip = process.platform !== 'linux' && 'only Linux reports unacknowledged bytes'

for (const host of ['127.0.0.1', '::1']) {
  t.test(`reads a connection's unacknowledged bytes from the OS on ${host}`, { skip }, async (t) => {
    const [near, far] = await pair(t, host)
    t.strictSame((await readSendQueueStates())(near), { bytes: 0, retransmits: 0 })
    near.write(Buffer.alloc(20 << 20))
    const unacknowledged = (await readSendQueueStates())(near)
    t.ok(unacknowledged !== undefined && unacknowledged.bytes > 0, 'the remote end does not read')
    const connections = [
      { socket: near, unansweredMs: 1e6 },
      { socket: far, unansweredMs: 1e6 },
    ]
    t.strictSame(await findDeadConnections(connections, 1e6), [connections[1]], 'a slow connection is not dead')
    t.strictSame(await findDeadConnections(connections, 1e7), [])
  })
}

t.test('the number of unacknowledged bytes is undefined for a closed connection', async (t) => {
  const [near] = await pair(t, '127.0.0.1')
  near.destroy()
  await once(near, 'close')
  t.equal((await readSendQueueStates())(near), undefined)
})

t.test('readTcpStatesSync() reports "loaded" while there are unread or unacknowledged bytes', { skip }, async (t) => {
  const [near, far] = await pair(t, '127.0.0.1')
  const stateOf = (socket: Socket) => readTcpStatesSync()?.(socket)
  t.equal(stateOf(far), 'empty')
  near.write('unread')
  await until(() => stateOf(far) === 'loaded' && stateOf(near) === 'empty')
  near.write(Buffer.alloc(20 << 20))
  t.equal(stateOf(near), 'loaded')
})
