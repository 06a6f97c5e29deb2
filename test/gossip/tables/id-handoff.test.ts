import t from 'tap'
import { Step } from '../../../lib/gossip/tables/steps.js'
import { maxSpareIds } from '../../../lib/gossip/tables/writer-ids.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { idFields, intercept, offerFrom, stepFrom, withSum } from '../fixtures/writer-ids.js'

const withOption = { counterHandoff: true }

/** Writes a counter share under the peer's writer ID, and returns that ID. */
function add({ gossip }: Peer, now: number, stamp = 1): string {
  const id = gossip.writerIds.getOrAssignId()
  gossip.share(gossip.tables.open('C', 'views'), id, Uint8Array.of(0, 0, 0, 0, 0, 0, stamp, 0, stamp), undefined, now)
  return id
}

/** Starts a shutdown, and returns a function that runs it to the end and returns its duration. */
function beginStop(cluster: Cluster, peer: Peer): () => number {
  peer.gossip.beginLeave(cluster.now, cluster.now + 10_000)
  peer.tick()
  return () => {
    const ms = cluster.until(() => peer.gossip.view.unconfirmed !== undefined, 11_000)
    t.strictSame(peer.gossip.view.unconfirmed, [], 'all writes are confirmed')
    peer.leave()
    return ms
  }
}

function holders(cluster: Cluster, id: string): string[] {
  return cluster.peers.filter(({ gossip }) => gossip.writerIds.all.includes(id)).map(({ name }) => name)
}

/** Creates two peers: `leaver`, which has written a counter share, and `heir`, which can inherit its writer ID. */
function pair() {
  const cluster = Cluster.formed(2, withOption)
  const [heir, leaver] = cluster.peers as [Peer, Peer]
  const id = add(leaver, cluster.now)
  leaver.tick()
  cluster.run(100)
  return { cluster, heir, leaver, id }
}

/** Creates a cluster whose only running peer holds a spare writer ID, inherited from a peer that has left. */
function withSpare() {
  const { cluster, heir, leaver, id } = pair()
  beginStop(cluster, leaver)()
  return { cluster, holder: heir, id }
}

function join(cluster: Cluster, joiner: Peer, seed: Peer): number {
  joiner.start(1, [seed])
  return cluster.until(() => joiner.gossip.view.hasJoined, 5_000)
}

t.test("exactly one peer with counterHandoff inherits a stopping peer's writer ID, despite packet loss", async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const cluster = new Cluster({}, seed)
    for (let i = 0; i < 6; i++) cluster.add({ counterHandoff: i >= 3 }).start(1, cluster.peers.slice(0, 1))
    cluster.run(3_000)
    cluster.loss = 0.2
    const id = add(cluster.peers[5]!, cluster.now)
    beginStop(cluster, cluster.peers[5]!)()
    const found = holders(cluster, id)
    t.ok(found.length === 1 && cluster.peers.slice(3, 5).some(({ name }) => name === found[0]), String(found))
  }
})

t.test('a peer reuses its writer ID after a restart if no other peer could inherit it', async (t) => {
  const cluster = Cluster.formed(1, { counterHandoff: false })
  const peer = cluster.add(withOption)
  join(cluster, peer, cluster.peers[0]!)
  const id = add(peer, cluster.now)
  t.ok(beginStop(cluster, peer)() < 100)
  peer.start(2, [cluster.peers[0]!])
  cluster.until(() => peer.gossip.view.hasJoined, 5_000)
  t.equal(peer.gossip.writerIds.getOrAssignId(), id)
})

t.test('a peer that inherits writer IDs during its own shutdown passes them on', async (t) => {
  const cluster = Cluster.formed(3, withOption)
  const [last, heir, leaver] = cluster.peers as [Peer, Peer, Peer]
  const id = add(leaver, cluster.now)
  let [finishStop, hasClaimed] = [undefined as (() => number) | undefined, false]
  intercept(last, Step.offer, () => (hasClaimed ? undefined : 'drop'))
  intercept(heir, Step.ids, () => {
    hasClaimed = true
    finishStop = beginStop(cluster, heir)
  })
  beginStop(cluster, leaver)()
  finishStop!()
  t.strictSame(holders(cluster, id), [last.name])
})

t.test('a peer that restarts in the middle of a handoff rejects the writer IDs sent to its previous run', async (t) => {
  const { cluster, heir, leaver, id } = pair()
  const successor = cluster.again(heir)
  heir.up = false
  successor.start(2, [leaver])
  cluster.until(() => successor.gossip.view.hasJoined, 5_000)
  successor.receive(
    stepFrom(leaver, Step.ids, idFields(successor.gossip.tables.checksums.withDeletions, [id])),
    'stream',
    leaver.name,
  )
  t.strictSame(successor.gossip.writerIds.all, [])
})

t.test('an unresponsive recipient of writer IDs delays the shutdown by only about a second', async (t) => {
  const { cluster, heir, leaver, id } = pair()
  intercept(heir, Step.ids, () => 'drop')
  const ms = beginStop(cluster, leaver)()
  t.ok(ms >= 1_000 && ms < 1_300, `${ms} ms`)
  t.strictSame(holders(cluster, id), [], 'the ID is lost, because it may have arrived')
})

t.test('only one of several joining peers gets a spare writer ID', async (t) => {
  const { cluster, holder, id } = withSpare()
  const joiners = [cluster.add(), cluster.add(), cluster.add()].map((peer) => peer.start(1, [holder]))
  const ms = cluster.until(() => joiners.every(({ gossip }) => gossip.view.hasJoined), 5_000)
  t.ok(ms < 200, 'the others are told that none is left')
  t.equal(joiners.filter(({ gossip }) => gossip.writerIds.getOrAssignId() === id).length, 1)
  t.strictSame(holder.keys(holder), [])
})

t.test('a joining peer waits 2 s for a spare writer ID, and still adopts one that arrives later', async (t) => {
  const { cluster, holder, id } = withSpare()
  const joiner = cluster.add()
  let isDeaf = true
  intercept(holder, Step.wantsId, () => (isDeaf ? 'drop' : undefined))
  const ms = join(cluster, joiner, holder)
  t.ok(ms >= 2_000 && ms < 2_200, `${ms} ms`)
  t.not(add(joiner, cluster.now), id)
  isDeaf = false
  holder.receive(stepFrom(joiner, Step.wantsId), 'stream', joiner.name)
  cluster.run(100)
  t.equal(joiner.gossip.writerIds.getOrAssignId(), id)
})

t.test("a joining peer does not use a spare writer ID until it has the sender's latest counter shares", async (t) => {
  const { cluster, holder, id } = withSpare()
  const joiner = cluster.add()
  const table = holder.gossip.tables.open('C', 'views')
  let isBlocked = false
  intercept(joiner, Step.entries, () => (isBlocked ? 'drop' : undefined))
  intercept(holder, Step.wantsId, () => {
    // Give `holder` a newer counter share than the joining peer has copied. The share is in no log, so only a table
    // repair can deliver it.
    const [key, source] = [Buffer.from(id), Uint8Array.of(0, 0, 0, 0, 0, 0, 9, 0, 9)]
    const ranges = { key, keyStart: 0, keyEnd: key.length, source, start: 0, end: source.length }
    table.merge(
      { ...ranges, author: table.authorAt(0), proof: undefined, deadline: Infinity, isExpiry: false },
      cluster.now,
    )
    isBlocked = true
  })
  joiner.start(1, [holder])
  cluster.run(2_500)
  t.ok(joiner.gossip.view.hasJoined)
  t.strictSame(holders(cluster, id), [])
})

t.test('a joining peer does not use a spare writer ID if its sender restarts before their tables sync', async (t) => {
  const { cluster, holder, id } = withSpare()
  const joiner = cluster.add()
  let successor: Peer | undefined
  // Make the checksums differ so that the joining peer starts a table repair, then restart `holder` before it can
  // respond.
  intercept(holder, Step.wantsId, () => {
    holder.gossip.tables.checksums.update(1, 1, false, 1)
    cluster.after(0, () => {
      holder.up = false
      successor = cluster.again(holder).start(2)
    })
  })
  joiner.start(1, [holder])
  cluster.run(3_000)
  t.ok(successor && joiner.gossip.view.hasJoined)
  t.notOk(joiner.gossip.writerIds.all.includes(id))
})

t.test("writer IDs are accepted only over a connection, and only once the sender's tables are in sync", async (t) => {
  const { heir, leaver } = pair()
  const sum = heir.gossip.tables.checksums.withDeletions
  const message = stepFrom(leaver, Step.ids, idFields(sum, ['aa', 'bb', 'aa']))
  const deliver = (bytes: Uint8Array, via: 'stream' | 'datagram' = 'stream') => {
    heir.receive(bytes, via, leaver.name)
    return heir.gossip.writerIds.all
  }
  t.strictSame(deliver(message), [], 'without an offer')
  deliver(offerFrom(leaver, sum + 1))
  t.strictSame(deliver(message), [], 'before the repair')
  deliver(offerFrom(leaver, sum))
  t.strictSame(deliver(withSum(message), 'datagram'), [], 'by datagram')
  t.strictSame(deliver(message), ['aa', 'bb'])
})

t.test('a malformed list of writer IDs is rejected as a whole, and the number of spare IDs is limited', async (t) => {
  const { heir, leaver } = pair()
  const deliver = (fields: Uint8Array) => heir.receive(stepFrom(leaver, Step.ids, fields), 'stream', leaver.name)
  const list = (length: number, prefix: string) => Array.from({ length }, (_, i) => `${prefix}${i}`)
  heir.receive(offerFrom(leaver, heir.gossip.tables.checksums.withDeletions), 'stream', leaver.name)
  const malformed = [['aa', ''], ['aa', 'a\0b'], ['aa', 'ää'], ['aa', 'a'.repeat(15)], list(maxSpareIds + 1, 'a')]
    .map((ids) => idFields(0, ids))
    .concat([idFields(0, ['aa', 'bb']).subarray(0, -1), Uint8Array.of(0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x7f)])
  for (const fields of malformed) deliver(fields)
  t.equal(heir.reported('rejected').length, malformed.length)
  t.strictSame(heir.gossip.writerIds.all, [])
  for (const prefix of 'abc') deliver(idFields(0, list(maxSpareIds, prefix)))
  t.equal(heir.gossip.writerIds.all.length, maxSpareIds)
})
