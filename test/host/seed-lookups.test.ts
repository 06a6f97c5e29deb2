import t from 'tap'
import { SeedAddresses } from '../../lib/host/seed-addresses.js'
import { SeedLookups } from '../../lib/host/seed-lookups.js'
import { World } from '../../simulation/world/world.js'
import { Service } from './fixtures/service.js'

t.test('peers that start together with one seed name form one cluster', async (t) => {
  for (let seed = 1; seed <= 20; seed++) {
    const service = new Service(8, seed)
    service.start(...service.peers.keys())
    await service.run(2_000)
    t.strictSame(new Set(service.sizes), new Set([8]), `seed ${seed}`)
  }
})

t.test('two clusters merge when the seed name of one comes to list both', async (t) => {
  const service = new Service(2, 1)
  service.add('others:9000', 2)
  service.world.network.setName('others', [2, 3])
  service.start(0, 1, 2, 3)
  await service.run(12_000)
  t.strictSame(service.sizes, [2, 2, 2, 2])
  service.list(0, 1, 2, 3)
  await service.run(5_000)
  t.strictSame(service.sizes, [4, 4, 4, 4])
})

t.test('clusters that began in a partition merge when it ends, also if look-ups fail by then', async (t) => {
  const service = new Service(4, 1)
  service.world.network.partition([0, 1], [2, 3])
  service.start(0, 1, 2, 3)
  await service.run(3_000)
  service.list()
  await service.run(9_000)
  t.strictSame(service.sizes, [2, 2, 2, 2])
  service.world.network.heal()
  await service.run(10_000)
  t.strictSame(service.sizes, [4, 4, 4, 4])
})

t.test('an address that is no longer listed is no longer dialled, and its peer stays a member', async (t) => {
  const service = new Service(4, 1)
  service.start(0, 1, 2)
  await service.run(1_000)
  service.list(0, 1)
  await service.run(6_000)
  // The fourth peer could not find the others by itself.
  service.list()
  service.start(3)
  await service.run(11_000)
  t.strictSame(service.sizes, [3, 3, 3, 1])
})

t.test('the look-up is for the name that the address map gives', async (t) => {
  const service = new Service(2, 1, { addressMap: { peers: 'inside' } })
  service.list()
  service.world.network.setName('inside', [0, 1])
  service.start(0, 1)
  await service.run(1_000)
  t.strictSame(service.sizes, [2, 2])
})

t.test('a peer that stops leaves no timer for look-ups', async (t) => {
  const service = new Service(1, 1)
  service.start(0)
  await service.run(5_000)
  void service.peers[0]?.peer.stop()
  await service.run(100)
  t.strictSame(service.world.checker.violations, [])
})

t.test('a peer that reaches itself through its seed name reports no blocked TCP', async (t) => {
  const rejections: unknown[] = []
  for (let seed = 1; seed <= 20; seed++) {
    const service = new Service(2, seed)
    for (const { peer } of service.peers) peer.on('peer:rejected', (rejection) => rejections.push(rejection))
    service.start(0)
    await service.run(2_000)
    service.start(1)
    await service.run(2_000)
  }
  t.strictSame(rejections, [])
})

t.test('blocked TCP is reported for a seed name that lists the peer itself too', async (t) => {
  const service = new Service(2, 1)
  const addresses = new Set<string>()
  service.peers[1]!.peer.on('peer:rejected', ({ address, reason }) => addresses.add(`${address} ${reason}`))
  service.world.network.set({ streams: false })
  service.start(0, 1)
  await service.run(10_000)
  t.strictSame([...addresses], ['peers:9000 answers datagrams, but TCP does not get through'])
})

t.test('a peer with a host name counts as listed by a name with several addresses', async (t) => {
  const listed = (hosts: string[]) =>
    new Promise((resolve) => {
      new SeedLookups({
        name: 'pod-1:9000',
        seeds: new SeedAddresses({}),
        transport: { addressesOf: async () => hosts },
        clock: new World({ seed: 1 }).addMachine().boot(),
        isLive: () => false,
        busy: () => {},
        found: (_, addresses) => resolve(addresses),
      }).follow('peers:9000')
    })
  t.strictSame(await listed(['10.0.0.1']), ['10.0.0.1:9000'])
  t.strictSame(await listed(['10.0.0.1', '10.0.0.2']), ['10.0.0.1:9000', '10.0.0.2:9000', 'pod-1:9000'])
})
