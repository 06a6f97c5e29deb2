import { Server } from 'socket.io'
import t from 'tap'
import type { StopOptions } from '../../lib/index.js'
import { createAdapter } from '../../lib/socketio/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { cluster } from './fixtures/cluster.js'
import { VirtualCluster } from './recovery/fixtures/virtual.js'

const aboutPackets = (warnings: string[]): string[] => warnings.filter((text) => text.includes('Socket.IO'))

async function setUp(peers: number, serverOptions = {}, options = {}) {
  const sim = new Simulation({ peers, options, latencyMs: [5, 5] })
  const servers = sim.peers.map((peer) => new Server({ ...serverOptions, adapter: createAdapter(peer) }))
  await sim.run(2_000)
  return { sim, peer: sim.peers[0], io: servers[0], others: servers.slice(1) }
}

for (const options of [{}, { grace: 1_000 }]) {
  t.test(`peer.stop(${JSON.stringify(options)}) logs the exact number of packets that it didn't deliver`, async (t) => {
    const lines: string[] = []
    const logger = { info() {}, warn: (line: string) => lines.push(line), error() {} }
    const { sim, peer, io, others } = await setUp(2, {}, { logger })
    let [emitted, received, isStopped] = [0, 0, false]
    others[0].on('price', () => received++)
    const warnings = await captureWarnings(async () => {
      void peer.stop(options).then(() => (isStopped = true))
      // oxlint-disable-next-line no-unmodified-loop-condition
      for (; !isStopped; await sim.run(1)) io.serverSideEmit('price', ++emitted)
      await sim.run(1_000)
    })
    t.ok(received < emitted)
    t.match(aboutPackets(warnings), { length: 1, 0: /while this peer was leaving/ })
    t.match(lines.join(), `lost packets: ${emitted - received})`)
  })
}

const harmless: Record<string, [peers: number, act: (setup: Awaited<ReturnType<typeof setUp>>) => unknown]> = {
  'a lone server emits': [1, ({ io }) => io.emit('price')],
  'the packet is volatile': [2, ({ io }) => io.volatile.emit('price')],
  'the packet is local': [2, ({ io }) => io.local.emit('price')],
  'the peer restarts': [2, ({ io, peer }) => [io.emit('price'), peer.start()]],
}

for (const [name, [peers, act]] of Object.entries(harmless)) {
  t.test(`a shutdown doesn't warn about lost packets if ${name}`, async (t) => {
    const setup = await setUp(peers)
    const warnings = await captureWarnings(() => Promise.all([setup.peer.stop(), act(setup), setup.sim.run(5_000)]))
    t.strictSame(aboutPackets(warnings), [])
  })
}

t.test("a shutdown doesn't warn about a packet for one of the server's own clients", async (t) => {
  const [{ peer, server, socket, client }] = await cluster(t, 2)
  const received = new Promise((resolve) => client.once('bye', resolve))
  const warnings = await captureWarnings(() => Promise.all([peer.stop(), server.to(socket.id).emit('bye'), received]))
  t.strictSame(aboutPackets(warnings), [])
})

for (const emits of [false, true]) {
  t.test(`a shutdown warns and rejects only if a stalled server missed a packet (packet sent: ${emits})`, async (t) => {
    const { sim, peer, io, others } = await setUp(2, { connectionStateRecovery: {} })
    others[0].of('/chat')
    await sim.run(1_000)
    sim.pause(1, 60_000)
    // Creating the namespace sends an internal message to the paused server, which never acknowledges it.
    const chat = io.of('/chat')
    if (emits) chat.emit('price')
    const stop = (): Promise<unknown> => (emits ? t.rejects(peer.stop(), { code: 'ERR_TIMEOUT' }) : peer.stop())
    const warnings = await captureWarnings(() => Promise.all([stop(), sim.run(20_000)]))
    t.equal(aboutPackets(warnings).length, Number(emits))
  })
}

t.test("packets emitted after the peer has stopped don't delay a second stop()", async (t) => {
  const { sim, peer, io } = await setUp(2)
  await Promise.all([peer.stop(), sim.run(1_000)])
  io.emit('price')
  let isStopped = false
  void peer.stop({ grace: 1_000 }).then(() => (isStopped = true))
  await sim.run(100)
  t.ok(isStopped)
})

type Setup = Awaited<ReturnType<typeof setUp>>

/** Stops the first peer while its server keeps emitting. Returns the error code, if `stop()` rejects. */
async function stopWhileEmitting({ sim, peer, io }: Setup, options: StopOptions): Promise<string | undefined> {
  const outcome: { code?: string | undefined; isSettled?: true } = {}
  await captureWarnings(async () => {
    io.emit('price')
    void peer
      .stop(options)
      .catch(({ code }) => (outcome.code = code))
      .then(() => (outcome.isSettled = true))
    for (; !outcome.isSettled; await sim.run(5)) io.emit('price')
  })
  return outcome.code
}

const outcomes: Record<string, [code: string | undefined, prepare: (setup: Setup) => unknown]> = {
  'a server is cut off during the shutdown': ['ERR_TIMEOUT', ({ sim }) => sim.partition([0, 1], [2])],
  'a server was cut off during io.close()': [
    'ERR_TIMEOUT',
    ({ sim, io }) => {
      sim.partition([0, 1], [2])
      io.emit('price')
      return Promise.all([io.of('/').adapter.close(), sim.run(15_000)])
    },
  ],
  'the other servers keep running': [undefined, () => undefined],
  'the other servers stop too': [undefined, ({ sim }) => sim.peers.slice(1).forEach((peer) => void peer.stop())],
  'a server has just been killed': [undefined, ({ sim }) => sim.crash(2)],
  "a server's host failed earlier": [
    undefined,
    ({ sim, io }) => {
      sim.crash(2, { silent: true })
      io.emit('price')
      return sim.run(10_000)
    },
  ],
}

for (const options of [{}, { grace: 1_000 }]) {
  for (const [name, [code, prepare]] of Object.entries(outcomes)) {
    t.test(`peer.stop(${JSON.stringify(options)}) ${code ? 'rejects' : 'resolves'} if ${name}`, async (t) => {
      const setup = await setUp(3)
      await prepare(setup)
      t.equal(await stopWhileEmitting(setup, options), code)
    })
  }
}

t.test("a short timeoutMS doesn't reject because of delayed acknowledgments", async (t) => {
  t.equal(await stopWhileEmitting(await setUp(2), { timeoutMS: 60 }), undefined)
})

t.test("a restart that interrupts the wait for acknowledgments doesn't reject stop()", async (t) => {
  const { sim, peer, io, others } = await setUp(2)
  let received = 0
  others[0].on('price', () => received++)
  io.serverSideEmit('price')
  await captureWarnings(() => Promise.all([peer.stop(), peer.start().ready(), sim.run(2_000)]))
  t.equal(received, 1)
})

for (const options of [{}, { grace: 1_000 }]) {
  for (const isBusy of [false, true]) {
    const variant = `peer.stop(${JSON.stringify(options)}) on ${isBusy ? 'a busy' : 'an idle'} peer`
    t.test(`disconnectSockets() after ${variant} spares other servers' clients`, async (t) => {
      const virtual = new VirtualCluster(2)
      const [leaves, stays] = virtual.servers
      const work = new Dispatcher(leaves.peer)
      work.serve('slow', () => new Promise<void>((resolve) => leaves.peer.after(500, resolve)))
      const caller = new Dispatcher(stays.peer)
      await virtual.sim.run(2_000)
      const clients = [await virtual.connect(leaves), await virtual.connect(stays)]
      if (isBusy) caller.request('slow').catch(() => undefined)
      await virtual.sim.run(100)
      const stopped = leaves.peer.stop(options)
      leaves.io.disconnectSockets(true)
      await Promise.all([stopped, virtual.sim.run(3_000)])
      t.strictSame(
        clients.map(({ isOpen }) => isOpen),
        [false, true],
      )
    })
  }
}
