import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { flushAtExit } from '../../../lib/net/tcp/exit-flush.js'
import type { PeerLink } from '../../../lib/net/tcp/link.js'

const onLinux = { skip: process.platform !== 'linux' }

/**
 * Creates a link whose remote end reads nothing during the exit flush. If `how` is given, the remote end first closes
 * its socket with that method.
 */
async function linkTo(t: Test, name: string, how?: 'end' | 'destroy'): Promise<PeerLink> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const socket = connect({ port: (server.address() as AddressInfo).port, host: '127.0.0.1', allowHalfOpen: true })
  const [[remote]] = (await Promise.all([once(server, 'connection'), once(socket, 'connect')])) as [[Socket], []]
  t.teardown(() => void [remote.destroy(), socket.destroy(), server.close()])
  if (how !== undefined) {
    remote[how]()
    await once(socket.resume(), 'end')
  }
  const connection = { socket, isFinished: false, unsentBytes: 0 }
  return { name, connection, queue: { take: () => undefined } } as unknown as PeerLink
}

/**
 * Runs `flushAtExit()`, and returns true if every link still has unsent bytes, which means that the writes are treated
 * as lost.
 */
function exit(...links: PeerLink[]): boolean {
  flushAtExit(links, ['ended:1', 'busy:1'])()
  return links.every(({ connection }) => connection?.unsentBytes !== 0)
}

for (const how of ['end', 'destroy'] as const) {
  t.test(`writes are not treated as delivered to a peer that has called ${how}() on its socket`, onLinux, async (t) => {
    t.ok(exit(await linkTo(t, 'ended:1', how), await linkTo(t, 'busy:1')))
  })

  t.test(`no writes are reported as lost if the only other peer called ${how}() on its socket`, onLinux, async (t) => {
    t.notOk(exit(await linkTo(t, 'ended:1', how)))
  })
}
