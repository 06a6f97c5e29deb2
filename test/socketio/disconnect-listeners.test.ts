import { EventEmitter, once } from 'node:events'
import t from 'tap'
import { DisconnectListeners, type ListenedSocket } from '../../lib/socketio/disconnect-listeners.js'
import { systemClock } from '../../lib/common/time/clock.js'
import { getPeerPort } from '../../lib/peer/port.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { VirtualCluster } from './recovery/fixtures/virtual.js'

/** Creates two servers. The first has a client, and `received` collects the goodbyes that reach the second. */
async function setUp(hasRecovery = false) {
  const cluster = new VirtualCluster(2, hasRecovery ? {} : { connectionStateRecovery: undefined as never })
  const { sim, servers } = cluster
  await sim.run(2_000)
  const client = await cluster.connect(servers[0]!)
  await sim.run(200)
  const { peer, io } = servers[0]!
  const received: unknown[] = []
  servers[1]!.io.on('left', (value) => received.push(value))
  const sleep = (ms: number): Promise<void> => new Promise((resolve) => sim.peers[1]!.after(ms, resolve))
  return { cluster, sim, peer, io, client, socket: client.socket, received, sleep }
}

for (const hasRecovery of [false, true]) {
  for (const event of ['disconnecting', 'disconnect'] as const) {
    for (const delayMs of [0, 2_000]) {
      for (const isClosedFirst of [false, true]) {
        const variant = JSON.stringify({ hasRecovery, event, delayMs, isClosedFirst })
        t.test(`peer.stop() together with io.close() delivers goodbyes: ${variant}`, async (t) => {
          const { cluster, peer, io, socket, received, sleep } = await setUp(hasRecovery)
          socket.once(event, async (reason: string) => {
            if (delayMs > 0) await sleep(delayMs)
            io.serverSideEmit('left', reason)
          })
          await cluster.finish(Promise.all(isClosedFirst ? [io.close(), peer.stop()] : [peer.stop(), io.close()]))
          t.strictSame(received, ['server shutting down'])
        })
      }
    }
  }
}

t.test('the grace period waits for an asynchronous listener', async (t) => {
  const { cluster, peer, io, socket, received, sleep } = await setUp()
  socket.on('disconnect', () => sleep(3_000).then(() => io.serverSideEmit('left', 1)))
  socket.disconnect()
  await cluster.finish(peer.stop({ grace: 10_000 }))
  t.strictSame(received, [1])
})

for (const [options, limitMs] of [
  [{}, 5_000],
  [{ grace: 30_000 }, 5_000],
  [{ grace: 0 }, 1_000],
] as const) {
  t.test(`a hung listener delays peer.stop(${JSON.stringify(options)}) by at most ${limitMs} ms`, async (t) => {
    const { cluster, sim, peer, socket } = await setUp()
    socket.on('disconnect', () => new Promise(() => undefined)).disconnect()
    const startedAt = sim.now()
    await cluster.finish(peer.stop(options))
    t.ok(sim.now() - startedAt < limitMs + 300, `${sim.now() - startedAt} ms`)
  })
}

t.test("clients that keep leaving don't prolong a shutdown", async (t) => {
  const { cluster, sim, peer, io, sleep } = await setUp()
  io.on('connection', (socket) => socket.on('disconnect', () => sleep(100)))
  const clients = []
  for (let i = 0; i < 50; i++) clients.push(await cluster.connect(cluster.servers[0]!))
  await cluster.drop(clients.pop()!)
  let stoppedAt = Infinity
  const startedAt = sim.now()
  void peer.stop().then(() => (stoppedAt = sim.now()))
  for (const client of clients) await cluster.drop(client)
  t.ok(stoppedAt - startedAt < 500)
})

for (const isDeliberate of [true, false]) {
  t.test(`a late goodbye rejects stop() only if the program disconnected the client (${isDeliberate})`, async (t) => {
    const { cluster, sim, peer, io, socket, received } = await setUp()
    socket.on('disconnect', () => io.serverSideEmit('left', 1))
    const disconnect = (): unknown => (isDeliberate ? io.close() : socket.conn.close())
    getPeerPort(peer).observe({ stopping: () => queueMicrotask(disconnect) })
    const warnings = await captureWarnings(async () => {
      const outcome = peer.stop().catch(({ code }) => code)
      await cluster.finish(outcome)
      t.equal(await outcome, isDeliberate ? 'ERR_STOPPED' : undefined)
      await sim.run(1_000)
    })
    t.strictSame(received, [])
    t.match(warnings, [/while this peer was leaving/])
  })
}

for (const closes of [true, false]) {
  t.test(`a goodbye after stop() causes a warning, unless a restart can deliver it (closes: ${closes})`, async (t) => {
    const { cluster, sim, peer, io, socket, received } = await setUp()
    socket.on('disconnect', () => io.serverSideEmit('left', 1))
    await cluster.finish(peer.stop())
    const warnings = await captureWarnings(async () => {
      if (closes) await io.close()
      else socket.disconnect()
      await sim.run(100)
      if (!closes) peer.start()
      await sim.run(2_000)
    })
    t.equal(warnings.filter((text) => text.includes('disconnect listeners')).length, Number(closes))
    t.strictSame(received, closes ? [] : [1])
  })
}

t.test('stop() rejects if a partition keeps a goodbye from arriving', async (t) => {
  const { cluster, sim, peer, io, socket, sleep } = await setUp()
  // By then, the other peer is considered dead.
  socket.on('disconnect', () => sleep(4_000).then(() => io.serverSideEmit('left', 1)))
  sim.partition([0], [1])
  await captureWarnings(() =>
    cluster.finish(Promise.all([t.rejects(peer.stop(), { code: 'ERR_TIMEOUT' }), io.close()])),
  )
})

t.test("a listener's rejection still reaches captureRejections", async (t) => {
  class Socket extends EventEmitter implements ListenedSocket {
    emitReserved(event: string, ...args: unknown[]): boolean {
      return this.emit(event, ...args)
    }
  }
  const socket = new Socket({ captureRejections: true })
  const listeners = new DisconnectListeners(systemClock)
  const error = new Error('failed')
  listeners.watch(socket)
  socket.on('disconnect', () => Promise.reject(error)).emitReserved('disconnect')
  t.ok(listeners.isBusy)
  t.strictSame(await once(socket, 'error'), [error])
  t.notOk(listeners.isBusy)
})
