import { createSocket } from 'node:dgram'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../lib/common/time/clock.js'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { encodeHello } from '../../../lib/net/tcp/hello.js'
import type { LinkDown, OpenOptions, TransportHandlers } from '../../../lib/net/transport.js'
import { SeedRejections } from '../../../lib/peer/health/seed-rejections.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { until } from '../../fixtures/until.js'
import { MemoryTransport, World } from '../../fixtures/world.js'
import { ask, served } from '../../http/fixtures/ask.js'

/** Creates a `SeedRejections` with a fake clock and a fake cluster, both controlled through `world`. */
function refusals(seeds: readonly string[], seedAddresses = [...seeds]) {
  const world = { now: 0, joined: [] as string[], live: 0, dead: {} as Record<string, string> }
  const gossip = {
    seedAddresses,
    seedsListedAt: -Infinity,
    isComplete: false,
    isFounder: false,
    deadMemberAt: (address: string) => world.dead[address],
    isJoined: (seed: string) => world.joined.includes(seed),
    peers: () => Array.from({ length: world.live }, String),
  }
  const refusing = new SeedRejections(gossip, { now: () => world.now }, () => seeds)
  return { world, refusing, gossip }
}

const foreign = 'in cluster "a", not "b"'

t.test('an isolated peer is not ready while its seed rejects it, and becomes ready once it has joined', async (t) => {
  const { world, refusing } = refusals(['a:1'])
  t.equal(refusing.notReadyReason, undefined)
  refusing.add('a:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, /^the seed a:1 rejects this peer \(in cluster "a", not "b"\)/)
  world.joined = ['a:1']
  world.live = 1
  t.equal(refusing.notReadyReason, undefined)
})

t.test('ignores rejections from non-seeds and rejections caused by a connection limit', async (t) => {
  const { refusing } = refusals(['a:1'])
  refusing.add('b:1', foreign, 'cluster')
  refusing.add('a:1', 'too many connections', 'limit')
  t.same(refusing.active, [])
})

t.test('two new peers that find each other are not ready while an incompatible seed rejects them', async (t) => {
  const { world, refusing } = refusals(['old:1', 'new:1'])
  world.joined = ['new:1']
  world.live = 1
  refusing.add('old:1', 'protocol version 2, not 1', 'cluster')
  t.match(refusing.notReadyReason, /old:1/)
})

for (const isFounder of [true, false]) {
  t.test(
    `a ${isFounder ? 'founder that others have joined' : 'joined peer'} stays ready when new seeds reject it`,
    async (t) => {
      const { world, refusing, gossip } = refusals(['a:1', 'b:1'])
      Object.assign(gossip, { isComplete: true, isFounder })
      world.live = Number(isFounder)
      for (const seed of ['a:1', 'b:1', 'a:1']) refusing.add(seed, foreign, 'cluster')
      t.equal(refusing.notReadyReason, undefined)
      world.live = 0
      t.equal(refusing.notReadyReason, undefined, 'even once the other members have left')
      refusing.start()
      gossip.isFounder = true
      refusing.add('a:1', foreign, 'cluster')
      t.match(refusing.notReadyReason, /a:1/, 'after a restart, it is a lone founder')
    },
  )
}

t.test('earlier rejections take effect when their members are declared dead', async (t) => {
  const { world, refusing, gossip } = refusals(['a:1', 'b:1'])
  gossip.isComplete = true
  world.live = 2
  for (const seed of ['a:1', 'b:1']) refusing.add(seed, 'has another key', 'security')
  t.equal(refusing.notReadyReason, undefined)
  Object.assign(world, { live: 0, dead: { 'a:1': 'a:1', 'b:1': 'b:1' } })
  t.match(refusing.notReadyReason, /^2 seeds reject this peer/)
})

t.test('an isolated peer is not ready if two former cluster members reject its credentials', async (t) => {
  const { world, refusing, gossip } = refusals(['a:1', '10.0.0.1:1', 'b:1'])
  gossip.isComplete = true
  world.dead = { 'a:1': 'a:1', '10.0.0.1:1': 'a:1', 'b:1': 'b:1' }
  for (const seed of ['a:1', '10.0.0.1:1']) refusing.add(seed, foreign, 'security')
  t.equal(refusing.notReadyReason, undefined, 'two addresses of one member count once')
  refusing.add('b:1', foreign, 'security')
  t.match(refusing.notReadyReason, /seeds reject/)
  world.dead = {}
  refusing.add('b:1', foreign, 'security')
  t.match(refusing.notReadyReason, /seeds reject/, 'also after it has forgotten them')
  world.live = 1
  t.equal(refusing.notReadyReason, undefined)
})

t.test('a rejected, isolated founder is ready only if it has known its seeds for at least 30 s', async (t) => {
  for (const [listedAt, isReady] of [
    [Infinity, false],
    [40_000, false],
    [30_000, true],
  ] as const) {
    const { world, refusing, gossip } = refusals(['a:1'])
    Object.assign(gossip, { isComplete: true, isFounder: true, seedsListedAt: listedAt })
    world.now = 60_000
    refusing.add('a:1', foreign, 'security')
    t.equal(refusing.notReadyReason === undefined, isReady, `listed at ${listedAt}`)
  }
})

t.test('an isolated peer that has run for 30 s stays ready if one seed rejects it, not if two do', async (t) => {
  const { world, refusing, gossip } = refusals(['a:1', 'b:1'])
  Object.assign(gossip, { isComplete: true, isFounder: true })
  for (world.now = 30_000; world.now < 300_000; world.now += 1_000) refusing.add('a:1', foreign, 'cluster')
  t.equal(refusing.notReadyReason, undefined)
  refusing.add('b:1', foreign, 'cluster')
  t.equal(refusing.notReadyReason, undefined, 'the same process may have moved')
  refusing.add('a:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, /^2 seeds reject/)
  refusing.start()
  refusing.add('a:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, /a:1/, 'a restart makes it a new peer')
})

t.test('a peer rejected at startup must be ready for 30 s before it tolerates a new rejection', async (t) => {
  const { world, refusing, gossip } = refusals(['a:1'])
  Object.assign(gossip, { isComplete: true, isFounder: true })
  const obstacleAt = (now: number) => {
    world.now = now
    refusing.add('a:1', foreign, 'cluster')
    return refusing.notReadyReason
  }
  for (const now of [29_000, 88_000, 147_000]) t.match(obstacleAt(now), /a:1/)
  t.equal(obstacleAt(207_000), undefined)
})

t.test('rejections from a host name and from its IPv4 and IPv6 addresses are counted as one seed', async (t) => {
  const listed = ['10.0.0.1:1', '[fd00::1]:1']
  const { refusing } = refusals(['peers:1'], listed)
  refusing.add('peers:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, /^the seed peers:1 rejects/)
  for (const address of listed) refusing.add(address, foreign, 'cluster')
  t.match(refusing.notReadyReason, /^the seed 10.0.0.1:1 rejects/)
  t.equal(refusing.active.length, 1)

  listed.splice(0, 2, '[fd00::2]:1', '[fd00::3]:1')
  refusing.add('[fd00::2]:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, 'the seed [fd00::2]:1 rejects', 'a replaced process no longer counts')
  refusing.add('[fd00::3]:1', foreign, 'cluster')
  t.match(refusing.notReadyReason, /^2 seeds reject/)
})

t.test('seed addresses with the same port are counted once if they may belong to the same process', async (t) => {
  for (const [count, ...seeds] of [
    [1, 'localhost:1', '127.0.0.1:1', '[::1]:1'],
    [2, 'localhost:1', '127.0.0.1:2'],
    [2, 'a:1', '10.0.0.1:1', '10.0.0.2:1', 'b:1'],
    [3, '10.0.0.1:1', 'a:1', 'b:1', '[::1]:2'],
  ] as const) {
    const { refusing } = refusals(seeds)
    for (const seed of seeds) refusing.add(seed, foreign, 'cluster')
    t.equal(refusing.active.length, count, seeds.join())
  }
})

t.test('a peer becomes ready again once its seed has stopped rejecting it for 30 s', async (t) => {
  const { world, refusing } = refusals(['a:1'])
  refusing.add('a:1', foreign, 'cluster')
  world.now = 31_000
  t.equal(refusing.notReadyReason, undefined)
})

const [key, otherKey] = ['a key of the first cluster', 'a key of another cluster']
const token = 'token-of-the-tests'
const headers = { authorization: `Bearer ${token}` }

/** Starts a peer whose only seed has different options, and returns the reason why the seed rejects it. */
async function refused(t: Test, theirs: TelepathineOptions, ours: TelepathineOptions): Promise<string> {
  const seed = await new Telepathine(0, [], theirs).start().ready()
  t.teardown(() => seed.stop())
  return refusedBy(t, seed.name, ours)
}

async function refusedBy(t: Test, seed: string, options: TelepathineOptions): Promise<string> {
  const peer = new Telepathine(0, [seed], { http: { token }, ...options })
  t.teardown(() => peer.stop())
  const told = new Promise<string>((resolve) => {
    peer.on('peer:rejected', ({ address, reason }) => address === seed && resolve(reason))
  })
  await peer.start().ready()
  const reason = await told
  const { status, json } = await ask(peer, '/readyz', { headers })
  t.equal(status, 503)
  t.match(json, { error: { code: 'ERR_DENIED', message: `the seed ${seed} rejects this peer (${reason})` } })
  t.match((await ask(peer, '/plain', { headers })).text, `<p>Not ready: the seed ${seed} rejects this peer`)
  return reason
}

t.test('/readyz and the peer:rejected event report why a seed rejects the peer', async (t) => {
  t.match(await refused(t, { cluster: 'a' }, { cluster: 'b' }), /cluster "a", not "b"/)
  t.match(await refused(t, { network: key }, { network: otherKey }), /no network key in common/)
  t.match(await refused(t, { network: key }, {}), /^closed the connection before its hello/)
  t.match(await refused(t, {}, { network: key }), /^closed the connection before its hello/)
})

t.test('a cluster name mismatch is classified correctly even if the name has words such as "key"', async (t) => {
  for (const name of ['connections', 'signup', 'key', 'more than', 'clocks differ']) {
    const seed = await new Telepathine(0, [], { cluster: `${name}-prod` }).start().ready()
    t.teardown(() => seed.stop())
    const kinds = new Set<string>()
    const note = (message: unknown) => {
      const { self, kind } = message as { self: string; kind: string }
      if (self === seed.name) kinds.add(kind)
    }
    subscribe('telepathine:rejected', note)
    await refusedBy(t, seed.name, { cluster: `${name}-test` })
    unsubscribe('telepathine:rejected', note)
    t.strictSame([...kinds], ['cluster'], name)
  }
})

t.test('a seed that responds with a newer protocol version is treated as rejecting the peer', async (t) => {
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    sockets.add(socket.on('error', () => undefined))
    const hello = Buffer.from(encodeHello({ instance: '00'.repeat(8), serial: 1, cluster: 'telepathine', name: 'a:1' }))
    hello[12] = 9
    socket.write(hello)
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  const { port } = server.address() as { port: number }
  t.equal(await refusedBy(t, `127.0.0.1:${port}`, {}), 'protocol version 9, not 1')
})

t.test('a seed that is reachable over UDP but not over TCP is reported', async (t) => {
  const seed = await new Telepathine(0).start().ready()
  t.teardown(() => seed.stop())
  // Forwards datagrams to the seed. TCP connections are refused, because nothing listens for them on this port.
  const firewall = createSocket('udp4').bind(0, '127.0.0.1')
  t.teardown(() => firewall.close())
  await once(firewall, 'listening')
  firewall.on('message', (bytes) => firewall.send(bytes, seed.port, '127.0.0.1'))
  const reason = await refusedBy(t, `127.0.0.1:${firewall.address().port}`, {})
  t.equal(reason, 'responds over UDP, but TCP does not get through')
  t.strictSame(seed.livePeers(), [], 'the peer has not joined')
})

/** A transport that calls `failed` after it has notified the peer of a failed connection. */
class ToldTransport extends MemoryTransport {
  failed: () => void = () => undefined

  override open(options: OpenOptions, handlers: TransportHandlers): Promise<{ host: string; port: number }> {
    const linkDown = (peer: string, how: LinkDown): void => {
      handlers.linkDown(peer, how)
      this.failed()
    }
    return super.open(options, { ...handlers, linkDown })
  }
}

t.test('a seed is not reported as blocking TCP if it starts just after a connection to it was refused', async (t) => {
  const world = new World(3)
  const transport = new ToldTransport(world)
  const seed = world.peer(9_000)
  const peer = world.peer(9_001, [seed.name], { transport }).start()
  transport.failed = () => void seed.start()
  const reasons: string[] = []
  peer.on('peer:rejected', ({ reason }) => reasons.push(reason))
  await world.until(() => peer.livePeers().length === 1)
  t.strictSame(reasons, [])
  await world.stop()
})

/** Waits until a seed has rejected the peer, and returns the status code of `/readyz`. */
async function statusWhenRejected(peer: Telepathine): Promise<number> {
  await until(() => getPeerPort(peer).state.seedRejections.active.length > 0)
  return (await ask(peer, '/readyz')).status
}

for (const role of ['founder', 'joined peer']) {
  t.test(`a recently started ${role} stays ready when its seed restarts with the wrong key`, async (t) => {
    const seeds: string[] = []
    const start = async (): Promise<Telepathine> => {
      const peer = new Telepathine(0, () => seeds, { network: key, http: true })
      t.teardown(() => peer.stop())
      seeds.push((await peer.start().joined()).name)
      return peer
    }
    const [founder, joiner] = [await start(), await start()]
    const [healthy, old] = role === 'founder' ? [founder, joiner] : [joiner, founder]
    await old.stop()
    const misconfigured = new Telepathine(old.port, [healthy.name], { network: otherKey, http: true })
    t.teardown(() => misconfigured.stop())
    await misconfigured.start().ready()
    t.strictSame(await Promise.all([healthy, misconfigured].map(statusWhenRejected)), [200, 503])
  })
}

t.test('a peer with the wrong key is not ready, even if its seed function failed for the first minute', async (t) => {
  const healthy = await served(t, { network: key })
  let skippedMs = 0
  const clock = { ...systemClock, now: () => systemClock.now() + skippedMs }
  const seeds = () => (skippedMs === 0 ? Promise.reject(new Error('DNS is down')) : [healthy.name])
  const peer = new Telepathine(0, seeds, { network: otherKey, http: true, clock }).on('error', () => {})
  t.teardown(() => peer.stop())
  await peer.start().ready()
  skippedMs = 60_000
  await until(() => getPeerPort(peer).state.seedRejections.active.length > 0)
  t.match(await ask(peer, '/readyz'), { status: 503, json: { error: { code: 'ERR_DENIED' } } })
})

t.test('a peer whose seed is in the same cluster becomes ready', async (t) => {
  const a = await served(t)
  const b = await served(t, {}, [a.name])
  await b.joined()
  t.match(await ask(b, '/readyz'), { status: 200 })
})
