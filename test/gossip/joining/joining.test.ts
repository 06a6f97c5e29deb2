import t from 'tap'
import { seeded } from '../../fixtures/long.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'

/** Starts a peer that joins a running cluster. */
function join(cluster: Cluster, ...seeds: readonly Peer[]): Peer {
  return cluster.add().start(cluster.now, seeds)
}

/** Runs until a peer has joined, and returns how long that took. */
function untilJoined(cluster: Cluster, peer: Peer, withinMs = 5_100): number {
  const start = cluster.now
  while (peer.reported('joined').length === 0) {
    if (cluster.now > start + withinMs) throw new Error(`not joined after ${withinMs} ms`)
    cluster.run(1)
  }
  return cluster.now - start
}

/** Counts the test keys that a peer has replicated from `others`. */
function keysOf(peer: Peer, others: readonly Peer[]): number {
  return others.reduce((sum, other) => sum + peer.keys(other).filter((key) => key.startsWith('key')).length, 0)
}

t.test('a lone peer founds a cluster after a delay that depends on its port and its seeds', async (t) => {
  const cluster = new Cluster()
  const first = cluster.add()
  first.gossip.start(first.name, 1, cluster.now, { hasNewPort: true })
  first.up = true
  first.perform()
  t.equal(untilJoined(cluster, first), 1)
  const known = cluster.add().start(1)
  const graceMs = untilJoined(cluster, known)
  t.ok(graceMs > 1_100 && graceMs < 1_500, `${graceMs} ms`)
  const alone = cluster.add().start(1, [cluster.add()])
  t.ok(untilJoined(cluster, alone) >= 5_000)
  const silent = cluster.add()
  silent.silent = true
  const unanswered = cluster.add().start(1, [silent])
  t.ok(untilJoined(cluster, unanswered) >= 5_000)
  for (const { gossip } of [first, known, alone, unanswered]) t.ok(gossip.view.isFounder && gossip.view.isComplete)
  t.strictSame(unanswered.reported('founded'), [{ kind: 'founded', unanswered: [silent.name] }])
})

t.test('a restarted seed copies state from the members that dial it, however long it was down', async (t) => {
  for (const awayMs of [0, 300, 777, 5_000, 120_000]) {
    const cluster = Cluster.formed(2)
    const [seed, member] = cluster.peers as [Peer, Peer]
    member.set('key', 'value')
    seed.leave()
    cluster.run(awayMs)
    const again = cluster.again(seed).start(cluster.now)
    untilJoined(cluster, again, 1_500)
    t.strictSame([again.keys(member), again.gossip.view.isFounder], [['key'], false], `${awayMs} ms`)
    t.strictSame(member.live(), [again.name], 'its donor knows it')
  }
})

t.test('a restarted non-seed peer copies state from its former cluster, even over a slow link', async (t) => {
  for (const awayMs of [0, 700, 60_000]) {
    const cluster = Cluster.formed(3)
    const [seed, other, holder] = cluster.peers as [Peer, Peer, Peer]
    holder.set('key', 'value')
    seed.leave()
    other.leave()
    cluster.run(100 + awayMs)
    cluster.delay = () => 400
    const again = cluster.again(other).start(cluster.now)
    untilJoined(cluster, again)
    t.strictSame([again.keys(holder), again.gossip.view.isFounder], [['key'], false], `${awayMs} ms`)
  }
})

t.test('isComplete is false while a peer is rejected, also on the peers that join through it', async (t) => {
  const cluster = new Cluster()
  const peer = cluster.add()
  let rejections = 1
  peer.gossip.start(peer.name, 1, cluster.now, { rejections: () => rejections })
  peer.gossip.seeds.add(cluster.add().name)
  peer.up = true
  peer.perform()
  untilJoined(cluster, peer)
  const second = join(cluster, peer)
  cluster.run(10_000)
  const chain = [peer, second, join(cluster, second)]
  cluster.run(60_000)
  for (const { gossip } of chain) t.strictSame([gossip.view.hasJoined, gossip.view.isComplete], [true, false])
  rejections = 0
  cluster.run(1_000)
  for (const { gossip } of chain) t.ok(gossip.view.isComplete)
})

t.test('the sides of a long partition find each other again without a seed', async (t) => {
  const cluster = Cluster.formed(3, { forgetAfterMs: 20_000 })
  const [seed, a, b] = cluster.peers as [Peer, Peer, Peer]
  seed.leave()
  cluster.cut(a, b)
  cluster.run(120_000)
  t.strictSame(a.gossip.view.peers('all'), [])
  cluster.cut(a, b, false)
  cluster.until(() => cluster.isWhole(), 20_000)
})

t.test("a forgotten peer's address is not retried once it has been removed from the seed list", async (t) => {
  const cluster = Cluster.formed(3, { forgetAfterMs: 20_000 })
  const [seed, a, b] = cluster.peers as [Peer, Peer, Peer]
  seed.leave()
  for (const [peer, other] of [
    [a, b],
    [b, a],
  ] as const)
    peer.gossip.seeds.list('peers:9000', [other.name], cluster.now)
  cluster.cut(a, b)
  for (const peer of [a, b]) peer.gossip.seeds.list('peers:9000', [], cluster.now)
  cluster.run(120_000)
  cluster.cut(a, b, false)
  cluster.run(120_000)
  t.strictSame(a.live(), [])
})

t.test('a new peer reports that it has joined only once it has all keys, even on a slow link', async (t) => {
  for (const streamBytesPerMs of [100_000, 5]) {
    const cluster = Cluster.formed(8)
    const others = [...cluster.peers]
    for (const peer of others) for (let i = 0; i < 30; i++) peer.set(`key ${i}`, 'x'.repeat(500))
    cluster.run(2_000)
    cluster.streamBytesPerMs = streamBytesPerMs
    const late = join(cluster, others[0] as Peer)
    const ms = untilJoined(cluster, late, 60_000)
    t.equal(keysOf(late, others), 240, `after ${ms} ms`)
    t.equal(late.live().length, 8)
    t.ok(streamBytesPerMs === 5 ? ms > 5_000 : ms < 100, `${ms} ms`)
    const at = late.notices.findIndex(({ notice }) => notice.kind === 'joined')
    t.equal(late.notices.slice(0, at).filter(({ notice }) => notice.kind === 'set').length, 240, 'all were reported')
  }
})

t.test('a peer joins the running cluster even if one of its seeds is not part of it', async (t) => {
  const cluster = Cluster.formed(4)
  const others = [...cluster.peers]
  for (const peer of others) peer.set('key', 'value')
  cluster.run(1_000)
  const fresh = cluster.add().start(cluster.now)
  const late = cluster.add().start(cluster.now, [fresh, others[0] as Peer])
  t.ok(untilJoined(cluster, late) < 100)
  t.equal(keysOf(late, others), 4)
})

t.test('a peer whose seeds are down joins when another peer contacts it', async (t) => {
  const cluster = new Cluster()
  const [first, down, late] = [cluster.add(), cluster.add(), cluster.add()]
  late.start(1)
  late.set('key', 'value')
  cluster.run(2_000)
  first.start(cluster.now, [down])
  cluster.run(2_000)
  late.gossip.seeds.add(first.name, 'added', cluster.now)
  late.perform()
  untilJoined(cluster, first)
  t.strictSame(first.keys(late), ['key'])
})

t.test('unresponsive peers delay a join by about a second, unless they are known to be down', async (t) => {
  const cluster = Cluster.formed(4)
  const [a, b] = cluster.peers as [Peer, Peer]
  b.silent = true
  const waitedMs = untilJoined(cluster, join(cluster, a))
  t.ok(waitedMs >= 1_000 && waitedMs < 1_100, `a silent peer may hold a shared entry: ${waitedMs} ms`)
  cluster.run(5_000)
  t.ok(untilJoined(cluster, join(cluster, a, b)) < 100, 'the others know that the seed has failed')
  t.ok(untilJoined(cluster, join(cluster, a, cluster.add())) < 100, 'the port of the seed is closed')
  const gone = cluster.add()
  gone.silent = true
  const ms = untilJoined(cluster, join(cluster, a, gone))
  t.ok(ms >= 1_000 && ms < 1_100, `${ms} ms`)
})

t.test('a joining peer waits for a stalled seed, and skips earlier events sent with newcomers: false', async (t) => {
  const cluster = Cluster.formed(5)
  const others = [...cluster.peers]
  const [a, b] = others as [Peer, Peer]
  for (const peer of others) for (let i = 0; i < 30; i++) peer.set(`key ${i}`, 'x'.repeat(500))
  b.say('before', '', 20_000, false)
  cluster.run(1_000)
  a.stalledUntil = cluster.now + 3_000
  const late = join(cluster, a)
  t.ok(untilJoined(cluster, late) < 3_200)
  t.equal(keysOf(late, others), 150)
  cluster.run(3_000)
  t.strictSame(late.reported('event'), [])
})

t.test("a restarted peer's join is not delayed if its seeds still list outdated incarnations", async (t) => {
  const cluster = Cluster.formed(6)
  const [a, b, c, d] = cluster.peers as [Peer, Peer, Peer, Peer]
  for (const peer of [c, d]) {
    peer.set('key', 'value')
    cluster.run(100)
    peer.crash()
    peer.silent = true
  }
  // `b` learns later than `a` that `d` has restarted.
  cluster.cut(b, d)
  const [again, other] = [cluster.again(c), cluster.again(d)]
  cluster.cut(a, b)
  other.start(cluster.now, [a])
  cluster.run(3)
  t.ok(untilJoined(cluster, again.start(cluster.now, [a, b])) < 1_000)
})

t.test('forty peers that join concurrently through one seed all receive every key', async (t) => {
  const cluster = Cluster.formed(3)
  const others = [...cluster.peers]
  for (const peer of others) for (let i = 0; i < 20; i++) peer.set(`key ${i}`, 'x'.repeat(250))
  cluster.run(1_000)
  cluster.streamBytesPerMs = 500
  const late = Array.from({ length: 40 }, () => join(cluster, others[0] as Peer))
  for (const peer of late) {
    untilJoined(cluster, peer, 20_000)
    t.equal(keysOf(peer, others), 60)
  }
})

seeded('a joining peer gets all earlier keys despite packet loss and concurrent writes', 5, async (t, seed) => {
  const cluster = Cluster.formed(12, {}, seed)
  const others = [...cluster.peers]
  const set = (key: string): void => {
    for (const peer of others) peer.set(key, 'x'.repeat(cluster.random.below(400)))
  }
  for (let i = 0; i < 10; i++) set(`early ${i}`)
  cluster.run(2_000)
  cluster.loss = 0.2
  const late = join(cluster, others[seed % 12] as Peer, others[0] as Peer)
  for (let i = 0; late.reported('joined').length === 0; i++) {
    if (i > 2_000) throw new Error(`seed ${seed}: has not joined`)
    set(`late ${i}`)
    cluster.run(1)
  }
  const early = others.flatMap((peer) => late.keys(peer).filter((key) => key.startsWith('early')))
  t.equal(early.length, 120, `seed ${seed}`)
})

t.test('a routine anti-entropy exchange with the seed during the initial sync does not delay the join', async (t) => {
  const cluster = Cluster.formed(1)
  const seed = cluster.peers[0] as Peer
  for (let i = 0; i < 100; i++) seed.set(`key ${i}`, 'x'.repeat(1_000))
  cluster.streamBytesPerMs = 1_000
  const late = join(cluster, seed)
  cluster.run(20)
  // Trigger a routine exchange. The seed's response requests this key, but doesn't list the logs that a joining peer
  // must copy.
  late.gossip.set('own', new Uint8Array(1), undefined, cluster.now)
  late.gossip.exchange(cluster.now)
  late.perform()
  const ms = untilJoined(cluster, late)
  t.ok(ms < 200, `${ms} ms`)
  t.equal(keysOf(late, [seed]), 100)
})

t.test("a peer that joins through a chain of joining peers receives the cluster's full state", async (t) => {
  for (const length of [1, 2, 6]) {
    const cluster = Cluster.formed(2)
    const others = [...cluster.peers]
    for (const peer of others) for (let i = 0; i < 200; i++) peer.set(`key ${i}`, 'x'.repeat(500))
    cluster.run(1_000)
    cluster.streamBytesPerMs = 1_000
    const [first] = others as [Peer]
    first.stalledUntil = cluster.now + 1_500
    let last = join(cluster, first)
    for (let i = 0; i < length; i++) last = join(cluster, last)
    untilJoined(cluster, last)
    t.equal(keysOf(last, others), 400, `through ${length}`)
    t.ok(last.gossip.view.isComplete)
  }
})

t.test('when new peers have only each other as seeds, exactly one founds the cluster', async (t) => {
  const cluster = new Cluster()
  const peers = Array.from({ length: 5 }, () => cluster.add())
  peers.forEach((peer, i) => peer.set('key', `${i}`))
  peers.forEach((peer, i) => peer.start(1, [peers[(i + 1) % 5] as Peer]))
  for (const peer of peers) {
    untilJoined(cluster, peer, 1_500)
    t.equal(keysOf(peer, peers), 5)
  }
  t.equal(peers.filter(({ gossip }) => gossip.view.isFounder).length, 1)
})

t.test('a restarted seed does not wait for the log of its previous incarnation', async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const cluster = Cluster.formed(3, {}, seed)
    const [first, second] = cluster.peers as [Peer, Peer]
    first.leave()
    cluster.run(3_000)
    // The other peers retry their seed just as it starts.
    const again = cluster.again(first).start(cluster.now)
    again.gossip.seeds.add(cluster.add().name)
    second.gossip.exchange(cluster.now)
    t.ok(untilJoined(cluster, again, 60_000) < 1_500, `seed ${seed}`)
  }
})

t.test('isComplete stays false after a join times out, until the rest of the state arrives', async (t) => {
  const cluster = Cluster.formed(1)
  const [first] = cluster.peers as [Peer]
  for (let i = 0; i < 2_000; i++) first.set(`key ${i}`, 'x'.repeat(500))
  cluster.streamBytesPerMs = 1_000
  const late = join(cluster, first)
  cluster.run(200)
  first.stalledUntil = cluster.now + 8_000
  cluster.cut(first, late)
  untilJoined(cluster, late, 6_000)
  t.ok(late.keys(first).length < 2_000)
  t.notOk(late.gossip.view.isComplete)
  cluster.cut(first, late, false)
  cluster.until(() => late.gossip.view.isComplete, 20_000)
  t.equal(late.keys(first).length, 2_000)
  t.equal(late.reported('joined').length, 1)
})

t.test("if a peer's seed leaves while still joining, the peer falls back to that seed's own seed", async (t) => {
  const cluster = new Cluster()
  const holder = cluster.add().start(1)
  holder.set('key', 'value')
  cluster.run(100)
  holder.stalledUntil = cluster.now + 4_000
  const seed = join(cluster, holder)
  const late = join(cluster, seed)
  cluster.run(300)
  seed.leave()
  untilJoined(cluster, late)
  t.strictSame(late.keys(holder), ['key'])
})

t.test('a peer keeps waiting for a seed that starts late, even if another joining peer contacts it', async (t) => {
  const cluster = new Cluster()
  const [holder, seed] = [cluster.add().start(1), cluster.add()]
  holder.set('key', 'value')
  const first = join(cluster, seed)
  const second = join(cluster, first)
  cluster.run(1_000)
  t.strictSame([first.reported('joined'), second.reported('joined')], [[], []])
  seed.start(cluster.now, [holder])
  for (const peer of [first, second]) {
    untilJoined(cluster, peer)
    t.strictSame(peer.keys(holder), ['key'])
  }
})

t.test('a peer whose connection was refused joins as soon as the seed connects back to it', async (t) => {
  const cluster = new Cluster()
  const seed = cluster.add().start(1)
  untilJoined(cluster, seed)
  seed.gossip.publishClosedPort(cluster.now)
  // Only the first dial needs to be refused, because all later frames use the connection that the seed opens.
  const newcomer = cluster.add()
  cluster.cut(newcomer, seed)
  newcomer.start(cluster.now, [seed])
  cluster.run(20)
  cluster.cut(newcomer, seed, false)
  newcomer.refused(seed.name)
  t.ok(untilJoined(cluster, newcomer) < 100, 'a stopping seed may be gone after the pause between two dials')
  t.strictSame([newcomer.gossip.view.isComplete, newcomer.gossip.view.isFounder], [true, false])
})
