import { AsyncLocalStorage } from 'node:async_hooks'
import { Server } from 'socket.io'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import type { TelepathineAdapter } from '../../lib/socketio/adapter.js'
import { createAdapter, type SocketIOAdapterOptions } from '../../lib/socketio/index.js'
import { until } from '../fixtures/until.js'
import { usePausableTime } from '../fixtures/virtual-time.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { cluster, connect, heard, type Member } from './fixtures/cluster.js'

const circular: Record<string, unknown> = {}
circular['self'] = circular

t.test('the key, streamName and channelPrefix options isolate applications', async (t) => {
  const peer = new Telepathine(0)
  const counts = (...all: SocketIOAdapterOptions[]): Promise<number[]> => {
    const namespaces = all.map((options) => new Server({ adapter: createAdapter(peer, options) }).of('/'))
    return Promise.all(namespaces.map(({ adapter }) => adapter.serverCount()))
  }
  t.strictSame(await counts({ key: 'chat' }, { name: 'chat' }, { key: 'admin' }), [2, 2, 1])
  t.strictSame(await counts({ streamName: 'a' }, { channelPrefix: 'b' }), [1, 1])
  t.strictSame(await counts({}, { key: 'socket.io' }, { key: 'shop', name: '' }), [3, 3, 3])
  t.strictSame(await counts({ name: null as never, key: 'mail' }, { name: 'mail' }), [2, 2])
})

t.test('an adapter announces its server even if init() is never called, as before Socket.IO 4.8.2', async (t) => {
  const create = createAdapter(new Telepathine(0))
  const [adapter] = [new Server(), new Server()].map((io) => create(io.of('/')))
  t.equal(await adapter?.serverCount(), 2)
})

t.test('in a cluster of two servers', async (t) => {
  // A request waits up to one second for servers that haven't been discovered yet.
  usePausableTime(t)
  const members = await cluster(t, 2)
  const [a, b] = members as [Member, Member]

  await t.test('local and remote clients receive the same arguments, with or without an acknowledgment', async (t) => {
    const values = [Object.assign(new Error('sold out'), { status: 409 }), '\ud83e']
    const expected = [{ status: 409 }, '\ud83e']
    const calls = heard([a.client, b.client], 'news')
    for (const { client } of members) client.on('echo', (value, answer) => answer(JSON.stringify(value)))
    a.server.emit('news', ...values)
    const answer = JSON.stringify(expected)
    t.strictSame(await a.server.timeout(5_000).emitWithAck('echo', values), [answer, answer])
    t.strictSame(calls, [[expected], [expected]])
    t.strictSame(await a.server.local.timeout(5_000).emitWithAck('echo', values), [answer], 'local waits for no other')
  })

  await t.test('allRooms() returns the rooms on both servers', async (t) => {
    await a.socket.join(['red', 'blue'])
    await b.socket.join(['blue', 'green'])
    const rooms = await (a.server.of('/').adapter as TelepathineAdapter).allRooms()
    t.strictSame([...rooms].sort(), [a.socket.id, b.socket.id, 'red', 'blue', 'green'].sort())
  })

  await t.test("fetchSockets() omits fields that can't be serialized, and warns", async (t) => {
    b.socket.data = { name: 'b', since: new Date(5), model: circular }
    b.socket.handshake.auth = JSON.parse(`${'{"a":'.repeat(200)}1${'}'.repeat(200)}`) as object
    const warnings = await captureWarnings(async () => {
      const [found] = await a.server.in(b.socket.id).fetchSockets()
      t.strictSame([found!.data, found!.handshake.url], [{ name: 'b', since: new Date(5) }, b.socket.handshake.url])
    })
    t.match(warnings, [/omits socket.handshake.auth/, /omits socket.data.model.*circular/])
  })

  await t.test('serverSideEmitWithAck() fails immediately on unserializable arguments or responses', async (t) => {
    b.server.on('ask', (answer: (value: unknown) => void) => answer(circular))
    const warnings = await captureWarnings(() => {
      return t.rejects(a.server.serverSideEmitWithAck('ask'), { code: 'ERR_VALUE', message: /response.*circular/ })
    })
    t.match(warnings, [/response to another Socket.IO server was lost/])
    await t.rejects(a.server.serverSideEmitWithAck('ask', circular), /circular/)
  })

  await t.test('a timeout has the same error message as in the official adapters', async (t) => {
    const restore = t.capture(b.server.of('/').adapter as unknown as { onMessage(): void }, 'onMessage').restore
    await t.rejects(a.server.timeout(20).fetchSockets(), { message: /^timeout reached: missing 1 responses$/ })
    restore()
  })

  await t.test('a short-lived script reaches both servers as soon as its peer starts', async (t) => {
    for (const { client } of members) client.on('ping me', (answer) => answer('here'))
    const calls = heard([a.client, b.client], 'from a script')
    for (const point of ['start', 'restart', 'ready', 'joined'] as const) {
      const peer = new Telepathine(0, [a.peer.name]).start()
      const script = new Server({ adapter: createAdapter(peer) })
      if (point === 'restart') {
        await peer.joined()
        await peer.stop()
        peer.start()
      } else if (point !== 'start') await peer[point]()
      const [sockets, answers] = await Promise.all([script.allSockets(), script.timeout(5_000).emitWithAck('ping me')])
      t.strictSame([sockets.size, answers], [2, ['here', 'here']], point)
      await peer.stop()
    }
    const peer = new Telepathine(0, [a.peer.name]).start()
    new Server({ adapter: createAdapter(peer) }).emit('from a script')
    await peer.ready()
    await peer.stop()
    await until(() => calls.every(({ length }) => length === 1))
  })
})

t.test("a listener for a remote packet does not see the previous listener's async context", async (t) => {
  const [a, b] = (await cluster(t, 2)) as [Member, Member]
  const clients = [b.client, connect(t, b.url), connect(t, b.url)]
  await until(() => clients.every(({ connected }) => connected))
  const { adapter, sockets } = b.server.of('/')
  const tenant = new AsyncLocalStorage<string>()
  t.teardown(() => tenant.disable())
  let seen: unknown[] = []
  const listener = (): void => {
    seen.push(tenant.getStore())
    tenant.enterWith('anna')
  }
  const expect = async (name: string, calls: number): Promise<void> => {
    await until(() => seen.length >= calls)
    t.strictSame(seen, Array.from({ length: calls }), name)
    seen = []
  }

  b.server.on('order', listener).on('ask', (respond) => respond())
  for (let i = 0; i < 5; i++) a.server.serverSideEmit('order')
  await expect('serverSideEmit', 5)
  for (let i = 0; i < 5; i++) a.server.serverSideEmit('ask', listener)
  await expect('acknowledgments of servers', 5)
  for (const client of clients) client.on('ask', (respond) => respond())
  for (let i = 0; i < 5; i++) a.server.except(a.socket.id).timeout(60_000).emit('ask', listener)
  await expect('acknowledgments of clients', 5)

  for (const socket of sockets.values()) socket.onAnyOutgoing(listener)
  a.server.emit('news')
  await expect('onAnyOutgoing', 3)

  adapter.on('join-room', listener).on('leave-room', listener)
  a.server.socketsJoin(['tea', 'coffee'])
  await expect('join-room', 6)
  a.server.socketsLeave(['tea', 'coffee'])
  await expect('leave-room', 6)
  adapter.off('leave-room', listener)

  for (const socket of sockets.values()) socket.on('disconnecting', listener).on('disconnect', listener)
  a.server.disconnectSockets()
  await expect('disconnecting and disconnect', 6)
})
