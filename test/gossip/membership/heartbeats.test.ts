import t from 'tap'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { Reader } from '../../../lib/gossip/wire/bytes.js'
import { clusterTag, Message, readHeader } from '../../../lib/gossip/wire/message.js'
import { Simulation } from '../../../simulation/index.js'
import { overrideChecks } from '../../fixtures/checks.js'
import { seeded } from '../../fixtures/long.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { dropsOf, from, isWhole } from '../fixtures/refusals.js'

/** Creates a cluster that has been idle for 20 seconds. */
function idleCluster(size: number): Cluster {
  const cluster = Cluster.formed(size)
  cluster.run(20_000)
  return cluster
}

/**
 * Runs the cluster, and returns how often per second the average running peer wakes up (`wakes`) and runs `tick()`
 * instead of the idle fast path (`ticks`).
 */
function wakesIn(cluster: Cluster, seconds: number): { wakes: number; ticks: number } {
  const peers = cluster.peers.filter(({ up }) => up)
  for (const peer of peers) peer.wakes = peer.rests = 0
  cluster.run(seconds * 1_000)
  const mean = (count: (peer: Peer) => number): number =>
    peers.reduce((sum, peer) => sum + count(peer), 0) / peers.length / seconds
  return { wakes: mean(({ wakes }) => wakes), ticks: mean(({ wakes, rests }) => wakes - rests) }
}

/** Records when a peer sends a digest. Set `losing.count` to drop that many of its next digests. */
function digestsOf(cluster: Cluster, peer: Peer): { sentAt: number[]; losing: { count: number } } {
  const [sentAt, losing] = [[] as number[], { count: 0 }]
  const deliver = cluster.deliver.bind(cluster)
  cluster.deliver = (from, to, via, bytes) => {
    const header = readHeader(new Reader(bytes), clusterTag(defaultConfig.cluster))
    if (from === peer && 'kind' in header && header.kind === Message.digest) {
      sentAt.push(cluster.now)
      if (losing.count-- > 0) return
    }
    deliver(from, to, via, bytes)
  }
  return { sentAt, losing }
}

/** Runs until a peer is in idle mode, which means that its `rest()` fast path has just succeeded. */
function untilResting(cluster: Cluster, peer: Peer): void {
  cluster.until(() => {
    const hasRested = peer.gossip.planWake() > cluster.now && peer.gossip.rest(cluster.now) !== undefined
    peer.perform()
    return hasRested
  }, 1_000)
}

function pausesOf(times: readonly number[]): number[] {
  return times.slice(1).map((at, i) => at - times[i]!)
}

for (const size of [3, 7]) {
  t.test(`${size} idle peers wake up only to send heartbeats, even after a member has left`, async (t) => {
    overrideChecks(t, true)
    const cluster = idleCluster(size + 1)
    const before = wakesIn(cluster, 30)
    cluster.peers[size]!.leave()
    cluster.run(20_000)
    for (const { wakes, ticks } of [before, wakesIn(cluster, 30)]) {
      t.ok(wakes < 2.15, `${wakes} wake-ups a second`)
      t.ok(ticks < 0.4, `${ticks} whole ticks a second`)
    }
  })
}

t.test('an idle peer forgets a departed member after exactly forgetAfterMs', async (t) => {
  const cluster = Cluster.formed(3, { forgetAfterMs: 100_000 })
  const [one, , leaver] = cluster.peers as [Peer, Peer, Peer]
  leaver.leave()
  cluster.run(102_000)
  t.equal(Math.round(one.toldAt('peer:forgotten', leaver)! - one.toldAt('peer:stop', leaver)!), 100_000)
})

t.test('an idle peer redials a departed seed about once per second', async (t) => {
  const cluster = idleCluster(3)
  const seed = cluster.peers[0]!
  seed.leave()
  cluster.run(20_000)
  const successor = cluster.again(seed).start(2)
  t.ok(cluster.until(() => successor.live().length === 2, 5_000) <= 1_100)
})

t.test('a peer exits idle mode after a write, or while a heartbeat is overdue', async (t) => {
  const cluster = idleCluster(3)
  const [one, other] = cluster.peers as [Peer, Peer]
  untilResting(cluster, one)
  one.gossip.set('k', new Uint8Array(1), undefined, cluster.now)
  t.equal(one.gossip.rest(cluster.now), undefined)
  cluster.run(20_000)
  other.silent = true
  cluster.run(600)
  one.rests = 0
  cluster.run(1_000)
  t.equal(one.rests, 0)
})

t.test('an invariant check throws if idle mode would skip pending work', async (t) => {
  overrideChecks(t, true)
  const cluster = idleCluster(3)
  const { gossip } = cluster.peers[1]!
  untilResting(cluster, cluster.peers[1]!)
  gossip.seeds.add('10.9.9.9:9000')
  t.throws(() => gossip.rest(cluster.now), /broken invariant/)
})

t.test('an idle peer sends digests 10 s apart until a write occurs', async (t) => {
  const cluster = idleCluster(3)
  const { sentAt } = digestsOf(cluster, cluster.peers[0]!)
  cluster.run(60_000)
  const pauses = pausesOf(sentAt.splice(0))
  t.ok(pauses.length >= 4 && pauses.every((ms) => ms >= 9_000 && ms <= 11_600), pauses.join())
  cluster.peers[1]!.set('k', '1')
  cluster.run(1_600)
  t.ok(sentAt.length > 0)
})

t.test('an idle peer retries a lost digest within 15 s of the previous one', async (t) => {
  const cluster = idleCluster(3)
  const { sentAt, losing } = digestsOf(cluster, cluster.peers[0]!)
  for (let round = 0; round < 10; round++) {
    cluster.run(20_000)
    sentAt.splice(0)
    cluster.until(() => sentAt.length === 1, 12_000)
    losing.count = 1
    t.ok(cluster.until(() => sentAt.length === 3, 30_000) <= 13_500)
  }
})

t.test("an idle peer sends a digest about every 5 s if another peer's heartbeats are often late", async (t) => {
  const cluster = idleCluster(3)
  const { sentAt } = digestsOf(cluster, cluster.peers[0]!)
  for (let i = 0; i < 8; i++) {
    cluster.peers[1]!.stalledUntil = cluster.now + 900
    cluster.run(5_000)
  }
  const pauses = pausesOf(sentAt)
  t.ok(pauses.length >= 5 && pauses.every((ms) => ms <= 6_100), pauses.join())
})

/** Drops everything that is sent to the first peer. */
function deafen(sim: Simulation): void {
  for (const other of from(1, sim)) sim.network.cut(other, 0)
}

for (const peers of [2, 4, 12]) {
  seeded(`among ${peers} peers, one that cannot receive is declared dead once and rejoins`, 8, async (t, seed) => {
    const sim = new Simulation({ peers, seed, loss: 0.01 })
    await sim.run(4_000)
    const healthy = from(1, sim)
    const [drops, falseDrops] = [dropsOf(sim, healthy, [0]), dropsOf(sim, healthy)]
    const once = healthy.map((observer) => `${observer} dropped 0`).toSorted()
    deafen(sim)
    await sim.run(10_000)
    t.strictSame(drops.toSorted(), once, 'within ten seconds')
    await sim.run(20_000)
    sim.heal()
    await sim.run(5_000)
    t.ok(isWhole(sim))
    t.strictSame([drops.toSorted(), falseDrops, sim.violations], [once, [], []])
  })
}

seeded('a group of peers with inbound traffic blocked is declared dead once, and rejoins later', 8, async (t, seed) => {
  const sim = new Simulation({ peers: 7, seed })
  await sim.run(4_000)
  const [sick, healthy] = [[0, 1, 2], from(3, sim)]
  const [drops, falseDrops] = [dropsOf(sim, healthy, sick), dropsOf(sim, healthy)]
  for (const other of healthy) for (const one of sick) sim.network.cut(other, one)
  await sim.run(20_000)
  t.strictSame([drops.length, new Set(drops).size], [12, 12])
  t.ok(healthy.every((index) => sim.peers[index]!.livePeers().length === 3))
  sim.heal()
  await sim.run(2_000)
  t.ok(isWhole(sim))
  t.strictSame([falseDrops, sim.violations], [[], []])
})

t.test('a peer that can receive but not send considers the others dead, but publishes no death reports', async (t) => {
  const sim = new Simulation({ peers: 8 })
  await sim.run(4_000)
  for (const other of from(1, sim)) sim.network.cut(0, other)
  await sim.run(15_000)
  t.strictSame(sim.peers[0]!.livePeers(), [])
  const own = (): number => sim.peers[0]!.viewOf(sim.peers[0]!.name)!.maxVersion
  t.ok(own() <= 2 + 4, `its log has ${own()} entries: its opening, and a refutation for each observer at most`)
  sim.heal()
  await sim.run(2_000)
  t.ok(isWhole(sim))
})

for (const peers of [2, 6]) {
  seeded(`a peer is not declared dead when the rest of its ${peers}-peer cluster stalls`, 8, async (t, seed) => {
    const sim = new Simulation({ peers, seed })
    await sim.run(4_000)
    const drops = dropsOf(sim, from(1, sim), [0])
    for (const blockedMs of [1_900, 3_000, 4_400, 30_000]) {
      for (const other of from(1, sim)) sim.pause(other, blockedMs)
      await sim.run(blockedMs + 700)
      t.ok(isWhole(sim), `soon after ${blockedMs} ms`)
      await sim.run(5_000)
    }
    t.strictSame([drops, sim.violations], [[], []])
  })
}

t.test('a lone peer keeps incrementing its heartbeat counter', async (t) => {
  const cluster = new Cluster()
  const { gossip, name } = cluster.add().start(1)
  cluster.run(10_000)
  const beat = gossip.view.peer(name)!.beat
  t.ok(beat >= 19 && beat <= 22, `${beat} in ten seconds`)
})
