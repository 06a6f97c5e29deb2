import t from 'tap'
import { createWrite } from '../../../lib/gossip/tables/table.js'
import { kindName } from '../../../lib/gossip/wire/message.js'
import { Telepathine } from '../../../lib/index.js'
import { SharedRegistry } from '../../../lib/maps/shared.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Simulation } from '../../../simulation/index.js'
import { type MemoryTransport, World } from '../../fixtures/world.js'
import { long, seeded } from '../../fixtures/long.js'

async function filled(count: number, peers = 3): Promise<Simulation> {
  const sim = new Simulation({ peers })
  await sim.run(1_000)
  for (let i = 0; i < count; i++) sim.peers[i % peers]?.map('m').set(`key ${i}`, 'x'.repeat(100))
  for (const peer of sim.peers) peer.counter('sum').add(2)
  await sim.run(4_000)
  return sim
}

/** Runs until a peer has joined, and returns its map size and counter value at that moment. */
async function atJoined(sim: Simulation, peer: Telepathine): Promise<unknown> {
  let held: unknown
  void peer.joined().then(() => (held = [peer.map('m').size, peer.counter('sum').value]))
  for (let ms = 0; ms < 6_000; ms++) {
    await sim.run(1)
    if (held !== undefined) break
  }
  return held
}

/** Returns how many of the first `count` entries of the map `m` are in a peer's own log. */
function loggedOf(peer: Telepathine, count: number): number {
  const { gossip } = (getPeerPort(peer).getInstance(SharedRegistry) as SharedRegistry).tables.peer
  const now = getPeerPort(peer).clock.now()
  return Array.from({ length: count }, (_, i) => gossip.view.get(peer.name, `\0Mm\0key ${i}`, now)).filter(Boolean)
    .length
}

/** Returns the bytes that all peers send while `step` runs. */
async function trafficOf(sim: Simulation, step: () => Promise<unknown>): Promise<number> {
  const { bytes } = sim.stats()
  await step()
  return sim.stats().bytes - bytes
}

t.test('rolling restarts that wait only for joined() lose nothing, and copy the map once per restart', async (t) => {
  const sim = await filled(1_500)
  const costs: number[] = []
  for (let i = 0; i < 12; i++) {
    if (i % 2 === 0) await sim.peers[i % 3]?.stop()
    costs.push(await trafficOf(sim, async () => t.strictSame(await atJoined(sim, sim.restart(i % 3)), [1_500, 6])))
  }
  t.ok(Math.max(...costs) < 1.15 * 1_500 * 125, `${Math.min(...costs)} to ${Math.max(...costs)} bytes`)
  t.strictSame(
    sim.peers.map((peer) => getPeerPort(peer).state.getPeerDetails(peer.name)?.stateBytes).filter((n = 0) => n > 500),
    [],
  )
})

t.test('traffic does not depend on the map size while the cluster is idle or when a writer dies', async (t) => {
  const [small, large] = [await filled(3), await filled(3_000)]
  const costsOf = async (sim: Simulation): Promise<number[]> => [
    await trafficOf(sim, () => sim.run(30_000)),
    await trafficOf(sim, async () => sim.run(sim.crash(2) ?? 30_000)),
  ]
  const [usual, costs] = [await costsOf(small), await costsOf(large)]
  t.ok(
    costs.every((bytes, i) => bytes < 1.2 * (usual[i] as number)),
    `${costs.join()} against ${usual.join()}`,
  )
})

t.test('the sides of a healed partition merge promptly, and exchange only the differences', async (t) => {
  const sim = await filled(4_000, 4)
  sim.partition([0, 1], [2, 3])
  sim.peers[0]?.map('m').set('left', 1)
  sim.peers[3]?.map('m').delete('key 7')
  await sim.run(20_000)
  const bytes = await trafficOf(sim, () => sim.run(sim.heal() ?? 2_500))
  for (const peer of sim.peers) t.strictSame([peer.map('m').get('left'), peer.map('m').has('key 7')], [1, false])
  t.ok(bytes < 50_000, `${bytes} bytes, where the map has 500,000`)
})

seeded('an idle cluster recovers within 15 s if the broadcast of its first map entry is lost', 12, async (t, seed) => {
  const sim = new Simulation({ peers: 10, seed, options: { udp: false } })
  await sim.run(25_000 + seed * 337)
  sim.partition([seed % 10])
  sim.peers[seed % 10]!.map('m').set('k', 1)
  await sim.run(1_700)
  sim.heal()
  await sim.run(15_000)
  t.ok(sim.peers.every((peer) => peer.map('m').has('k')))
})

t.test("a stopping peer hands off other writers' entries if it has the only copy", async (t) => {
  const sim = await filled(3)
  sim.pause(2, 6_000)
  sim.partition([0, 1], [2])
  sim.peers[0]?.map('m').set('last', 1)
  await sim.run(100)
  sim.crash(0)
  await sim.run(5_890)
  sim.heal()
  await sim.peers[1]?.stop({ timeoutMS: 5_000 })
  t.equal(sim.peers[2]?.map('m').get('last'), 1)
})

t.test('peers with lower size limits still receive all map entries, however large', async (t) => {
  const world = new World(1)
  const [writer] = (await world.cluster(1)) as [Telepathine]
  const limits = { maxKeyBytes: 16, maxValueBytes: 1_000, maxFrameBytes: 1 << 16, maxSharedBytes: 1 << 16 }
  const early = await world.settle(world.peer(0, [writer.name], limits).start().joined())
  writer.map('m').set('k'.repeat(100), 'x'.repeat(300_000))
  await world.run(500)
  const late = await world.settle(world.peer(0, [early.name], limits).start().joined())
  for (const peer of [early, late]) t.equal(peer.map<string>('m').get('k'.repeat(100))?.length, 300_000)
  await world.stop()
})

t.test('a joining peer receives an entry that has reached only a non-seed peer', async (t) => {
  const sim = await filled(5, 5)
  sim.partition([0, 1, 2], [3, 4])
  sim.peers[3]?.map('m').set('last', 1)
  await sim.run(500)
  sim.crash(3)
  sim.heal()
  t.strictSame(await atJoined(sim, sim.restart(3)), [6, 10])
})

t.test("a joining peer receives the cluster's first entry even if only a non-seed peer has it", async (t) => {
  const sim = new Simulation({ peers: 5 })
  await sim.run(2_000)
  sim.partition([0, 1, 2], [3, 4])
  sim.peers[3]?.map('m').set('first', 1)
  await sim.run(500)
  sim.crash(3)
  sim.heal()
  t.strictSame(await atJoined(sim, sim.restart(3)), [1, 0])
})

long('a join completes promptly, regardless of when one of the existing peers crashes', async (t) => {
  for (let afterMs = 1; afterMs < 10; afterMs++) {
    const sim = await filled(3)
    await sim.peers[1]?.stop()
    await sim.run(3_000)
    const late = sim.restart(1)
    await sim.run(afterMs)
    sim.crash(0)
    await sim.run(1_500)
    t.strictSame([late.isComplete, late.map('m').size], [true, 3], `after ${afterMs} ms`)
  }
})

t.test('two joining peers wait for a stalled seed even if a connection attempt to it has timed out', async (t) => {
  const sim = await filled(3)
  for (const peer of sim.peers.slice(1)) await peer.stop()
  await sim.run(3_000)
  sim.pause(0, 4_000)
  sim.restart(1)
  await sim.run(620)
  t.strictSame(await atJoined(sim, sim.restart(2)), [3, 6])
})

t.test('a lone peer does not keep a second copy of a burst of map writes in its log', async (t) => {
  const world = new World(1)
  const [writer] = (await world.cluster(1)) as [Telepathine]
  for (let i = 0; i < 3_000; i++) writer.map('m').set(`key ${i}`, 'x'.repeat(100))
  t.ok(loggedOf(writer, 3_000) < 1_000)
  const late = await world.settle(world.peer(0, [writer.name]).start().joined())
  t.equal(late.map('m').size, 3_000)
  await world.stop()
})

t.test('seeds that restart while all seeds are down get the entries from the other peers', async (t) => {
  const sim = await filled(6, 6)
  for (const seed of [1, 2]) sim.crash(seed)
  await sim.run(10_000)
  t.strictSame(await atJoined(sim, sim.restart(0)), [6, 12], 'the first')
  sim.restart(0)
  await sim.run(1_000)
  t.strictSame(await atJoined(sim, sim.restart(1)), [6, 12], 'the second')
})

long('isComplete becomes true on joining peers even if all of their donors crash', async (t) => {
  for (const seed of [7, 16, 25]) {
    const sim = new Simulation({ peers: 3, seed, latencyMs: [20, 150] })
    await sim.run(3_000)
    sim.peers[2]?.map('m').set('key', 1)
    await sim.run(2_000)
    const survivors = [sim.add(), sim.add()]
    await sim.run(60)
    survivors.push(sim.restart(0))
    sim.crash(2)
    await sim.run(300)
    sim.crash(1, { silent: true })
    await sim.run(25_000)
    t.strictSame(
      survivors.map((peer) => peer.isComplete),
      [true, true, true],
      `seed ${seed}`,
    )
  }
})

t.test('a joining peer that cannot reach the only donor waits for other peers to copy the state', async (t) => {
  const sim = new Simulation({ peers: 4, seed: 75, loss: 0.3, latencyMs: [20, 150] })
  await sim.run(1_500)
  sim.peers[0]?.map('m').set('a', 1)
  sim.peers[0]?.counter('c').add(3)
  await sim.run(1_000)
  sim.crash(3, { silent: true })
  sim.restart(0)
  const late = sim.restart(2)
  const held = late.joined().then(() => late.map('m').get('a'))
  await sim.run(130)
  sim.add()
  await sim.run(15_000)
  t.equal(await held, 1)
})

t.test('a table repair succeeds even if every response takes longer than the initial timeout', async (t) => {
  const world = new World(1)
  const [source, receiver] = (await world.cluster(2)) as [Telepathine, Telepathine]
  const transport = world.transports.get(source.name) as MemoryTransport
  const sendFrame = transport.sendFrame.bind(transport)
  transport.sendFrame = (to, parts) => {
    const bytes = Buffer.concat(parts)
    if (kindName(parts[0]) === 'table') world.at(world.now + 4_000, () => sendFrame(to, [bytes]))
    else sendFrame(to, [bytes])
    return 0
  }
  // Merge the write directly into the table, bypassing the log, so that only a table repair can deliver it.
  const { tables } = (getPeerPort(source).getInstance(SharedRegistry) as SharedRegistry).tables.peer.gossip
  const record = Uint8Array.of(1, 0, 0, 0, 0, 0, 0, 0, 7)
  tables.merge(tables.open('M', 'm'), createWrite(Uint8Array.of(0x6b), record, tables.self, Infinity), world.now)
  await world.run(30_000)
  t.equal(receiver.map('m').get('k'), 7)
  await world.stop()
})

long("table repair does not cause a writer's map changes to arrive out of order", async (t) => {
  for (let seed = 1; seed <= 4; seed++) {
    const sim = new Simulation({ peers: 3, seed, latencyMs: [5, 40], loss: seed % 2 === 0 ? 0.05 : 0 })
    await sim.run(3_000)
    const seen = sim.peers.map((peer) => {
      const values: unknown[] = []
      peer.map('m').on('change', (_key, value) => values.push(value))
      return values
    })
    const written = Array.from({ length: 8_000 }, (_, i) => i)
    for (const i of written) {
      sim.peers[0]?.map('m').set(`key ${i}`, i)
      if (i % 20 === 0) await sim.run(2)
    }
    await sim.run(3_000)
    for (const values of seen) t.ok(values.join() === written.join(), `seed ${seed}`)
  }
})

for (const [limit, value] of Object.entries({ maxValueBytes: 1_000, maxPeers: 1 })) {
  t.test(`a frequently updated map key reaches a peer even if ${limit} makes it reject the log entry`, async (t) => {
    const world = new World(1)
    const [seed] = (await world.cluster(1)) as [Telepathine]
    const reader = await world.settle(
      world
        .peer(0, [seed.name], { [limit]: value })
        .start()
        .joined(),
    )
    const writer = await world.settle(world.peer(0, [seed.name]).start().ready())
    for (let i = 0; i < 60; i++) {
      writer.map('m').set('k', { i, text: 'x'.repeat(2_000) })
      await world.run(200)
    }
    const i = reader.map<{ i: number }>('m').get('k')?.i ?? -1
    t.ok(i > 25, `it has value ${i} of 60`)
    await world.stop()
  })
}

t.test("a joining peer's map writes arrive in order, including those made before it reached its seed", async (t) => {
  for (let seed = 1; seed <= 4; seed++) {
    const sim = new Simulation({ peers: 2, seed, latencyMs: [5, 20] })
    await sim.run(2_000)
    const seen: unknown[] = []
    sim.peers[0]?.map('m').on('change', (_key, value) => seen.push(value))
    const writer = sim.add()
    const written = Array.from({ length: 60 }, (_, i) => i)
    for (const i of written) {
      await sim.run(5)
      writer.map('m').set(`key ${i}`, i)
    }
    await sim.run(3_000)
    t.strictSame(seen, written, `seed ${seed}`)
  }
})

t.test('entries with long keys expire over more event loop iterations than those with short keys', async (t) => {
  const mostInOneTurn = async (keyLength: number): Promise<number> => {
    const sim = new Simulation({ peers: 1 })
    await sim.run(1_000)
    const [peer] = sim.peers as [Telepathine]
    const { clock } = getPeerPort(peer)
    for (let i = 0; i < 1_000; i++) peer.map('m').set(`${i}`.padEnd(keyLength, 'x'), i, clock.wall() + 5_000)
    let [size, most] = [1_000, 0]
    peer.map('m').on('change', () => {
      most = Math.max(most, size - peer.map('m').size)
      size = peer.map('m').size
    })
    await sim.run(6_000)
    t.equal(size, 0)
    return most
  }
  t.equal(await mostInOneTurn(10), 1_000)
  t.ok((await mostInOneTurn(900)) <= 500)
})

t.test('a peer without seeds does not keep a burst of map writes in its log, even right after ready()', async (t) => {
  const writer = await new Telepathine(0).start().ready()
  t.teardown(() => writer.stop())
  for (let i = 0; i < 3_000; i++) writer.map('m').set(`key ${i}`, 'x'.repeat(100))
  t.ok(loggedOf(writer, 3_000) < 1_000)
})
