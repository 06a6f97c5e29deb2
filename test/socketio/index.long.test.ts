import { createServer } from 'node:http'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Server } from 'socket.io'
import t from 'tap'
import type * as library from '../../lib/index.js'
import type { TelepathineAdapter } from '../../lib/socketio/adapter.js'
import type * as socketio from '../../lib/socketio/index.js'
import * as work from '../../lib/work/index.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { Script } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { cluster, connect, heard, know, type Member } from './fixtures/cluster.js'

t.test("a paused server misses no packets, and fetchSockets() doesn't wait for a killed server", async (t) => {
  const members = await cluster(t, 2)
  const server = members[0]!.server
  const script = new Script(t, join(import.meta.dirname, 'fixtures/server-process.ts'), [members[0]!.peer.name])
  t.ok(await script.prints((lines) => lines.length === 1), script.stderr)
  const client = connect(t, script.lines[0]!)
  await until(() => client.connected)
  const [calls] = heard([client], 'tick')

  script.child.kill('SIGSTOP')
  for (let i = 0; i < 400; i++) {
    server.emit('tick', i)
    await sleep(5)
  }
  script.child.kill('SIGCONT')
  await until(() => calls!.length === 400)
  t.strictSame(
    calls!.flat(),
    Array.from({ length: 400 }, (_, i) => i),
  )
  await know(
    members.map(({ server }) => server),
    3,
  )

  script.child.kill('SIGKILL')
  // This call would reject if it waited for the killed server.
  t.equal((await server.fetchSockets()).length, 2)
})

t.test(
  `a peer from release ${previousRelease.version} receives no traffic from the Socket.IO servers in its cluster`,
  async (t) => {
    const members = await cluster(t, 2)
    const folder = await releasedPackage()
    const { Telepathine } = (await import(join(folder, 'dist/lib/index.js'))) as typeof library
    const { Dispatcher } = (await import(join(folder, 'dist/lib/work/index.js'))) as typeof work
    const old = await new Telepathine(0, [members[0]!.peer.name]).start().ready()
    t.teardown(() => old.stop())
    new Dispatcher(old).serve('double', (value: number) => 2 * value)
    const caller = new work.Dispatcher(members[1]!.peer)
    await caller.waitFor('double')

    const calls = heard(
      members.map(({ client }) => client),
      'news',
    )
    for (let i = 0; i < 100; i++) members[0]!.server.emit('news', i)
    await until(() => calls.every(({ length }) => length === 100))
    t.equal(await caller.request('double', 4), 8)
    t.equal((await members[0]!.server.fetchSockets()).length, 2)
    t.equal(old.rejections, 0)
  },
)

t.test('exchanges packets with a 2.0.0 server, and delivers the last ones on close()', async (t) => {
  const [own] = (await cluster(t, 1)) as [Member]
  const folder = await releasedPackage()
  const { Telepathine } = (await import(join(folder, 'dist/lib/index.js'))) as typeof library
  const { createAdapter } = (await import(join(folder, 'dist/lib/socketio/index.js'))) as typeof socketio
  const peer = await new Telepathine(0, [own.peer.name]).start().ready()
  t.teardown(() => peer.stop())
  const old = new Server({ adapter: createAdapter(peer) })
  await know([own.server, old], 2)
  const [atOwn, atOld] = heard([own.server, old], 'news') as [unknown[], unknown[]]
  const burst = (server: Server): void => {
    for (let i = 0; i < 100; i++) server.serverSideEmit('news', 'x'.repeat(100_000))
  }
  burst(old)
  await until(() => atOwn.length === 100)
  burst(own.server)
  await own.server.close()
  t.equal(atOld.length, 100)
})

t.test("current and 2.0.0 servers respond to each other's requests", async (t) => {
  const [own] = (await cluster(t, 1)) as [Member]
  const folder = await releasedPackage()
  const { Telepathine } = (await import(join(folder, 'dist/lib/index.js'))) as typeof library
  const { createAdapter } = (await import(join(folder, 'dist/lib/socketio/index.js'))) as typeof socketio
  const http = createServer()
  const peer = await new Telepathine(0, [own.peer.name], { server: http }).start().ready()
  const old = new Server(http, { adapter: createAdapter(peer) })
  t.teardown(() => old.close().then(() => peer.stop()))
  const client = connect(t, `http://${peer.name}`)
  await until(() => client.connected)
  await know([own.server, old], 2)
  for (const each of [client, own.client]) each.on('echo', (value, answer) => answer(value))
  for (const server of [own.server, old]) server.on('name', (answer) => answer(server === old ? 'old' : 'own'))
  own.socket.data = { self: own.socket }
  const warnings = await captureWarnings(async () => {
    for (const server of [own.server, old]) {
      t.equal((await server.fetchSockets()).length, 2)
      t.strictSame(await server.timeout(5_000).emitWithAck('echo', 1), [1, 1])
      t.strictSame(await server.serverSideEmitWithAck('name'), [server === old ? 'own' : 'old'])
    }
  })
  t.match(warnings, [/omits socket.data.self/])
  const rooms = await (own.server.of('/').adapter as TelepathineAdapter).allRooms()
  t.strictSame([...rooms].sort(), [client.id!, own.socket.id].sort())
  const [calls] = heard([client], 'news')
  own.server.emit('news', Object.assign(new Error('sold out'), { status: 409 }))
  own.server.emit('news', '\ud83e', 1)
  await until(() => calls!.length === 2)
  t.strictSame(calls, [[{ status: 409 }], ['\ud83e', 1]])
})
