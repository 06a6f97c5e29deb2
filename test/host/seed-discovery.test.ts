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
  ['has a seed that is down and a registry that fails now and then', 60, 9001, failEveryFifthCall([':9000'])],
]

/** Returns a seed function that fails 15 s after it is first called, and then every 25 s. */
function failEveryFifthCall(addresses: string[]): SeedFunction {
  let calls = 0
  return () => (++calls % 5 === 4 ? fail('ETIMEDOUT', 'connect') : addresses)
}

for (const [situation, seconds, port, seeds, lookUp] of coldStarts) {
  t.test(`a peer that ${situation} founds a cluster after ${seconds} s`, async (t) => {
    const world = new World()
    const peer = start(world, port, seeds, lookUp)
    await world.run(seconds * 1_000)
    if (seconds > 5) t.notOk(peer.isComplete)
    await world.run(seconds > 5 ? 1_500 : 500)
    t.ok(peer.isFounder)
    await world.stop()
  })
}

/** Returns a seed function or DNS lookup that responds only to its first call. */
function respondOnce(addresses: string[]): SeedFunction {
  let calls = 0
  return () => (calls++ === 0 ? addresses : fail('EAI_AGAIN', 'getaddrinfo'))
}

const hang = (): Promise<never> => new Promise(() => {})
const failLookup = (): Promise<never> => fail('EAI_AGAIN', 'getaddrinfo')
const dnsError = /Seeds: peers:9001 \(the DNS lookup failed: getaddrinfo EAI_AGAIN\)$/
const outages: [string, message: RegExp, string[] | SeedFunction, SeedFunction?][] = [
  ['its seed function hangs', /Seeds: the seed function failed: no result within 30 s$/, hang],
  ['its seed function has never worked', /Seeds: the seed function failed: getaddrinfo EAI_AGAIN$/, failLookup],
  ['its seed function has stopped working', /EAI_AGAIN, 127.0.0.1:9000 \(no response\)$/, respondOnce([':9000'])],
  ['DNS hangs', /Seeds: peers:9001 \(the DNS lookup failed: no response\)$/, ['peers:9001'], hang],
  ['DNS has never worked', dnsError, ['peers:9001'], failLookup],
  ['DNS has stopped working', dnsError, ['peers:9001'], respondOnce(['10.0.0.1'])],
  ['DNS fails for the other seeds, although it is a seed itself', dnsError, [':9001', 'peers:9001'], failLookup],
]

for (const [situation, message, seeds, lookUp] of outages) {
  t.test(`a peer never founds a cluster while ${situation}, and joined() says why`, async (t) => {
    const world = new World()
    const peer = start(world, 9001, seeds, lookUp)
    const joined = peer.joined()
    await world.run(forgetAfterMS + 10_000)
    t.notOk(peer.isComplete)
    await t.rejects(world.settle(joined), { code: 'ERR_TIMEOUT', message })
    await world.stop()
  })
}

t.test('seeds that have reached each other found a cluster although DNS fails for another seed', async (t) => {
  const world = new World()
  const peers = [9001, 9002].map((port) => start(world, port, [':9001', ':9002', 'absent:9003'], failLookup))
  await world.until(() => peers.every(({ isComplete }) => isComplete), 15_000)
  t.equal(peers.filter(({ isFounder }) => isFounder).length, 1)
  await world.stop()
})

t.test('restarted peers that remember each other do not found a cluster while their seed function fails', async (t) => {
  const world = new World()
  let isUp = true
  const discover = () => (isUp ? [':9001', ':9002'] : failLookup())
  const peers = [9001, 9002].map((port) => start(world, port, discover))
  await world.until(() => peers.every(({ isComplete }) => isComplete))
  await world.settle(Promise.all(peers.map((peer) => peer.stop())))
  isUp = false
  for (const peer of peers) peer.start()
  await world.run(20_000)
  t.match(
    peers.map((peer) => [peer.livePeers().length, peer.isComplete]),
    peers.map(() => [1, false]),
  )
  isUp = true
  await world.until(() => peers.every(({ isComplete }) => isComplete), 20_000)
  await world.stop()
})

t.test('if a seed function lets ENOTFOUND escape from dns.lookup, both errors give a fix that works', async (t) => {
  const world = new World()
  const lookUp = () => fail('ENOTFOUND', 'getaddrinfo')
  const errors: Error[] = []
  const peer = start(world, 9001, lookUp).on('error', (error) => errors.push(error))
  const fixed = start(world, 9002, () => lookUp().catch(() => []))
  await world.settle(fixed.joined())
  await world.run(90_000)
  const message = /getaddrinfo ENOTFOUND; if that name lists the peers, catch ENOTFOUND and return \[\]/
  t.match(errors, [{ code: 'ERR_ADDRESS', message }])
  await t.rejects(world.settle(peer.joined()), { code: 'ERR_TIMEOUT', message })
  await world.stop()
})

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
  const client = start(world, 0, [':9001'])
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
