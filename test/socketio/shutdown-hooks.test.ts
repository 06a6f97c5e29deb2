import { Server } from 'socket.io'
import t from 'tap'
import { createAdapter } from '../../lib/socketio/index.js'
import { Simulation } from '../../simulation/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { cluster } from './fixtures/cluster.js'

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
  t.test(`a shutdown warns only if a stalled server missed a packet (packet sent: ${emits})`, async (t) => {
    const { sim, peer, io, others } = await setUp(2, { connectionStateRecovery: {} })
    others[0].of('/chat')
    await sim.run(1_000)
    sim.pause(1, 60_000)
    // Creating the namespace sends an internal message to the paused server, which never acknowledges it.
    const chat = io.of('/chat')
    if (emits) chat.emit('price')
    const warnings = await captureWarnings(() => Promise.all([peer.stop(), sim.run(20_000)]))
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
