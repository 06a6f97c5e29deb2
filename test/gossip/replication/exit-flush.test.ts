import t from 'tap'
import { Cluster, type Peer } from '../fixtures/cluster.js'

t.test('flushAtExit() resends unacknowledged datagrams over a connection, even if they exceed one batch', async (t) => {
  const cluster = Cluster.formed(2)
  const [one, other] = [cluster.peers[0]!, cluster.peers[1]!]
  cluster.udp = false
  for (let i = 0; i < 150; i++) {
    one.set(`k${i}`, 'x'.repeat(1_000))
    cluster.run(0.01)
  }
  t.equal(other.keys(one).length, 0)
  const { sends, plan } = one.gossip.flushAtExit(() => true, cluster.now)
  one.crash()
  for (const { via, parts } of sends) other.receive(Buffer.concat(parts), via, one.name)
  t.strictSame([plan, other.keys(one).length], [{ kind: 'awaited', readers: [other.name] }, 150])
})

t.test('flushAtExit() reports an incomplete flush if the unacknowledged writes exceed 4 MiB', async (t) => {
  const cluster = Cluster.formed(2)
  const one = cluster.peers[0]!
  cluster.cut(one, cluster.peers[1]!)
  one.set('small', '1')
  cluster.run(0.01)
  const planAfter = (from: number, to: number) => {
    for (let i = from; i < to; i++) one.set(`k${i}`, 'x'.repeat(50_000))
    cluster.run(1)
    return one.gossip.flushAtExit(() => true, cluster.now).plan
  }
  t.strictSame(planAfter(0, 80), { kind: 'awaited', readers: [cluster.peers[1]!.name] }, 'below 4 MiB')
  t.strictSame(planAfter(80, 90), { kind: 'incomplete' })
})

t.test('flushAtExit() sends writes made before the join that the seed has not pulled yet', async (t) => {
  const cluster = Cluster.formed(1)
  const [server, script] = [cluster.peers[0]!, cluster.add()]
  server.streamBytesPerMs = 100
  script.start(1, [server])
  for (let i = 0; i < 100; i++) script.set(`k${i}`, 'x'.repeat(1_000))
  cluster.until(() => cluster.isWhole(), 1_000)
  t.ok(server.keys(script).length < 20)
  const { sends, plan } = script.gossip.flushAtExit(() => true, cluster.now)
  script.crash()
  for (const { via, parts } of sends) server.receive(Buffer.concat(parts), via, script.name)
  t.strictSame([plan, server.keys(script).length], [{ kind: 'awaited', readers: [server.name] }, 100])
})

t.test('flushAtExit() does not wait for a laggard that is excluded from broadcasts', async (t) => {
  const cluster = Cluster.formed(3)
  const [writer, slow, fast] = cluster.peers as [Peer, Peer, Peer]
  slow.streamBytesPerMs = 20
  for (let i = 0; i < 200; i++) {
    writer.set(`k${i}`, 'x'.repeat(4_000))
    cluster.run(40)
  }
  for (let i = 0; i < 4; i++) writer.set(`last${i}`, 'x'.repeat(40_000))
  t.strictSame(writer.gossip.flushAtExit(() => true, cluster.now).plan, { kind: 'awaited', readers: [fast.name] })
})
