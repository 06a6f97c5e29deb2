import t from 'tap'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Reader } from '../../../lib/gossip/wire/bytes.js'
import { clusterTag, Message, readHeader } from '../../../lib/gossip/wire/message.js'
import { Simulation } from '../../../simulation/index.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { ringOf } from '../fixtures/failures.js'
import { isWhole } from '../fixtures/refusals.js'
import { long } from '../../fixtures/long.js'

function kindOf(bytes: Uint8Array): number | undefined {
  const header = readHeader(new Reader(bytes), clusterTag(defaultConfig.cluster))
  return typeof header === 'string' ? undefined : header.kind
}

/** Returns the mean number of recipients of each of a peer's heartbeats. */
function recipients(cluster: Cluster, { name }: Peer): number {
  const beats: number[] = []
  for (const { bytes } of cluster.messages) {
    const header = readHeader(new Reader(bytes), clusterTag(defaultConfig.cluster))
    if (typeof header === 'string' || header.name !== name || header.kind !== Message.heartbeat) continue
    beats.push(header.beat)
  }
  return beats.length / new Set(beats).size
}

t.test('a heartbeat goes to two observers', async (t) => {
  const cluster = Cluster.formed(12)
  const one = cluster.peers[0]!
  cluster.keepsMessages = true
  cluster.run(5_000)
  t.equal(recipients(cluster, one), 2)
})

long('the heartbeat rotation stays on schedule while other peers join', async (t) => {
  const cluster = Cluster.formed(12)
  const first = [...cluster.peers]
  let late = 0
  for (let i = 0; i < 140; i++) {
    if (i % 7 === 0) cluster.add().start(1, first.slice(0, 1))
    cluster.run(100)
    for (const one of first)
      for (const other of first) if (one.gossip.view.peer(other.name, cluster.now)!.phi > 1) late++
  }
  t.ok(late < 35, `${late} heartbeats are late`)
})

t.test('a live peer that is declared dead after a refused connection refutes the report immediately', async (t) => {
  const cluster = Cluster.formed(9)
  // Avoid the first peer, because it is the seed and the others would keep contacting it anyway.
  const one = cluster.peers[1]!
  for (const name of one.links.slice(0, 2)) {
    cluster.run(5_000)
    const dialler = cluster.named(name)!
    dialler.refused(one.name)
    t.notOk(dialler.live().includes(one.name), 'the dialler holds it for dead')
    t.ok(cluster.until(() => dialler.live().includes(one.name), 5_000) <= 50)
  }
})

t.test('unacknowledged bytes on a connection are reported as lag until the peer responds', async (t) => {
  const cluster = Cluster.formed(3, {}, 5)
  const [one, other] = [cluster.peers[0]!, cluster.peers[1]!]
  const mute = (): (number | undefined)[] => [
    one.gossip.view.stats.lagMs,
    one.gossip.view.peer(other.name, cluster.now)?.muteMs,
  ]
  other.silent = true
  one.gossip.connections.unanswered(other.name, 1_000, cluster.now)
  one.perform()
  t.strictSame(mute(), [0, 0], 'the peer is asked for an echo first')
  one.gossip.connections.unanswered(other.name, 2_000, cluster.now)
  t.strictSame(mute(), [2_000, 2_000])
  cluster.run(500)
  t.strictSame(mute()[1], 2_500)
  other.silent = false
  one.gossip.connections.unanswered(other.name, 2_500, cluster.now)
  one.perform()
  cluster.run(100)
  t.strictSame(mute(), [0, 0], 'the echo came over the connection')
  one.gossip.connections.unanswered(other.name, 2_000, cluster.now)
  one.gossip.connections.linkUp(other.name, cluster.now)
  t.strictSame(mute(), [0, 0], 'the connection was replaced')
})

long('each side of a partition declares all peers on the other side dead within seconds', async (t) => {
  const cluster = Cluster.formed(50, {}, 3)
  const sides = [0, 1].map((side) => cluster.peers.filter((_, i) => i % 2 === side)) as [Peer[], Peer[]]
  for (const one of sides[0]) for (const other of sides[1]) cluster.cut(one, other)
  cluster.run(5_500)
  for (const side of sides) {
    for (const peer of side) t.equal(peer.live().length, side.length - 1, peer.name)
  }
})

long('the sole survivor of 100 peers declares all others dead within 20 seconds on average', async (t) => {
  // Individual runs take 13 to 24 seconds, so the test checks the mean.
  const times = [1, 2, 3, 4, 5, 6].map((seed) => {
    const cluster = Cluster.formed(100, {}, seed)
    const [one, ...others] = cluster.peers as [Peer, ...Peer[]]
    for (const other of others) other.silent = true
    return cluster.until(() => one.live().length === 0, 60_000)
  })
  t.ok(times.reduce((sum, ms) => sum + ms) / times.length <= 10_000 + 100 * 99, `${times.join(', ')} ms`)
})

t.test('rotating observers detect a silent peer within 2.5 seconds, and do not suspect live peers', async (t) => {
  const cluster = Cluster.formed(12, {}, 3)
  cluster.run(20_000)
  for (const peer of cluster.peers) t.same(peer.reported('suspected'), [])
  const [one, ...others] = cluster.peers as [Peer, ...Peer[]]
  one.silent = true
  const isNoticed = (): boolean => others.every((other) => other.reported('peer:stop').length === 1)
  t.ok(cluster.until(isNoticed, 5_000) <= 2_500)
})

long('a peer survives a stall of 1.75 seconds, regardless of when it starts', async (t) => {
  const cluster = Cluster.formed(12, {}, 3)
  for (let i = 0; i < 48; i++) {
    cluster.peers[i % 12]!.stalledUntil = cluster.now + 1_750
    cluster.run(5_000 + 50 * i)
  }
  t.ok(
    cluster.peers.some((peer) => peer.reported('suspected').length > 0),
    'the stalls are long enough to be noticed',
  )
  t.same(
    cluster.peers.flatMap((peer) => peer.reported('peer:stop')),
    [],
  )
})

t.test('a peer that resumes from a long stall detects within seconds that another went silent', async (t) => {
  const cluster = Cluster.formed(3)
  const [sleeper, victim] = [cluster.peers[1]!, cluster.peers[2]!]
  sleeper.stalledUntil = cluster.now + 70_000
  victim.silent = true
  // The suspicion is buffered in the stalled peer's socket, but the death report is lost.
  cluster.until(() => cluster.peers[0]!.toldAt('suspected', victim) !== undefined, 5_000)
  cluster.run(20)
  cluster.cut(sleeper, cluster.peers[0]!)
  cluster.run(sleeper.stalledUntil - cluster.now - 1)
  cluster.cut(sleeper, cluster.peers[0]!, false)
  // Like a real host, the peer reads its pending input before it ticks.
  sleeper.stalledUntil += 1
  t.ok(cluster.until(() => !sleeper.live().includes(victim.name), 100_000) <= 5_000)
})

t.test('peers accept a death report even if they have seen a later heartbeat than the reporter has', async (t) => {
  const cluster = Cluster.formed(12, { gossipIntervalMs: 600_000 })
  const ring = ringOf(cluster)
  const [victim, caller] = [ring[0]!, ring[7]!]
  cluster.cut(victim, caller)
  cluster.run(5_000)
  // Only `caller` detects the crash, and only the other peers receive this last broadcast.
  victim.set('k', '1')
  cluster.run(3)
  victim.up = false
  caller.refused(victim.name)
  cluster.run(20)
  t.same(
    ring.filter((peer) => peer.up && peer.live().includes(victim.name)).map(({ name }) => name),
    [],
  )
})

t.test('a peer that misses both copies of a broadcast receives the key within 200 ms', async (t) => {
  const cluster = Cluster.formed(12)
  const origin = cluster.peers[0]!
  for (const peer of cluster.peers.slice(1)) {
    peer.silent = true
    origin.set('k', peer.name)
    cluster.run(20)
    peer.silent = false
    cluster.run(180)
    t.equal(peer.get(origin, 'k'), peer.name)
    cluster.run(1_000)
  }
})

t.test('constant writes cause at most four extra heartbeats per second', async (t) => {
  const cluster = Cluster.formed(12)
  const [origin, other] = [cluster.peers[0]!, cluster.peers[1]!]
  const before = other.gossip.view.stats.sent.liveness.messages
  for (let i = 0; i < 100; i++) {
    origin.set('k', String(i))
    cluster.run(20)
  }
  const perSecond = (other.gossip.view.stats.sent.liveness.messages - before) / 2
  t.ok(perSecond <= 14, `${perSecond} messages a second; each heartbeat goes to two peers, and two are regular`)
})

t.test('a refutation clears a suspicion even if it arrives after a newer message from the suspect', async (t) => {
  const cluster = Cluster.formed(12, { gossipIntervalMs: 600_000 })
  const ring = ringOf(cluster)
  const [suspect, other] = [ring[0]!, ring[7]!]
  // Hold back the broadcasts to `other` for a while, then deliver them in the worst order.
  const held: Parameters<Peer['receive']>[] = []
  const receive = other.receive.bind(other)
  const accuser = ring[1]!
  cluster.cut(suspect, accuser)
  other.receive = (...message) => {
    if (kindOf(message[0]) === Message.news) held.push(message)
    else if (accuser.toldAt('suspected', suspect) === undefined) receive(...message)
  }
  cluster.until(() => accuser.toldAt('trusted', suspect) !== undefined, 5_000)
  cluster.cut(suspect, accuser, false)
  suspect.set('k', '1')
  cluster.run(2)
  const from = (peer: Peer): typeof held => held.filter((message) => message[2] === peer.name)
  for (const message of [from(suspect).at(-1)!, from(accuser)[0]!]) receive(...message)
  t.equal(other.gossip.view.peer(suspect.name)?.state, 'suspect')
  receive(...from(suspect)[0]!)
  t.equal(other.gossip.view.peer(suspect.name)?.state, 'alive')
})

/**
 * Splits a cluster in half for ten seconds, during which each peer writes. Returns the number of bytes sent per peer
 * while the partition heals.
 */
async function healingBytes(peers: number): Promise<number> {
  const sim = new Simulation({ peers })
  await sim.run(4_000)
  sim.partition([...sim.peers.keys()].filter((index) => index % 2 === 0))
  await sim.run(10_000)
  for (const peer of sim.peers) peer.set('load', 1)
  await sim.run(500)
  const before = sim.stats().bytes
  sim.heal()
  await sim.run(5_000)
  if (!isWhole(sim) || sim.differences().length + sim.violations.length > 0) throw new Error('it has not healed')
  return (sim.stats().bytes - before) / peers
}

long('the per-peer traffic to heal a partition grows at most linearly with the cluster size', async (t) => {
  const [small, large] = [await healingBytes(16), await healingBytes(48)]
  t.ok(large < 4 * small && large < 100_000, `${Math.round(small)} and ${Math.round(large)} bytes`)
})
