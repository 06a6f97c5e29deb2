import t from 'tap'
import { Reader } from '../../../lib/gossip/wire/bytes.js'
import { clusterTag, Message, readHeader } from '../../../lib/gossip/wire/message.js'
import { defaultConfig } from '../../../lib/gossip/config.js'
import { updateChecksum, initialChecksum } from '../../../lib/common/pure/hash.js'
import { Simulation } from '../../../simulation/index.js'
import { Cluster, type Peer } from '../fixtures/cluster.js'
import { fail, ringOf } from '../fixtures/failures.js'
import { long } from '../../fixtures/long.js'

/** Returns the routing byte of each broadcast: 0 or 1 for the ring that it is relayed on, or 2 if it is not relayed. */
function routes(cluster: Cluster): number[] {
  return cluster.messages.flatMap(({ bytes }) => {
    const reader = new Reader(bytes)
    const header = readHeader(reader, clusterTag(defaultConfig.cluster))
    return 'kind' in header && header.kind === Message.news ? [reader.u8()] : []
  })
}

const times = (count: number, value: number): number[] => Array.from({ length: count }, () => value)

long('with up to 64 other peers, a key is sent to each one directly, then again via relays', async (t) => {
  const cluster = Cluster.formed(8)
  const one = cluster.peers[0]!
  const others = cluster.peers.slice(1)
  cluster.keepsMessages = true
  one.set('k', '1')
  t.same(routes(cluster), times(7, 2))
  cluster.run(1.5)
  t.ok(others.every((other) => other.get(one, 'k') === '1'))
  cluster.run(30)
  t.same(routes(cluster), [...times(7, 2), ...times(7, 1)])
})

t.test('only the latest of several datagrams sent within 10 ms is resent', async (t) => {
  const cluster = Cluster.formed(4)
  const one = cluster.peers[0]!
  cluster.keepsMessages = true
  for (let i = 0; i < 5; i++) {
    one.set(`k${i}`, '1')
    cluster.run(1)
  }
  cluster.run(30)
  t.same(routes(cluster), [...times(15, 2), ...times(3, 1)])
})

t.test('a key whose first broadcast is lost arrives with the redundant second copy', async (t) => {
  const cluster = Cluster.formed(8)
  const [one, other] = [cluster.peers[0]!, cluster.peers[1]!]
  cluster.cut(one, other)
  one.set('k', '1')
  cluster.run(5)
  t.equal(other.get(one, 'k'), undefined)
  cluster.cut(one, other, false)
  cluster.run(8)
  t.equal(other.get(one, 'k'), '1')
})

t.test('a peer sends the redundant second copy of its latest writes before it leaves', async (t) => {
  const cluster = Cluster.formed(8)
  const [one, other] = [cluster.peers[0]!, cluster.peers[1]!]
  cluster.cut(one, other)
  one.set('k', '1')
  cluster.run(2)
  cluster.cut(one, other, false)
  one.leave()
  cluster.run(5)
  t.equal(other.get(one, 'k'), '1')
})

t.test('in a cluster of 66 peers, a key is broadcast on both rings', async (t) => {
  const cluster = Cluster.formed(66)
  cluster.keepsMessages = true
  cluster.peers[0]!.set('k', '1')
  cluster.run(30)
  t.same(new Set(routes(cluster)), new Set([0, 1]))
})

/**
 * Sets 5,000 keys of 100 bytes in one event loop iteration, which is more than a connection accepts without
 * backpressure.
 */
function burst(cluster: Cluster, origin: Peer): void {
  for (let i = 0; i < 5_000; i++) origin.gossip.set(`k${i}`, new Uint8Array(100), undefined, cluster.now)
  origin.tick()
}

for (const size of [20, 100]) {
  long(`a burst of writes reaches each of ${size} peers by broadcast, without needing repair`, async (t) => {
    const cluster = Cluster.formed(size)
    const [origin, ...others] = cluster.peers as [Peer, ...Peer[]]
    // Stall the relays so that each reads many batches in one event loop iteration.
    for (const other of others) other.stalledUntil = cluster.now + 30
    burst(cluster, origin)
    cluster.run(1_000)
    t.same(
      others.filter(({ gossip }) => gossip.view.stats.received.news.bytes < 5_000 * 100).map(({ name }) => name),
      [],
    )
    t.ok(others.every((other) => other.get(origin, 'k4999') !== undefined))
  })
}

long('a broadcast waits 100 ms for a congested connection, then continues without that peer', async (t) => {
  for (let i = 1; i < 20; i += 3) {
    const cluster = Cluster.formed(20)
    const [origin, slow] = [cluster.peers[0]!, cluster.peers[i]!]
    origin.gossip.connections.backlog(slow.name, 1 << 20, cluster.now)
    burst(cluster, origin)
    cluster.run(130)
    t.ok(
      cluster.peers.every((peer) => peer === slow || peer.get(origin, 'k4999') !== undefined),
      slow.name,
    )
  }
})

long('one slow but progressing connection does not throttle broadcasts to the other peers', async (t) => {
  for (let i = 1; i < 20; i += 3) {
    const cluster = Cluster.formed(20)
    const [origin, slow] = [cluster.peers[0]!, cluster.peers[i]!]
    slow.streamBytesPerMs = 2_000
    for (let k = 0; k < 300; k++) origin.gossip.set(`k${k}`, new Uint8Array(10_000), undefined, cluster.now)
    origin.tick()
    const hasAll = (peer: Peer): boolean => peer.get(origin, 'k299') !== undefined
    const ms = cluster.until(() => cluster.peers.every((peer) => peer === slow || hasAll(peer)), 5_000)
    t.ok(ms < 500, `${ms} ms alongside ${slow.name}, which needs 1,500`)
    cluster.until(() => hasAll(slow), 10_000)
  }
})

t.test('in a large cluster, a death report goes directly to every peer, as relays may have failed too', async (t) => {
  const cluster = Cluster.formed(70)
  cluster.keepsMessages = true
  t.ok(fail(cluster, cluster.peers.slice(-1), 'crash') <= 20)
  const senders = cluster.messages.flatMap(({ bytes }) => {
    const reader = new Reader(bytes)
    const header = readHeader(reader, clusterTag(defaultConfig.cluster))
    return 'kind' in header && header.kind === Message.news && reader.u8() === 0 ? [header.name] : []
  })
  const sent = cluster.peers.map(({ name }) => senders.filter((sender) => sender === name).length)
  t.ok(Math.max(...sent) >= 68, `${Math.max(...sent)} messages`)
})

for (const peers of [3, 10]) {
  t.test(`values near the datagram size limit reach ${peers} peers promptly with an MTU of 1,280`, async (t) => {
    const sim = new Simulation({ peers })
    // The simulator accounts only for IPv4 headers. IPv6 headers and encryption add another 60 bytes.
    sim.network.set({ mtu: 1_220 })
    await sim.run(3_000)
    const writer = sim.peers[0]!
    const late: number[] = []
    for (let bytes = 1_000; bytes <= 1_400; bytes += 10) {
      writer.set('config', 'x'.repeat(bytes))
      await sim.run(30)
      if (sim.peers.some((peer) => peer.getRemote(writer.name, 'config') !== writer.get('config'))) late.push(bytes)
    }
    t.strictSame(late, [])
  })
}

t.test('a datagram that is too large to forward is accepted and relayed over connections', async (t) => {
  const cluster = Cluster.formed(5)
  const [writer, relay, ...others] = ringOf(cluster) as [Peer, Peer, ...Peer[]]
  const value = 'x'.repeat(1_280)
  cluster.keepsMessages = true
  writer.silent = true
  writer.set('k', value)
  const batch = cluster.messages.splice(0)[0]!.bytes
  const reader = new Reader(batch)
  readHeader(reader, clusterTag(defaultConfig.cluster))
  // Rewrite the message so that the relay must cover the whole ring, all the way back to the writer.
  new DataView(batch.buffer).setUint32(reader.at + 1, writer.gossip.view.peer(writer.name)!.place)
  const datagram = new Uint8Array([...batch, 0, 0, 0, 0])
  new DataView(datagram.buffer).setUint32(batch.length, updateChecksum(initialChecksum, batch, 0, batch.length))
  relay.receive(datagram, 'datagram', writer.name)
  t.strictSame(
    cluster.messages.map(({ via }) => via),
    ['stream', 'stream', 'stream'],
  )
  cluster.run(2)
  t.ok([relay, ...others].every((peer) => peer.get(writer, 'k') === value))
})
