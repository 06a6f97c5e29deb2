import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { Server, type Socket } from 'socket.io'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { createAdapter } from '../../lib/socketio/index.js'
import { until } from '../fixtures/until.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { cluster, connect, heard, know, type Member, member, serve } from './fixtures/cluster.js'

t.test('a broadcast with binary data reaches clients on all servers', async (t) => {
  const members = await cluster(t)
  const calls = heard(
    members.map(({ client }) => client),
    'news',
  )
  members[0]!.server.emit('news', 1, { two: '2' }, Buffer.from([3, 4]))
  await until(() => calls.every(({ length }) => length === 1))
  for (const call of calls) t.strictSame(call, [[1, { two: '2' }, Buffer.from([3, 4])]])
})

t.test('rooms, except() and the local flag select the recipients', async (t) => {
  const members = await cluster(t)
  const [a, b, c] = members.map(({ server }) => server)
  const calls = heard(
    members.map(({ client }) => client),
    'news',
  )
  await members[1]!.socket.join(['red', 'blue'])
  await members[2]!.socket.join('blue')
  a!.to('red').emit('news', 'red')
  a!.except('red').emit('news', 'not red')
  a!.to('red').to('blue').except('blue').emit('news', 'nobody')
  a!.to('red').to('blue').emit('news', 'once')
  b!.local.emit('news', 'local')
  c!.to(members[0]!.socket.id).emit('news', 'one socket')
  members[0]!.socket.broadcast.emit('news', 'others')
  a!.emit('news', 'end')
  await until(() => calls.flat().length === 12)
  const sorted = calls.map((each) => each.flat().sort())
  t.strictSame(sorted, [
    ['end', 'not red', 'one socket'],
    ['end', 'local', 'once', 'others', 'red'],
    ['end', 'not red', 'once', 'others'],
  ])
})

t.test('collects acknowledgments from clients on all servers', async (t) => {
  const members = await cluster(t)
  const [a] = members.map(({ server }) => server)
  members.forEach(({ client }, i) => client.on('ask', (answer) => answer(Buffer.from([i]))))
  const answers = (await a!.timeout(5_000).emitWithAck('ask')) as Buffer[]
  t.strictSame(answers.map(([first]) => first).sort(), [0, 1, 2])
  t.strictSame(await a!.to('nobody').timeout(5_000).emitWithAck('ask'), [])
  const [remote] = await a!.in(members[2]!.socket.id).fetchSockets()
  // Before 4.7.3, Socket.IO discards this response, whichever adapter it uses.
  const manifest = await readFile(new URL('../../node_modules/socket.io/package.json', import.meta.url), 'utf8')
  const { version } = JSON.parse(manifest) as { version: string }
  t.strictSame(
    await remote!.timeout(5_000).emitWithAck('ask'),
    /^4\.(6|7\.[0-2]$)/.test(version) ? null : Buffer.from([2]),
  )
  members[1]!.client.off('ask')
  await t.rejects(a!.timeout(100).emitWithAck('ask'), /timed out/, 'a silent client is not waited for')
})

t.test('socketsJoin, socketsLeave and disconnectSockets apply to sockets on other servers', async (t) => {
  const members = await cluster(t)
  const [a] = members.map(({ server }) => server)
  const sockets = members.map(({ socket }) => socket)
  const rooms = (room: string): boolean[] => sockets.map((socket) => socket.rooms.has(room))
  a!.in(sockets[1]!.id).socketsJoin('one')
  a!.socketsJoin(['all', 'more'])
  await until(() => rooms('more').every(Boolean))
  t.strictSame(rooms('one'), [false, true, false])
  a!.in('one').socketsLeave('all')
  await until(() => !rooms('all')[1])
  t.strictSame(rooms('all'), [true, false, true])

  const calls = heard(
    members.map(({ client }) => client),
    'news',
  )
  a!.except('one').socketsJoin('new')
  a!.to('new').emit('news', 1)
  a!.socketsLeave('new')
  a!.to('new').emit('news', 2)
  a!.emit('news', 3)
  await until(() => calls.flat().length === 5)
  t.strictSame(
    calls.map((each) => each.flat()),
    [[1, 3], [3], [1, 3]],
    'in the order of the calls',
  )

  const last = heard(
    members.map(({ client }) => client),
    'bye',
  )
  const ends = heard(
    members.map(({ client }) => client),
    'disconnect',
  )
  a!.emit('bye')
  a!.disconnectSockets(true)
  await until(() => ends.every(({ length }) => length === 1))
  t.strictSame(
    last.map(({ length }) => length),
    [1, 1, 1],
    'they get what was sent before',
  )
})

t.test('fetchSockets() returns the sockets on all servers', async (t) => {
  const members = await cluster(t)
  const [a] = members.map(({ server }) => server)
  const { socket } = members[1]!
  socket.data = { name: 'b', skip: () => 'functions are left out', bytes: Buffer.from('x') }
  t.equal((await a!.fetchSockets()).length, 3)
  t.equal((await a!.local.fetchSockets()).length, 1)
  const [found] = await a!.in(socket.id).fetchSockets()
  t.strictSame(found!.handshake, { ...socket.handshake, query: { ...socket.handshake.query } })
  t.strictSame(found!.data, { name: 'b', bytes: Buffer.from('x') })
  t.strictSame([...found!.rooms], [socket.id])
  t.strictSame([...(await a!.of('/').allSockets())].sort(), members.map(({ socket }) => socket.id).sort())
})

t.test('serverSideEmit() reaches the other servers and collects their responses', async (t) => {
  const members = await cluster(t)
  const [a, b, c] = members.map(({ server }) => server)
  const calls = heard([a!, b!, c!], 'hello')
  a!.serverSideEmit('hello', 'world', 1, new Date(5))
  await until(() => calls[1]!.length + calls[2]!.length === 2)
  t.strictSame(calls, [[], [['world', 1, new Date(5)]], [['world', 1, new Date(5)]]])
  b!.on('sum', (value: number, answer: (value: number) => void) => answer(value + 1))
  c!.on('sum', (value: number, answer: (value: number) => void) => answer(value + 2))
  t.strictSame(((await a!.serverSideEmitWithAck('sum', 1)) as number[]).sort(), [2, 3])
})

t.test("requests don't wait for a server that closes or whose peer stops", async (t) => {
  const members = await cluster(t, 4)
  const [a, b, c, d] = members.map(({ server }) => server)
  b!.on('hello', (answer: (value: string) => void) => answer('b'))
  c!.on('hello', () => void c!.close())
  d!.on('hello', () => void members[3]!.peer.stop())
  t.strictSame(await a!.serverSideEmitWithAck('hello'), ['b'])
  t.equal(await a!.of('/').adapter.serverCount(), 2)
  t.equal((await a!.fetchSockets()).length, 2)
})

t.test("requests don't wait for a server that emits and then closes immediately", async (t) => {
  const [a, b] = (await cluster(t, 2)).map(({ server }) => server)
  const found = new Promise<number>((resolve, reject) => {
    a!.on('bye', () => a!.fetchSockets().then(({ length }) => resolve(length), reject))
  })
  b!.serverSideEmit('bye')
  await b!.close()
  t.equal(await found, 1)
})

t.test('namespaces are isolated, including dynamic ones', async (t) => {
  const members = await cluster(t)
  const servers = members.map(({ server }) => server)
  for (const server of servers) server.of(/^\/room-\d+$/)
  const clients = members.map(({ url }) => connect(t, url, '/room-1'))
  const others = heard(
    members.map(({ client }) => client),
    'news',
  )
  const calls = heard(clients, 'news')
  await until(() => clients.every(({ connected }) => connected))
  await know(servers, 3, '/room-1')
  servers[0]!.of('/room-1').emit('news', 1)
  servers[1]!.of('/room-2').emit('news', 2)
  await until(() => calls.every(({ length }) => length === 1))
  t.strictSame(others, [[], [], []])
})

t.test('servers on the same peer form one cluster unless they have different names', async (t) => {
  const [first, second] = await cluster(t, 2)
  const same = await serve(t, first!.peer)
  const apart = await serve(t, first!.peer, { name: 'apart' })
  const clients = [first!.client, second!.client, connect(t, same.url), connect(t, apart.url)]
  await until(() => clients.every(({ connected }) => connected))
  await know([first!.server, second!.server, same.server], 3)
  t.equal(await apart.server.of('/').adapter.serverCount(), 1)
  const calls = heard(clients, 'news')
  first!.server.emit('news', 'from the first')
  same.server.emit('news', 'from the same peer')
  second!.server.emit('news', 'from another peer')
  await until(() => calls.slice(0, 3).every(({ length }) => length === 3))
  t.strictSame(calls[3], [])
  t.equal((await first!.server.fetchSockets()).length, 3)
})

t.test('large and small packets arrive in order', async (t) => {
  const members = await cluster(t, 2, { server: { maxHttpBufferSize: 1e8 } })
  const calls = heard([members[1]!.client], 'news')
  const large = Buffer.alloc(5_000_000, 'large')
  const { server } = members[0]!
  for (const what of [1, large, 2, 'x'.repeat(70_000), 3]) server.emit('news', what)
  await until(() => calls[0]!.length === 5)
  t.strictSame(
    calls[0]!.flat().map((what) => (typeof what === 'number' ? what : (what as Buffer | string).length)),
    [1, large.length, 2, 70_000, 3],
  )
  t.ok(large.equals((calls[0]![1] as [Buffer])[0]))
})

t.test("clients of a new server don't receive packets emitted before it joined", async (t) => {
  const members = await cluster(t, 2)
  members[0]!.server.emit('news', 'old')
  const newcomer = await member(t, members[0]!.peer.name)
  const calls = heard([newcomer.client], 'news')
  await know([members[0]!.server, newcomer.server], 3)
  members[0]!.server.emit('news', 'new')
  await until(() => calls[0]!.length > 0)
  t.strictSame(calls, [[['new']]])
})

t.test('a server rejoins the cluster when its peer restarts', async (t) => {
  const members = await cluster(t, 2)
  const [a, b] = members.map(({ server }) => server)
  await members[1]!.peer.stop()
  await know([a!, b!], 1)
  a!.emit('news', 'while it was away')
  await members[1]!.peer.start().ready()
  await know([a!, b!], 2)
  const calls = heard([members[1]!.client], 'news')
  a!.emit('news', 'again')
  await until(() => calls[0]!.length > 0)
  t.strictSame(calls, [[['again']]])
})

t.test('a client recovers its session and missed packets on any server', async (t) => {
  const recovery = { maxDisconnectionDuration: 60_000 }
  const members = await cluster(t, 3, { server: { connectionStateRecovery: recovery } })
  const [a, b, c] = members.map(({ server }) => server)
  const { client, socket } = members[0]!
  const calls = heard([client], 'news')
  await socket.join('red')
  socket.data = { name: 'a' }
  for (const server of [a!, b!, c!]) server.emit('news', 'before')
  await until(() => calls[0]!.length === 3)
  const before = client.id

  const left = once(socket, 'disconnect')
  client.io.reconnection(false)
  client.io.engine.close()
  await left
  a!.emit('news', 'to all')
  b!.to('red').emit('news', 'to red')
  c!.to(socket.id).emit('news', 'to one', Buffer.from('x'))
  b!.to('blue').emit('news', 'to others')
  b!.except('red').emit('news', 'to others')
  b!.volatile.emit('news', 'volatile')
  // Waits until the packets have reached the third server. A packet that arrived after the client reconnected would be
  // delivered normally, and wouldn't test recovery.
  const [markers] = heard([members[2]!.client], 'marker')
  for (const server of [a!, b!]) server.to(members[2]!.socket.id).emit('marker')
  await until(() => markers!.length === 2)

  const moved = once(c!, 'connection') as Promise<[Socket]>
  // The client reconnects to a different server, as it might behind a load balancer.
  Object.assign(client.io, { uri: members[2]!.url })
  client.io.reconnection(true)
  client.connect()
  const [again] = await moved
  t.strictSame(
    [again.recovered, again.id, again.data, [...again.rooms].sort()],
    [true, before, { name: 'a' }, [before, 'red'].sort()],
  )
  b!.emit('news', 'after')
  await until(() => calls[0]!.length === 7)
  t.strictSame(
    calls[0]!
      .slice(3)
      .map((args) => (args as unknown[]).slice(0, -1))
      .sort(),
    [['after'], ['to all'], ['to one', Buffer.from('x')], ['to red']],
  )
  t.ok(client.recovered)

  const back = once(b!, 'connection') as Promise<[Socket]>
  Object.assign(client.io, { uri: members[1]!.url })
  await c!.close()
  const [last] = await back
  t.ok(last.recovered, 'also when a server closes')
})

t.test('a client gets a new session if it was offline too long or has an unknown ID or offset', async (t) => {
  const [only] = await cluster(t, 1, { server: { connectionStateRecovery: { maxDisconnectionDuration: 100 } } })
  const { client, server } = only!
  for (const change of [{ _pid: 'unknown' }, { _lastOffset: 'unknown' }, { delay: 200 }]) {
    server.emit('news')
    await new Promise<void>((resolve) => client.once('news', () => resolve()))
    client.io.reconnectionDelay('delay' in change ? 400 : 10)
    Object.assign(client, change)
    client.io.engine.close()
    await new Promise<void>((resolve) => client.once('connect', resolve))
    t.notOk(client.recovered, JSON.stringify(change))
  }
})

t.test('a process without an HTTP server can emit to all clients', async (t) => {
  const [member] = await cluster(t, 1)
  const peer = await new Telepathine(0, [member!.peer.name]).start().ready()
  t.teardown(() => peer.stop())
  const emitter = new Server({ adapter: createAdapter(peer) })
  await know([emitter, member!.server], 2)
  const [calls] = heard([member!.client], 'news')
  emitter.emit('news', 1)
  await until(() => calls!.length === 1)
  t.equal((await emitter.fetchSockets()).length, 1)
})

t.test('reports callback errors and unserializable data as warnings', async (t) => {
  const recovery = { maxDisconnectionDuration: 60_000 }
  const members = await cluster(t, 2, { server: { connectionStateRecovery: recovery } })
  const [{ server: a, peer, client, socket }, b] = members as [Member, Member]
  const same = await serve(t, peer)
  const warnings: string[] = []
  const warned = ({ message }: Error): void => void warnings.push(message)
  process.on('warning', warned)
  t.teardown(() => process.off('warning', warned))

  same.server.on('hello', () => {
    // eslint-disable-next-line no-throw-literal
    throw { text: 'thrown by a handler' }
  })
  a.serverSideEmit('hello', () => {
    throw new Error('thrown by a callback')
  })
  await until(() => warnings.length === 1)
  const stopped = new Promise<unknown>((resolve) => peer.once('peer:stop', resolve))
  await same.server.close()
  await b.peer.stop()
  await stopped
  await until(() => warnings.length === 2)

  await b.peer.start().ready()
  await know([a, b.server], 2)
  const circular: { self?: object } = {}
  circular.self = circular
  a.serverSideEmit('hello', circular)
  socket.data = circular
  client.io.reconnection(false)
  // Closing makes the server hand off the session to another server.
  await a.close()
  await until(() => warnings.length === 4)
  t.match(warnings, [/by a handler/, /by a callback/, /circular/, /circular/])
})

t.test("socket.emitWithAck() on a local socket isn't forwarded to other servers", async (t) => {
  const recovery = { maxDisconnectionDuration: 60_000 }
  const members = await cluster(t, 2, { server: { connectionStateRecovery: recovery } })
  const [a, b] = members as [Member, Member]
  // Simulates the client having moved to the other server.
  await b.socket.join(a.socket.id)
  const calls = heard([b.client], 'ask')
  a.client.on('ask', (answer) => answer('yes'))
  t.equal(await a.socket.timeout(5_000).emitWithAck('ask'), 'yes')
  a.server.to(b.socket.id).emit('ask', 'end')
  await until(() => calls[0]!.length > 0)
  t.equal((calls[0]![0] as unknown[])[0], 'end')
})

t.test('createAdapter() rejects invalid arguments', async (t) => {
  t.throws(() => createAdapter({} as Telepathine), { code: 'ERR_OPTION' })
  const peer = new Telepathine(0)
  const cases = [
    [{ name: 1 }],
    [{ key: {} }],
    [{ key: false }],
    [{ requestsTimeout: 5 }],
    ['chat'],
    [null, { key: 'a' }],
  ]
  for (const args of cases)
    t.throws(
      () => Reflect.apply(createAdapter, undefined, [peer, ...args]),
      { code: 'ERR_OPTION' },
      JSON.stringify(args),
    )
})

t.test('a server that stops right after a burst of packets still delivers all of them', async (t) => {
  const [receiver, closing, stopping] = (await cluster(t)) as [Member, Member, Member]
  const [calls] = heard([receiver.client], 'news')
  const burst = ({ server }: Member): void => {
    for (let i = 0; i < 1_000; i++) server.to(receiver.socket.id).emit('news', 'x'.repeat(1_000))
  }
  const afterClose = await captureWarnings(async () => {
    burst(closing)
    await closing.server.close()
    await closing.peer.stop()
  })
  await until(() => calls!.length === 1_000)
  t.strictSame(afterClose, [])
  const withoutClose = await captureWarnings(() => {
    burst(stopping)
    return stopping.peer.stop()
  })
  await until(() => calls!.length === 2_000)
  t.strictSame(withoutClose, [])
})
