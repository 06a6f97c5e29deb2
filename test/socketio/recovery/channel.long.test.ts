import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { Server } from 'socket.io'
import t from 'tap'
import type * as library from '../../../lib/index.js'
import type * as socketio from '../../../lib/socketio/index.js'
import { releasedPackage } from '../../fixtures/release.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { cluster, heard, know, type Member } from '../fixtures/cluster.js'

t.test('sessions are recovered between current servers, and to and from a 2.0.0 server', async (t) => {
  const connectionStateRecovery = { maxDisconnectionDuration: 60_000 }
  const [a, b] = (await cluster(t, 2, { server: { connectionStateRecovery } })) as [Member, Member]
  const folder = await releasedPackage()
  const { Telepathine } = (await import(join(folder, 'dist/lib/index.js'))) as typeof library
  const { createAdapter } = (await import(join(folder, 'dist/lib/socketio/index.js'))) as typeof socketio
  const peer = await new Telepathine(0, [a.peer.name]).start().ready()
  t.teardown(() => peer.stop())
  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  const old = new Server(http, { adapter: createAdapter(peer), connectionStateRecovery })
  t.teardown(() => old.close())
  const oldUrl = `http://127.0.0.1:${(http.address() as AddressInfo).port}`
  const servers = [a.server, b.server, old]
  await know(servers, 3)

  const { client } = a
  const [calls] = heard([client], 'news') as [unknown[][]]
  const [atOther] = heard([b.client], 'news') as [unknown[]]
  const emit = async (text: string): Promise<void> => {
    const count = atOther.length
    for (const server of servers) server.emit('news', text)
    await until(() => atOther.length === count + 3)
  }
  /**
   * Reconnects the client to `uri`. Returns whether it recovered, and how many packets it has received since it was
   * disconnected.
   */
  const move = async (uri: string): Promise<unknown[]> => {
    client.io.reconnection(false)
    client.io.engine.close()
    await until(() => servers.every(({ sockets }) => sockets.sockets.size === (sockets === b.server.sockets ? 1 : 0)))
    calls.length = 0
    await emit('away')
    Object.assign(client.io, { uri })
    client.connect()
    await until(() => client.connected)
    await emit('back')
    await until(() => calls.filter(([text]) => text === 'back').length === 3)
    return [client.recovered, calls.length]
  }
  const warnings = await captureWarnings(async () => {
    await emit('first')
    await until(() => calls.length === 3)
    t.strictSame(await move(b.url), [true, 6], 'with the packets of the old server')
    t.strictSame(await move(oldUrl), [true, 6])
    t.strictSame(await move(a.url), [true, 6])
  })
  t.strictSame(warnings, [])
})
