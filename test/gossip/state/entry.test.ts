import t from 'tap'
import { VirtualSignatureProvider } from '../../../simulation/peers/signature-provider.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { nameOf } from '../fixtures/members.js'
import { long } from '../../fixtures/long.js'

/** Sends a members-only event (`newcomers: false`), which isn't replayed to peers that join later. */
function sayToPresent(peer: Peer, event: string): void {
  peer.say(event, '', 20_000, false)
}

function heard(peer: Peer): string[] {
  return peer.reported('event').map(({ event }) => event)
}

/** Starts a peer that joins a running cluster. */
function join(cluster: Cluster, ...seeds: readonly Peer[]): Peer {
  return cluster.add().start(cluster.now, seeds)
}

long('a members-only event (newcomers: false) reaches existing members, but not peers that join later', async (t) => {
  for (const size of [2, 60]) {
    const cluster = Cluster.formed(size)
    const [a, b] = cluster.peers as [Peer, Peer]
    a.set('key', 'value')
    for (const event of ['one', 'two']) sayToPresent(a, event)
    a.say('three')
    sayToPresent(a, 'four')
    cluster.run(3_000)
    const late = join(cluster, b)
    cluster.run(3_000)
    t.strictSame(heard(b), ['one', 'two', 'three', 'four'])
    t.strictSame(heard(late), ['three'])
    t.strictSame(late.reported('missed'), [], 'the others are not treated as missed')
    sayToPresent(a, 'five')
    cluster.run(1_000)
    t.strictSame(heard(late), ['three', 'five'], 'it is no longer a joining peer')
  }
})

t.test('a stalled peer receives events sent during the stall, even if it was declared dead', async (t) => {
  const cluster = Cluster.formed(5)
  const [a, b] = cluster.peers as [Peer, Peer]
  b.stalledUntil = cluster.now + 12_000
  cluster.run(8_000)
  t.ok(a.toldAt('peer:stop', b))
  sayToPresent(a, 'news')
  cluster.run(8_000)
  t.strictSame(heard(b), ['news'])
})

t.test('a restarted peer does not receive members-only events from before its restart', async (t) => {
  const cluster = Cluster.formed(3)
  const [a, b] = cluster.peers as [Peer, Peer]
  sayToPresent(a, 'before')
  cluster.run(100)
  b.crash()
  const again = cluster.again(b).start(cluster.now, [a])
  cluster.run(3_000)
  sayToPresent(a, 'after')
  cluster.run(100)
  t.strictSame(heard(again), ['after'])
})

t.test('existing members receive a members-only event that a new peer sends right after starting', async (t) => {
  for (const size of [1, 5]) {
    const cluster = Cluster.formed(size)
    const [a] = cluster.peers as [Peer]
    const late = join(cluster, a)
    sayToPresent(late, 'hello')
    cluster.run(1_000)
    for (const peer of cluster.peers.slice(0, size)) t.strictSame(heard(peer), ['hello'])
  }
})

t.test("peers that join concurrently receive each other's events, even before they have met", async (t) => {
  for (let seed = 1; seed <= 20; seed++) {
    const cluster = new Cluster({}, seed)
    const first = cluster.add().start(cluster.now)
    cluster.run(2_000)
    const [b, c] = [0, 1].map(() => {
      const peer = join(cluster, first)
      cluster.run(1 + cluster.random.below(10))
      return peer
    }) as [Peer, Peer]
    cluster.until(() => [b, c].every((peer) => peer.reported('joined').length > 0), 100)
    for (const peer of [b, c]) sayToPresent(peer, peer.name)
    cluster.run(3_000)
    t.strictSame([heard(b), heard(c)], [[c.name], [b.name]], `seed ${seed}`)
  }
})

t.test('start order, not clock time, determines which peers receive a members-only event', async (t) => {
  for (const skewMs of [-3_600_000, 3_600_000]) {
    const cluster = Cluster.formed(3)
    const [seed] = cluster.peers as [Peer]
    const start = (incarnation: number): Peer => cluster.add().start(incarnation, [seed])
    const older = start(10_000_000)
    cluster.run(100)
    sayToPresent(older, 'before')
    cluster.run(100)
    const late = start(10_000_000 + skewMs)
    cluster.run(1)
    sayToPresent(start(10_000_000), 'after')
    cluster.run(1_000)
    t.strictSame(heard(late), ['after'], `${skewMs} ms`)
  }
})

t.test('a peer that reaches its seeds late does not receive earlier members-only events', async (t) => {
  const cluster = Cluster.formed(5)
  const [a, b] = cluster.peers as [Peer, Peer]
  const late = cluster.add()
  for (const peer of cluster.peers.slice(0, 5)) cluster.cut(late, peer)
  late.start(cluster.now, [a])
  cluster.run(10_000)
  t.equal(late.reported('joined').length, 1, 'it was alone')
  for (const peer of [a, b]) sayToPresent(peer, 'before')
  cluster.run(1_000)
  for (const peer of cluster.peers.slice(0, 5)) cluster.cut(late, peer, false)
  cluster.run(3_000)
  sayToPresent(b, 'after')
  cluster.run(1_000)
  t.strictSame(heard(late), ['after'])
  t.equal(late.reported('joined').length, 1)
})

t.test('a peer receives events sent while it was partitioned, even if it has to resync', async (t) => {
  const cluster = new Cluster({ tombstoneGraceMs: 2_000 })
  const a = cluster.add().start(cluster.now)
  for (let i = 0; i < 10; i++) a.set(`key ${i}`, 'value')
  cluster.run(1_000)
  sayToPresent(a, 'before')
  const b = join(cluster, a)
  cluster.run(1_000)
  cluster.cut(a, b)
  sayToPresent(a, 'cut')
  for (let i = 0; i < 5; i++) a.delete(`key ${i}`)
  cluster.run(10_000)
  cluster.cut(a, b, false)
  cluster.run(3_000)
  t.strictSame(heard(b), ['cut'])
  t.equal(b.keys(a).filter((key) => key.startsWith('key')).length, 5)
})

t.test('a new peer does not receive earlier members-only events from an older peer that dials it', async (t) => {
  const cluster = new Cluster()
  const [older, younger] = [cluster.add(), cluster.add()]
  older.start(cluster.now, [younger])
  sayToPresent(older, 'alone')
  cluster.run(3_000)
  younger.start(cluster.now)
  cluster.until(() => cluster.isWhole(), 5_000)
  sayToPresent(older, 'together')
  cluster.run(100)
  t.strictSame(heard(younger), ['together'])
})

t.test('events cross a healed partition, even if the two sides had forgotten each other', async (t) => {
  for (const forgetAfterMs of [60_000, 10_000]) {
    const cluster = new Cluster({ forgetAfterMs })
    const [a, b] = [cluster.add(), cluster.add()]
    a.start(cluster.now)
    cluster.run(10)
    b.start(cluster.now, [a])
    cluster.run(1_000)
    cluster.cut(a, b)
    cluster.run(20_000)
    t.equal(b.reported('peer:forgotten').length, forgetAfterMs === 10_000 ? 1 : 0)
    sayToPresent(a, 'news')
    cluster.cut(a, b, false)
    cluster.run(3_000)
    t.strictSame(heard(b), ['news'])
  }
})

t.test('signed logs preserve the members-only flag of events', async (t) => {
  const cluster = new Cluster({ identified: true, udp: false })
  const add = (i: number): Peer => cluster.add({}, nameOf(i), new VirtualSignatureProvider(nameOf(i)))
  const [a, b, late] = [add(1), add(2), add(3)]
  a.start(cluster.now)
  cluster.run(10)
  b.start(cluster.now, [a])
  cluster.run(1_000)
  // Send more events than a single signature covers.
  for (let i = 0; i < 300; i++) a.say(`event ${i}`, '', 20_000, i % 3 === 0)
  cluster.run(1_000)
  late.start(cluster.now, [b])
  cluster.run(1_000)
  t.equal(heard(b).length, 300)
  t.strictSame(
    heard(late),
    heard(b).filter((_, i) => i % 3 === 0),
  )
})
