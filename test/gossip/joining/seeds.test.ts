import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { EffectQueue } from '../../../lib/gossip/effect-queue.js'
import { seedFunctionName, Seeds } from '../../../lib/gossip/joining/seeds.js'
import type { Member } from '../../../lib/gossip/membership/member.js'
import type { ExchangeRequests } from '../../../lib/gossip/replication/exchange-requests.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { bytesOf, Home, nameOf } from '../fixtures/members.js'

function setting() {
  const { memberList } = new Home()
  const world = { now: 0, isCopying: false }
  const dialled: [number, string][] = []
  const called: string[] = []
  const requests = {
    dial: (address: string, now: number) => dialled.push([now, address]),
    sendBeacon: (address: string) => called.push(address),
    probe: () => {},
    get: () => ({ purpose: 'probe', partner: nameOf(1) }),
    close: () => {},
  } as unknown as ExchangeRequests
  const deps = { config: defaultConfig, memberList, random: seededRandom(1), effects: new EffectQueue(), requests }
  const seeds = new Seeds({ ...deps, tables: undefined as never })
  const meet = (i: number, incarnation = 1): Member => {
    const member = memberList.getOrAdd(nameOf(i), incarnation, 0, undefined, 0) as Member
    memberList.introduce(member, bytesOf(''))
    return member
  }
  /** Runs until `end`, and returns the time and address of each dial. */
  const dials = (end: number): [number, string][] => {
    for (; world.now < end; world.now += 50) seeds.tick(world, world.now)
    return dialled.splice(0)
  }
  const names = (end: number): string[] => dials(end).map(([, name]) => name)
  /** Advances time until peer 1 is dialed, and reports that dial as failed. */
  const refuse = (): void => {
    while (dials(world.now + 50).length === 0);
    seeds.onDialFailed(nameOf(1), world.now)
  }
  /**
   * Delivers a datagram probe response from peer 1. Returns whether peer 1 was then reported as blocked, meaning
   * reachable by datagram but not by connection.
   */
  const respond = (): boolean => {
    seeds.consumeProbeResponse(1, undefined, 'datagram')
    return deps.effects.take().notices.some(({ kind }) => kind === 'rejected')
  }
  return { memberList, world, seeds, meet, dials, names, called, refuse, respond }
}

t.test('a seed is dialed immediately, then with exponential backoff of up to a second', async (t) => {
  const { seeds, dials, called } = setting()
  t.equal(seeds.nextWake, Infinity)
  seeds.add('elsewhere:9000', 'given')
  t.strictSame(
    dials(5_000).map(([at]) => at),
    [0, 50, 150, 350, 750, 1_550, 2_550, 3_550, 4_550],
  )
  t.equal(seeds.nextWake, 5_550)
  t.equal(called.length, 8, 'once for each dial that finds the previous one still pending')
})

t.test('seeds added at runtime share a limit of one dial per second after a minute without a response', async (t) => {
  const { seeds, names } = setting()
  const added = Array.from({ length: 20 }, (_, i) => nameOf(i + 1))
  for (const address of added) seeds.add(address, 'added')
  seeds.add('given:9000', 'given')
  names(70_000)
  const late = names(90_000)
  t.strictSame(late.filter((each) => each !== 'given:9000').sort(), added.toSorted())
  t.equal(late.length, 40, 'the given seed keeps its pace')
  seeds.add(nameOf(1), 'added')
  t.ok(names(95_000).filter((each) => each === nameOf(1)).length >= 4, 'one that is added again')
})

t.test('a seed address is not dialed while the peer at that address is known to be alive', async (t) => {
  const { memberList, seeds, meet, names } = setting()
  for (const seed of ['seed.example.com:9000', nameOf(0), nameOf(2)]) seeds.add(seed, 'given')
  const named = meet(2)
  seeds.onResponse('seed.example.com:9000', meet(1))
  t.strictSame([names(10_000), seeds.nextWake], [[], Infinity])
  meet(1, 2)
  memberList.stop(named, 'dead', 10_000)
  t.strictSame(new Set(names(11_000)), new Set(['seed.example.com:9000', nameOf(2)]))
})

t.test('every discovered seed address is dialed once, three at a time, before any is retried', async (t) => {
  const { seeds, dials } = setting()
  const addresses = Array.from({ length: 91 }, (_, i) => nameOf(i + 1))
  seeds.list(seedFunctionName, addresses, 0)
  const early = dials(5_000)
  seeds.list(seedFunctionName, addresses, 5_000)
  const all = [...early, ...dials(7_550)]
  t.strictSame(all.map(([, address]) => address).sort(), addresses.toSorted())
  t.strictSame(
    all.slice(0, 5).map(([at]) => at),
    [0, 250, 250, 250, 500],
  )
})

t.test('an address is no longer dialed once no seed host name resolves to it', async (t) => {
  const { seeds, names } = setting()
  seeds.list('a:9000', [nameOf(1), nameOf(2)], 0)
  seeds.list('b:9000', [nameOf(2)], 0)
  seeds.list('a:9000', [], 0)
  names(50)
  t.strictSame(new Set(names(2_000)), new Set([nameOf(2)]))
  seeds.list('b:9000', [], 2_000)
  t.strictSame([names(60_000), seeds.nextWake], [[], Infinity])
  t.strictSame(seeds.removedAddresses, new Set([nameOf(1), nameOf(2)]))
})

t.test("a seed's host name is replaced by its resolved addresses, unless it is the name of a peer", async (t) => {
  const { seeds, meet, names } = setting()
  seeds.add(nameOf(1), 'given')
  seeds.list(nameOf(1), ['192.0.2.1:9000', nameOf(0)], 0)
  t.strictSame(seeds.addresses(), ['192.0.2.1:9000'])
  meet(1)
  t.strictSame([seeds.addresses(), names(10_000)], [[nameOf(1)], []])
})

t.test('resolved seed addresses are not dialed during the initial sync', async (t) => {
  const { world, seeds, meet, names } = setting()
  seeds.add('peers:9000', 'given')
  seeds.onResponse('peers:9000', meet(2))
  seeds.list('peers:9000', [nameOf(1)], 0)
  world.isCopying = true
  t.strictSame(names(1_000), [])
  world.isCopying = false
  t.strictSame(names(1_100), [nameOf(1)])
})

/**
 * Counts a peer's refused connections in each second. At most 100 per second are reported to the peer, so that a dial
 * loop can't hang the test.
 */
function refusals(cluster: Cluster, peer: Peer): number[] {
  const counts = Array.from({ length: 30 }, () => 0)
  const [refused, since] = [peer.refused.bind(peer), cluster.now]
  peer.refused = (name) => {
    if (++counts[Math.floor((cluster.now - since) / 1_000)]! <= 100) refused(name)
  }
  return counts
}

t.test('a stopped seed is retried once per second, even if the member list is too large for UDP', async (t) => {
  const cluster = Cluster.formed(2, { maxDatagramBytes: 250 })
  const [seed, peer] = cluster.peers as [Peer, Peer]
  for (let i = 0; i < 30; i++) {
    const visitor = cluster.add().start(1, [peer])
    cluster.run(200)
    visitor.leave()
  }
  const counts = refusals(cluster, peer)
  seed.leave()
  cluster.run(5_000)
  const before = peer.gossip.view.stats.exchanges.regular
  cluster.run(5_000)
  t.strictSame(counts.slice(5, 10), [1, 1, 1, 1, 1])
  t.equal(peer.gossip.view.stats.exchanges.regular - before, 10)
})

t.test('two seeds back off if TCP between them is blocked, even if their logs are too large for UDP', async (t) => {
  const cluster = new Cluster()
  const [a, b] = [cluster.add(), cluster.add()]
  const counts = refusals(cluster, a)
  cluster.refusesStreams = true
  for (const peer of [a, b]) peer.start(1, [a, b]).set('large', 'x'.repeat(5_000))
  cluster.run(15_000)
  t.ok(Math.max(...counts.slice(10)) <= 4, counts.join(' '))
  t.match(a.reported('rejected').at(-1), { from: b.name, code: 'blocked' })
})

t.test('a seed is reported as blocked only if a dial fails after the seed responded to a datagram probe', async (t) => {
  const { seeds, refuse, respond } = setting()
  seeds.add(nameOf(1), 'given')
  for (let i = 0; i < 3; i++) refuse()
  t.strictSame([respond(), respond(), respond()], [false, false, false])
  refuse()
  t.ok(respond())
})

t.test('a late probe response does not cause a restarted seed to be reported as blocking TCP', async (t) => {
  const { memberList, seeds, meet, refuse, respond } = setting()
  seeds.add(nameOf(1), 'given')
  refuse()
  seeds.onConnected(nameOf(1))
  respond()
  const member = meet(1)
  seeds.onResponse(nameOf(1), member)
  memberList.stop(member, 'left', 0)
  refuse()
  t.notOk(respond())
})
