/** Tests which peers may found a cluster, and how long the others wait for their seeds. */
import t from 'tap'
import type { SeedFunction, Telepathine } from '../../lib/index.js'
import { MemoryTransport, World } from '../fixtures/world.js'

const forgetAfterMS = 120_000

function fail(code: string, syscall: string): Promise<never> {
  return Promise.reject(Object.assign(new Error(`${syscall} ${code}`), { code, syscall }))
}

/** Starts a peer. `lookUp` resolves the hostnames among its seeds. */
function start(world: World, port: number, seeds: string[] | SeedFunction, lookUp?: SeedFunction): Telepathine {
  const transport = Object.assign(new MemoryTransport(world), lookUp && { addressesOf: async () => lookUp() })
  return world
    .peer(port, seeds, { transport, forgetAfterMS })
    .on('error', () => {})
    .start()
}

/** Starts a peer on port 9000 that holds a map entry. */
async function startHolder(world: World): Promise<Telepathine> {
  const holder = await world.settle(start(world, 9000, []).joined())
  holder.map('settings').set('mode', 'night')
  return holder
}

/** Waits until the peers are complete, and returns the map entry that each had at that moment. */
async function modesWhenComplete(world: World, ...peers: Telepathine[]): Promise<unknown[]> {
  const modes = new Map<Telepathine, unknown>()
  await world.until(() => {
    for (const peer of peers) if (peer.isComplete && !modes.has(peer)) modes.set(peer, peer.map('settings').get('mode'))
    return modes.size === peers.length
  }, 20_000)
  return [...modes.values()]
}

const coldStarts: [string, seconds: number, port: number, string[] | SeedFunction, SeedFunction?][] = [
  ['is in its seed list', 5, 9001, [':9000', ':9001']],
  ['is listed by its seed function', 5, 9001, () => [':9000', ':9001']],
  ['is listed in DNS', 5, 9001, ['peers:9001'], () => ['127.0.0.1']],
  ['gets an empty list from its seed function', 1, 9001, () => []],
  ['finds no SRV records', 5, 9001, () => fail('ENODATA', 'querySrv')],
  ['finds that the hostname does not exist', 5, 9001, ['peers:9001'], () => fail('ENOTFOUND', 'getaddrinfo')],
  ['has a seed that is down', 60, 9001, [':9000']],
  ['finds only a departed peer in DNS', 60, 9001, ['peers:9001'], () => ['10.0.0.1']],
  ['is on port 0 and has a seed that is down', 125, 0, [':9000']],
  ['has a seed function that hangs', 125, 9001, () => new Promise(() => {})],
  ['has a seed function that cannot resolve its registry', 125, 9001, () => fail('ENOTFOUND', 'getaddrinfo')],
  ['gets no response from DNS', 125, 9001, ['peers:9001'], () => fail('EAI_AGAIN', 'getaddrinfo')],
]

for (const [situation, seconds, port, seeds, lookUp] of coldStarts) {
  t.test(`a peer that ${situation} founds a cluster after ${seconds} s`, async (t) => {
    const world = new World()
    const peer = await world.settle(start(world, port, seeds, lookUp).joined())
    t.ok(world.now < 5_500, 'joined() does not wait for that')
    if (seconds > 5) await world.run(seconds * 1_000 - world.now)
    t.equal(peer.isComplete, seconds <= 5)
    await world.run(1_500)
    t.ok(peer.isFounder)
    await world.stop()
  })
}

for (const outageMs of [4_000, 100_000]) {
  for (const listsItself of [true, false]) {
    const list = listsItself ? 'all peers' : 'only ready peers'
    t.test(`a peer copies the cluster when a registry of ${list} recovers after ${outageMs} ms`, async (t) => {
      const world = new World()
      const holder = await startHolder(world)
      // Departed peers delay the dial that reaches the running one.
      const departed = Array.from({ length: 24 }, (_, i) => `:${8000 + i}`)
      const addresses = [...departed, holder.name, ...(listsItself ? [':9001'] : [])]
      const upAt = world.now + outageMs
      const peer = start(world, 9001, () => (world.now < upAt ? fail('ETIMEDOUT', 'connect') : addresses))
      await world.run(outageMs)
      t.strictSame(await modesWhenComplete(world, peer), ['night'])
      t.notOk(peer.isFounder)
      await world.stop()
    })
  }
}

t.test('a waiting peer and its own client both stay incomplete until discovery recovers', async (t) => {
  const world = new World()
  const holder = await startHolder(world)
  const registry = { isUp: false, hasResponded: false }
  const peer = start(world, 9001, () => {
    registry.hasResponded = registry.isUp
    return registry.isUp ? [holder.name, ':9001'] : fail('ETIMEDOUT', 'connect')
  })
  const client = await world.settle(start(world, 0, [':9001']).joined())
  await world.run(70_000)
  t.strictSame([peer.isComplete, client.isComplete, client.livePeers()], [false, false, [peer.name]])
  // The client must also keep waiting while its seed looks for a peer that is slow to respond.
  const holderTransport = world.transports.get(holder.name)!
  world.transports.delete(holder.name)
  registry.isUp = true
  await world.until(() => registry.hasResponded)
  world.at(world.now + 3_000, () => world.transports.set(holder.name, holderTransport))
  t.strictSame(await modesWhenComplete(world, peer, client), ['night', 'night'])
  await world.stop()
})

t.test('a waiting peer lets its seed found the cluster when that seed starts', async (t) => {
  const world = new World()
  const worker = start(world, 9001, [':9002'])
  await world.run(20_000)
  const seed = start(world, 9002, [])
  await world.until(() => worker.isComplete && seed.isComplete)
  t.strictSame([worker.isFounder, seed.isFounder], [false, true])
  await world.stop()
})

for (const gapMs of [0, 3_000, 20_000]) {
  t.test(`two peers that list only each other found one cluster if they start ${gapMs} ms apart`, async (t) => {
    for (const [first, second] of [
      [9001, 9002],
      [9002, 9001],
    ] as const) {
      const world = new World()
      const peers = [start(world, first, [`:${second}`])]
      await world.run(gapMs)
      peers.push(start(world, second, [`:${first}`]))
      await world.until(() => peers.every(({ isComplete }) => isComplete), 3_000)
      t.equal(peers.filter(({ isFounder }) => isFounder).length, 1)
      await world.stop()
    }
  })
}
