import t from 'tap'
import type { SeedFunction, Telepathine } from '../../lib/index.js'
import { MemoryTransport, World } from '../fixtures/world.js'
import { Service } from './fixtures/service.js'

/** Starts a peer, and records the addresses that it dials and the errors that it emits. */
function watched(world: World, seeds: SeedFunction | string[], options = {}) {
  const transport = new MemoryTransport(world)
  const dials: string[] = []
  const errors: string[] = []
  const send = transport.sendFrame.bind(transport)
  transport.sendFrame = (to, parts) => (dials.push(to), send(to, parts))
  const peer: Telepathine = world.peer(9_000, seeds, { transport, ...options })
  peer.on('error', ({ message }) => errors.push(message))
  return { peer: peer.start(), dials, errors }
}

function slow(world: World, addresses: string[]): SeedFunction {
  return () => new Promise((resolve) => world.at(world.now + 2_000, () => resolve(addresses)))
}

const departed = Array.from({ length: 20 }, (_, i) => `127.0.0.1:${7_000 + i}`)

t.test('joined() waits for the keys of the peers that a slow seed function returns', async (t) => {
  const world = new World()
  const others = await world.cluster(3)
  for (const other of others) other.set('key', other.name)
  const names = others.map(({ name }) => name)
  const { peer } = watched(world, slow(world, names))
  await world.settle(peer.joined())
  t.strictSame(
    names.map((name) => peer.getRemote(name, 'key')),
    names,
  )
})

t.test('a peer that stops before its seed function has returned still hands off its writes', async (t) => {
  const world = new World()
  const [other] = (await world.cluster(1)) as [Telepathine]
  const { peer } = watched(world, slow(world, [other.name]))
  await world.settle(peer.ready())
  peer.map('settings').set('mode', 'night')
  await world.settle(peer.stop())
  t.equal(other.map('settings').get('mode'), 'night')
})

t.test('addresses that the seed function no longer returns are not dialed, but their peers stay members', async (t) => {
  const world = new World()
  const [other] = (await world.cluster(1)) as [Telepathine]
  let listed = [other.name, ':9000', ...departed]
  const { peer, dials } = watched(world, () => listed)
  await world.run(9_000)
  t.strictSame(new Set(dials), new Set([other.name, ...departed]))
  listed = []
  await world.run(2_000)
  dials.length = 0
  await world.run(11_000)
  t.strictSame(
    dials.filter((to) => to !== other.name),
    [],
  )
  t.strictSame(peer.livePeers(), [other.name])
})

t.test('a failing seed function keeps the previous list, and repeated failures are reported once', async (t) => {
  const failures: [() => unknown, RegExp][] = [
    [
      () => {
        throw new Error('no registry')
      },
      /^the seed function failed: no registry$/,
    ],
    [() => Promise.reject(new Error('no registry')), /no registry/],
    [() => undefined, /its result must be an array of addresses, got undefined/],
    [() => ['10.0.0.1'], /host:port.* got "10\.0\.0\.1"/],
    [() => new Promise(() => undefined), /no result within 30 s/],
  ]
  for (const [fail, message] of failures) {
    const world = new World()
    let answer = (): unknown => [':7000']
    const { peer, dials, errors } = watched(world, () => answer() as string[])
    await world.run(1_000)
    answer = fail
    await world.run(35_000)
    dials.length = 0
    await world.run(1_000)
    t.strictSame(dials, ['127.0.0.1:7000'])
    t.equal(errors.length, 1)
    t.match(errors[0], message)
    world.peer(7_001).start()
    answer = () => [':7001']
    await world.until(() => peer.livePeers().length === 1, 30_000)
  }
})

t.test('a peer retries a failing seed function at startup, and founds a cluster if it returns []', async (t) => {
  const world = new World()
  let calls = 0
  const { peer } = watched(world, () => (++calls < 3 ? Promise.reject(new Error('no registry')) : []))
  await world.run(1_000)
  t.strictSame([calls, peer.isComplete], [3, false])
  await world.run(500)
  t.strictSame([peer.isComplete, peer.isFounder], [true, true])
  await world.stop()
})

t.test('the seed function is called every five seconds while the peer is running', async (t) => {
  const world = new World()
  const calls: number[] = []
  const { peer } = watched(world, () => (calls.push(world.now), []))
  await world.run(11_000)
  await world.settle(peer.stop())
  await world.run(11_000)
  t.strictSame(
    calls.map((at) => at - calls[0]!),
    [0, 5_000, 10_000],
  )
})

t.test('blocked TCP is reported for an address that a seed function returns', async (t) => {
  const service = new Service(0, 1)
  service.add(() => service.peers.map(({ name }) => name), 2)
  const rejections = new Set<string>()
  service.peers[1]!.peer.on('peer:rejected', ({ address, reason }) => rejections.add(`${address} ${reason}`))
  service.world.network.set({ streams: false })
  service.start(0, 1)
  await service.run(20_000)
  t.strictSame([...rejections], [`${service.peers[0]!.name} responds over UDP, but TCP does not get through`])
})

t.test('unreachable addPeer() addresses are dialed in turn, one per second, until a peer comes back', async (t) => {
  const world = new World()
  const { peer, dials } = watched(world, [], { forgetAfterMS: 2_000 })
  for (const address of departed) peer.addPeer(address)
  await world.run(6_500)
  dials.length = 0
  await world.run(10_000)
  t.equal(dials.length, 10)
  world.peer(7_013).start()
  await world.until(() => peer.livePeers().length === 1, 21_000)
})
