import t from 'tap'
import { SeedAddresses } from '../../lib/host/seed-addresses.js'
import { SeedLookups } from '../../lib/host/seed-lookups.js'
import { World } from '../../simulation/world/world.js'
import { seeded } from '../fixtures/long.js'
import { Service } from './fixtures/service.js'

seeded('peers that start together with the same DNS name as their seed form one cluster', 20, async (t, seed) => {
  const service = new Service(8, seed)
  service.start(...service.peers.keys())
  await service.run(2_000)
  t.strictSame(new Set(service.sizes), new Set([8]), `seed ${seed}`)
})

t.test('two clusters merge once the seed host name of one resolves to the peers of both', async (t) => {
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

t.test('clusters that formed during a partition merge when it heals, even if DNS lookups fail by then', async (t) => {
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

t.test('an address that is removed from DNS is no longer dialed, but its peer stays a member', async (t) => {
  const service = new Service(4, 1)
  service.start(0, 1, 2)
  await service.run(1_000)
  service.list(0, 1)
  await service.run(6_000)
  // Remove all DNS records, so that the fourth peer can join only if one of the others still dials it.
  service.list()
  service.start(3)
  await service.run(11_000)
  t.strictSame(service.sizes, [3, 3, 3, 1])
})

t.test("addressMap is applied to a seed's host name before the DNS lookup", async (t) => {
  const service = new Service(2, 1, { addressMap: { peers: 'inside' } })
  service.list()
  service.world.network.setName('inside', [0, 1])
  service.start(0, 1)
  await service.run(1_000)
  t.strictSame(service.sizes, [2, 2])
})

t.test('a stopped peer leaks no DNS lookup timer', async (t) => {
  const service = new Service(1, 1)
  service.start(0)
  await service.run(5_000)
  void service.peers[0]?.peer.stop()
  await service.run(100)
  t.strictSame(service.world.checker.violations, [])
})

t.test("a peer that reaches itself through a seed's host name does not report blocked TCP", async (t) => {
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

t.test('blocked TCP is reported for a seed host name that also resolves to the peer itself', async (t) => {
  const service = new Service(2, 1)
  const addresses = new Set<string>()
  service.peers[1]!.peer.on('peer:rejected', ({ address, reason }) => addresses.add(`${address} ${reason}`))
  service.world.network.set({ streams: false })
  service.start(0, 1)
  await service.run(10_000)
  t.strictSame([...addresses], ['peers:9000 responds over UDP, but TCP does not get through'])
})

t.test('a peer named by host name adds itself to the seeds if a seed resolves to several addresses', async (t) => {
  const listed = (hosts: string[]) =>
    new Promise((resolve) => {
      new SeedLookups({
        name: 'pod-1:9000',
        seeds: new SeedAddresses({}),
        transport: { addressesOf: async () => hosts },
        clock: new World({ seed: 1 }).addMachine().boot(),
        isLive: () => false,
        isJoined: () => false,
        setBusy: () => {},
        onAddresses: (_, addresses) => resolve(addresses),
      }).watch('peers:9000')
    })
  t.strictSame(await listed(['10.0.0.1']), ['10.0.0.1:9000'])
  t.strictSame(await listed(['10.0.0.1', '10.0.0.2']), ['10.0.0.1:9000', '10.0.0.2:9000', 'pod-1:9000'])
})

t.test('a lone peer founds a cluster after 5 s if its seed is a host name, and sooner otherwise', async (t) => {
  const service = new Service(1, 1)
  service.add(() => [], 1)
  const founders = (): boolean[] => service.peers.map(({ peer }) => peer.isFounder)
  service.start(0, 1)
  await service.run(1_500)
  t.strictSame(founders(), [false, true])
  await service.run(3_400)
  t.strictSame(founders(), [false, true])
  await service.run(300)
  t.strictSame(founders(), [true, true])
})

t.test('exactly one peer founds the cluster when several start together with a host name as their seed', async (t) => {
  for (const gapMs of [0, 30, 700]) {
    const service = new Service(4, 1)
    for (const at of [3, 1, 0, 2]) {
      service.start(at)
      await service.run(gapMs)
    }
    await service.run(6_000)
    t.ok(service.peers.every(({ peer }) => peer.isComplete))
    t.equal(service.peers.filter(({ peer }) => peer.isFounder).length, 1, `${gapMs} ms apart`)
  }
})

t.test('a seed that restarts at a new IP address gets the state, even if dials to the old one hang', async (t) => {
  for (let awayMs = 20_000; awayMs < 25_000; awayMs += 900) {
    const service = new Service(3, 1)
    const [, member, successor] = service.peers.map(({ peer }) => peer)
    service.list(0)
    service.start(0, 1)
    await service.run(6_000)
    member!.map('settings').set('mode', 'chosen')
    service.world.network.partition([0], [1, 2])
    await service.run(awayMs)
    service.list(2)
    service.start(2)
    await service.run(2_000)
    t.strictSame([successor!.map('settings').get('mode'), successor!.isFounder], ['chosen', false], `${awayMs} ms`)
  }
})

t.test('whitespace and line endings around seeds are ignored', async (t) => {
  const seeds = new SeedAddresses({})
  seeds.setInitial([' :1', 'localhost:2\r\n', '\uFEFF\t[::1]:3 '])
  t.strictSame([seeds.all(), seeds.hasHostName], [['127.0.0.1:1', 'localhost:2', '[::1]:3'], false])
  seeds.setInitial(() => [' web:4\r'])
  t.strictSame([await seeds.callFunction(), seeds.hasHostName], [['web:4'], true])
  t.throws(() => seeds.add('web :4'), { code: 'ERR_ADDRESS' })
})
