import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { Server } from 'socket.io'
import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import { createAdapter } from '../../../lib/socketio/index.js'
import { type Options, VirtualClient, VirtualCluster, VirtualServer } from './fixtures/virtual.js'

type Setup = [VirtualCluster, VirtualClient, VirtualServer, VirtualServer, VirtualServer]

/** Creates three servers, and a client that is connected to the first one and has joined the room `red`. */
async function setup(options: Options = {}): Promise<Setup> {
  const cluster = new VirtualCluster(3, options)
  await cluster.sim.run(1_000)
  const client = await cluster.connect(cluster.servers[0]!)
  await client.socket.join('red')
  return [cluster, client, ...cluster.servers] as Setup
}

const lasting = (ms: number): Options => ({ connectionStateRecovery: { maxDisconnectionDuration: ms } })
const outcome = ({ recovered, got }: VirtualClient): unknown[] | false => recovered && got

t.test("after socket.disconnect(), a previously recovered session can't be recovered on another server", async (t) => {
  const [cluster, client, a, b] = await setup()
  await cluster.drop(client)
  t.ok((await cluster.connect(a, client)).recovered)
  client.socket.disconnect()
  a.io.to('red').emit('news', 'secret')
  let checks = 0
  b.io.use((_, next) => next(void checks++))
  await cluster.connect(b, client)
  t.strictSame([client.recovered, client.got, checks], [false, [0], 1])
})

t.test('if a client reconnects to several servers concurrently, only one of them recovers its session', async (t) => {
  const [cluster, client, ...servers] = await setup()
  await cluster.drop(client)
  servers[0].io.emit('news', 1)
  const twins = servers.map((server) => {
    const twin = Object.assign(new VirtualClient(), { auth: { ...client.auth }, runs: [[]] })
    twin.open(server)
    return twin
  })
  await cluster.sim.run(6_000)
  t.equal(twins.filter((twin) => twin.read().recovered).length, 1)
})

t.test('disconnectSockets, socketsJoin and socketsLeave apply to an offline client', async (t) => {
  const [cluster, client, a, b, c] = await setup()
  await cluster.drop(client)
  b.io.in('red').socketsJoin('blue')
  b.io.socketsLeave('red')
  b.io.to('red').emit('news', 'red')
  b.io.to('blue').emit('news', 'blue')
  t.strictSame(outcome(await cluster.connect(c, client)), [0, 'blue'])
  await cluster.drop(client)
  a.io.in('blue').disconnectSockets()
  t.equal(outcome(await cluster.connect(b, client)), false)
})

t.test('disconnectSockets() applies to a session even while it is moving to another server', async (t) => {
  const [cluster, client, a, b, c] = await setup()
  cluster.sim.network.set({ latencyMs: [1, 3] })
  for (let ms = 0; ms < 12; ms++) {
    await cluster.connect(a, client)
    const { id } = client
    await cluster.drop(client)
    client.open(b)
    await cluster.sim.run(ms)
    c.io.in(id).disconnectSockets()
    await cluster.sim.run(100)
    t.notOk(b.io.sockets.sockets.has(id), `after ${ms} ms`)
    await cluster.drop(client)
    client.auth = {}
  }
})

t.test("a client doesn't recover while the server that stores its session is unreachable", async (t) => {
  const [cluster, client, , b] = await setup()
  await cluster.drop(client)
  cluster.sim.partition([0], [1, 2])
  await cluster.connect(b, client)
  t.strictSame([client.isConnected, client.recovered], [true, false])
})

t.test("replay uses the packet contents and the client's rooms from the time of the emit", async (t) => {
  const [cluster, client, a, b] = await setup()
  a.io.to('blue').emit('news', 'before the join')
  a.io.to('red').emit('news', 'before the leave')
  await client.socket.leave('red')
  await client.socket.join('blue')
  await cluster.drop(client)
  for (const state = { n: 1 }; state.n < 3; state.n++) a.io.emit('news', state)
  a.io.local.emit('news', 'local')
  b.io.local.emit('news', 'local elsewhere')
  a.io.except('blue').emit('news', 'for others')
  t.strictSame(outcome(await cluster.connect(a, client)), [0, 'before the leave', { n: 1 }, { n: 2 }, 'local'])
})

t.test('a recovered client receives the same data as a client that stayed connected', async (t) => {
  const [cluster, client, a, b] = await setup()
  const connected = await cluster.connect(a)
  await cluster.drop(client)
  a.io.emit('news', [Object.assign(new Error('x'), { code: 1 }), new Map([[1, 2]]), new Date(0), '\ud800', undefined])
  t.strictSame(outcome(await cluster.connect(b, client)), connected.read().got)
})

t.test('a recovered client receives missed packets from a server that has recovery disabled', async (t) => {
  const [cluster, client, , b] = await setup()
  const emitter = cluster.add({ connectionStateRecovery: undefined as never })
  await cluster.sim.run(1_000)
  await cluster.drop(client)
  emitter.io.emit('news', 1)
  t.strictSame(outcome(await cluster.connect(b, client)), [0, 1])
})

t.test('packets that are sent while a middleware runs reach the recovered client', async (t) => {
  const [cluster, client, a, b] = await setup({ connectionStateRecovery: { skipMiddlewares: false } })
  b.io.use((_, next) => {
    b.io.emit('news', 2)
    next()
  })
  b.io.on('connection', (socket) => socket.emit('news', 3))
  await cluster.drop(client)
  a.io.emit('news', 1)
  t.strictSame(outcome(await cluster.connect(b, client)), [0, 1, 2, 3])
})

t.test("a client that disconnects partway through receiving its missed packets can't recover again", async (t) => {
  const [cluster, client, a, b] = await setup()
  await cluster.drop(client)
  a.io.emit('news', 1)
  client.open(b)
  await cluster.sim.run(100)
  await cluster.drop(client.read(1))
  t.equal(outcome(await cluster.connect(a, client)), false)
})

t.test('a client can recover before its server has detected the disconnect', async (t) => {
  const [cluster, client, a, b] = await setup()
  client.drop({ isNoticed: false })
  a.io.to('red').emit('news', 1)
  t.strictSame(outcome(await cluster.connect(b, client)), [0, 1])
  t.equal(a.io.sockets.sockets.size, 0)
})

t.test('a client can recover after a long idle period, but not after maxDisconnectionDuration offline', async (t) => {
  const [cluster, client, a, b] = await setup({ ...lasting(1_000), pingInterval: 500, pingTimeout: 500 })
  await cluster.sim.run(11_000)
  await cluster.drop(client)
  t.ok((await cluster.connect(b, client)).recovered)
  await cluster.drop(client)
  await cluster.sim.run(1_000)
  t.notOk((await cluster.connect(a, client)).recovered)
})

t.test("a client recovers on a server that hasn't discovered the others yet", async (t) => {
  const [cluster, client, a] = await setup()
  await cluster.drop(client)
  a.io.emit('news', 1)
  t.strictSame(outcome(await cluster.connect(cluster.add(), client)), [0, 1])
})

t.test('a server hands off its sessions to another server when it closes or its peer stops', async (t) => {
  const [cluster, client, a, b, c] = await setup()
  client.socket.data = { name: 'x' }
  a.io.emit('news', 1)
  client.drop({ isNoticed: false })
  await cluster.finish(Promise.all([a.io.close(), c.io.close()]))
  const d = cluster.add()
  await cluster.sim.run(1_000)
  b.io.to('red').emit('news', 2)
  await cluster.finish(b.peer.stop())
  t.strictSame(outcome(await cluster.connect(d, client)), [0, 1, 2])
  t.strictSame(client.socket.data, { name: 'x' })
})

for (const count of [2, 4]) {
  t.test(`a session survives moving across ${count} new servers after a packet's sender has left`, async (t) => {
    const [cluster, client, a, b, c] = await setup()
    b.io.emit('news', 1)
    for (const { io, peer } of [b, c]) await cluster.finish(io.close().then(() => peer.stop()))
    const first = cluster.add()
    await cluster.sim.run(200)
    await cluster.finish(a.io.close())
    await cluster.connect(first, client)
    for (let i = 1; i < count; i++) {
      await cluster.drop(client)
      await cluster.connect(cluster.add(), client)
    }
    // After 5 s, the first new server stops waiting for the departed server's packets, and checks whether its sessions
    // missed any.
    for (const server of [first, cluster.servers.at(-1)!]) {
      await cluster.drop(client)
      await cluster.connect(server, client)
      await cluster.sim.run(6_000)
      t.strictSame([client.isOpen, client.runs], [true, [[0, 1]]])
    }
  })
}

t.test('a server that missed packets discards the affected sessions and closes their connections', async (t) => {
  const [cluster, away, a, b] = await setup()
  const staying = await cluster.connect(a)
  const other = await cluster.connect(b)
  await cluster.drop(away)
  await cluster.drop(other)
  cluster.sim.pause(0, 40_000)
  await cluster.sim.run(39_000)
  b.io.emit('news', 1)
  await cluster.sim.run(1_000)
  t.equal(outcome(await cluster.connect(a, away)), false)
  t.notOk(staying.isOpen)
  t.match([...getPeerPort(a.peer).problems.losses.values()], [{ what: 'packets', code: 'ERR_PEER_LOST' }])
  t.equal(outcome(await cluster.connect(a, staying)), false)
  t.strictSame(outcome(await cluster.connect(a, other)), [0, 1], 'another holder has the packet')
})

t.test("a stalled server keeps its sessions if it only missed a packet for another server's socket", async (t) => {
  const [cluster, staying, a, b] = await setup()
  const own = await cluster.connect(b)
  b.io.emit('news', 1)
  await cluster.sim.run(100)
  cluster.sim.pause(0, 40_000)
  await cluster.sim.run(39_000)
  own.socket.emit('news', 'private')
  await cluster.sim.run(2_000)
  b.io.emit('news', 2)
  await cluster.sim.run(1_000)
  t.ok(staying.isOpen)
  await cluster.drop(staying)
  t.strictSame(outcome(await cluster.connect(a, staying)), [0, 1, 2])
  await staying.socket.join(own.id)
  b.io.to(own.id).emit('news', 3)
  await cluster.sim.run(100)
  t.equal(staying.read().got.at(-1), 3, 'a socket in the room of another still gets its packets')
})

t.test("a stalled server can't recover a session if a sender joined, emitted and died meanwhile", async (t) => {
  const [cluster, client, a] = await setup()
  await cluster.drop(client)
  cluster.sim.pause(0, 20_000)
  await cluster.sim.run(10_000)
  const script = cluster.add()
  await cluster.sim.run(3_000)
  script.io.emit('news', 1)
  await cluster.sim.run(100)
  cluster.sim.crash(3)
  await cluster.sim.run(8_000)
  t.equal(outcome(await cluster.connect(a, client)), false)
})

t.test('a server disconnects its clients if it missed the last packets from a dead server', async (t) => {
  const [cluster, client, , b] = await setup()
  cluster.sim.pause(0, 40_000)
  await cluster.sim.run(38_000)
  b.io.emit('news', 1)
  await cluster.sim.run(100)
  cluster.sim.crash(1)
  await cluster.sim.run(10_000)
  t.strictSame([client.isOpen, client.read().got], [false, [0]])
})

t.test('an expired session is garbage collected', async (t) => {
  const [cluster, client] = await setup(lasting(100))
  const data = new WeakRef((client.socket.data = { name: 'a' }))
  await cluster.drop(client)
  await cluster.sim.run(6_000)
  await new Promise((resolve) => setImmediate(resolve))
  setFlagsFromString('--expose-gc')
  runInNewContext('gc')()
  t.equal(data.deref(), undefined)
  t.ok(cluster)
})

t.test("a closing server doesn't hand off its sessions to a server that can't accept clients", async (t) => {
  const [cluster, client, a, b] = await setup()
  const script = new Server({ connectionStateRecovery: {}, adapter: createAdapter(cluster.sim.add()) })
  await cluster.sim.run(1_000)
  await cluster.drop(client)
  script.emit('news', 1)
  await cluster.finish(a.io.close())
  cluster.sim.crash(3)
  t.strictSame(outcome(await cluster.connect(b, client)), [0, 1])
})

t.test('a server hands off its sessions even if io.close() is called right after peer.stop()', async (t) => {
  const [cluster, client, a, b] = await setup()
  await cluster.sim.run(1_000)
  await cluster.finish(Promise.all([a.peer.stop(), a.io.close()]))
  b.io.emit('news', 1)
  t.strictSame(outcome(await cluster.connect(b, client)), [0, 1])
})

t.test("a server doesn't recover sessions after its peer has stopped if other servers are still running", async (t) => {
  const [cluster, client, a, b] = await setup()
  await cluster.finish(a.peer.stop())
  b.io.emit('news', 1)
  await cluster.drop(client)
  t.equal(outcome(await cluster.connect(a, client)), false)
})

t.test('the only server in a cluster still recovers sessions after its peer has stopped', async (t) => {
  const cluster = new VirtualCluster(1)
  const server = cluster.servers[0]!
  await cluster.sim.run(3_000)
  const client = await cluster.connect(server)
  await cluster.finish(server.peer.stop())
  await cluster.drop(client)
  t.ok((await cluster.connect(server, client)).recovered)
})

t.test('a server disconnects a recovered client on finding that it missed a packet in a partition', async (t) => {
  const [cluster, client, , , c] = await setup()
  await cluster.drop(client)
  cluster.sim.partition([0, 1], [2])
  c.io.emit('news', 1)
  await cluster.sim.run(10_000)
  const fresh = cluster.add()
  cluster.sim.partition([0, 1, 3], [2])
  t.strictSame(outcome(await cluster.connect(fresh, client)), [0])
  cluster.sim.heal()
  await cluster.sim.run(15_000)
  t.notOk(client.isOpen)
  t.equal(outcome(await cluster.connect(fresh, client)), false)
})

t.test('missed packets are transferred between servers only once when many clients reconnect together', async (t) => {
  const [cluster, , a, b] = await setup()
  const clients: VirtualClient[] = []
  for (let i = 0; i < 30; i++) clients.push(await cluster.connect(a))
  for (const client of clients) client.drop()
  await cluster.sim.run(20)
  a.io.emit('news', 1, 'x'.repeat(50_000))
  await cluster.sim.run(100)
  const received = (): number => getPeerPort(b.peer).counters.frames.received.bytes
  const before = received()
  for (const client of clients) client.open(b)
  await cluster.sim.run(1_000)
  t.equal(clients.filter((client) => client.read().recovered && client.got.length === 2).length, 30)
  t.ok(received() - before < 200_000, `${received() - before} bytes`)
})

t.test('when many clients reconnect together, their recovery spans several event loop iterations', async (t) => {
  const [cluster, , a] = await setup()
  cluster.sim.network.set({ latencyMs: [1, 3] })
  const clients = Array.from({ length: 120 }, () => new VirtualClient())
  for (const client of clients) client.open(a)
  await cluster.sim.run(20)
  a.io.emit('news', 0)
  for (const client of clients) client.read().drop()
  await cluster.sim.run(20)
  const counts = new Map<number, number>()
  const { clock } = getPeerPort(a.peer)
  a.io.on('connection', () => counts.set(clock.now(), (counts.get(clock.now()) ?? 0) + 1))
  for (const client of clients) client.open(a)
  await cluster.sim.run(1_000)
  t.equal(clients.filter((client) => client.read().recovered).length, 120)
  t.strictSame([...counts.values()], [50, 50, 20])
})

t.test('a closed server can still emit to connected and offline clients', async (t) => {
  const [cluster, client, a, b, c] = await setup()
  const [connected, kicked] = [await cluster.connect(b), await cluster.connect(c)]
  const heard: unknown[] = []
  b.io.on('note', (note: unknown) => heard.push(note))
  await cluster.finish(a.io.close())
  a.io.emit('news', 1)
  a.io.disconnectSockets()
  a.io.in(kicked.id).disconnectSockets()
  a.io.in('red').socketsJoin('blue')
  a.io.to('blue').emit('news', 2)
  a.io.serverSideEmit('note', 'bye')
  await cluster.sim.run(100)
  t.strictSame(await a.io.fetchSockets(), [])
  t.equal(await b.io.of('/').adapter.serverCount(), 2)
  a.io.emit('news', 3)
  await cluster.finish(a.peer.stop())
  t.strictSame([connected.read().got, connected.isConnected, kicked.read().isConnected], [[0, 1, 3], true, false])
  t.strictSame(heard, ['bye'])
  t.strictSame(outcome(await cluster.connect(c, client)), [0, 1, 2, 3])
})

t.test("packets emitted while a peer restarts reach other servers' clients, which stay connected", async (t) => {
  const [cluster, client, , b] = await setup()
  await cluster.finish(b.peer.stop())
  b.io.emit('news', 1)
  b.io.disconnectSockets()
  t.strictSame(await b.io.timeout(1_000).emitWithAck('news', 'request'), [])
  b.peer.start()
  b.io.socketsJoin('blue')
  b.io.to('blue').emit('news', 2)
  await cluster.sim.run(3_000)
  t.strictSame([client.read().got, client.isConnected, client.isOpen], [[0, 1, 2], true, true])
})

t.test('recovery fails on a server whose peer has just restarted and may have missed packets', async (t) => {
  for (const isAway of [false, true]) {
    const [cluster, client, a, b] = await setup()
    await cluster.finish(a.peer.stop())
    if (isAway) await cluster.drop(client)
    b.io.emit('news', 1)
    cluster.sim.partition([0], [1, 2])
    await cluster.sim.run(3_000)
    await cluster.finish(a.peer.start().ready())
    client.drop({ isNoticed: false })
    t.equal(outcome(await cluster.connect(a, client)), false)
  }
})

t.test("a client recovers on a server whose peer just restarted and hasn't reached the others yet", async (t) => {
  const [cluster, client, a, b] = await setup()
  await cluster.drop(client)
  await cluster.finish(b.peer.stop())
  a.io.emit('news', 1)
  await cluster.sim.run(3_000)
  cluster.sim.partition([1], [0, 2])
  await cluster.finish(b.peer.start().ready())
  client.open(b)
  await cluster.sim.run(200)
  cluster.sim.heal()
  await cluster.sim.run(5_000)
  t.strictSame(outcome(client.read()), [0, 1])
})

t.test('a lone server hands off its sessions to a second server that has only just joined', async (t) => {
  const cluster = new VirtualCluster(1)
  await cluster.sim.run(3_000)
  const old = cluster.servers[0]!
  const client = await cluster.connect(old)
  await cluster.drop(client)
  old.io.emit('news', 1)
  const peer = cluster.sim.add()
  await cluster.finish(peer.joined())
  const successor = new VirtualServer(peer)
  await cluster.finish(old.io.close())
  t.strictSame(outcome(await cluster.connect(successor, client)), [0, 1])
})
