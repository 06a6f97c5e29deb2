import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { shardOf } from '../../../lib/entities/placement.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Cluster, counter, keysOf } from '../fixtures/cluster.js'
import { long } from '../../fixtures/long.js'

const text = () =>
  defineEntity('text', {
    state: () => '',
    methods: {
      fill: (entity, length: number) => void (entity.state = 'x'.repeat(length)),
      length: (entity) => entity.state.length,
      remove: (entity) => entity.delete(),
    },
  })

t.test('two new hosts with blocked event loops create only one instance of each entity', async (t) => {
  const cluster = await Cluster.of(text, { hasQueue: false, peers: 2 })
  const Count = defineEntity('count', { state: () => 0, methods: { add: (entity) => ++entity.state } })
  const hosts = cluster.members.map(({ work }) => new Entities(work, Count))
  const counts = keysOf(20).map((key) => Promise.all(hosts.map((host) => host.get(key).add())))
  for (const index of [0, 1]) cluster.sim.pause(index, 150)
  const pairs = await cluster.until(Promise.all(counts))
  t.strictSame(new Set(pairs.map((pair) => pair.sort().join())), new Set(['1,2']))
})

t.test('a new host responds promptly after its event loop was blocked', async (t) => {
  for (const startMs of [0, 20]) {
    const cluster = await Cluster.of(text, { hasQueue: false, peers: 2 })
    const Echo = defineEntity('echo', { state: () => 0, methods: { key: ({ key }) => key } })
    const host = new Entities(cluster.members[0]!.work, Echo)
    const answer = host.get('a', { timeout: 850 }).key()
    await cluster.sim.run(startMs)
    cluster.sim.pause(0, 800)
    t.equal(await cluster.until(answer), 'a')
  }
})

t.test('a shard that is larger than one message is transferred completely', async (t) => {
  const cluster = await Cluster.of(text, { hasQueue: false, peers: 1 })
  const keys = keysOf(5_000).filter((key) => shardOf(key) === shardOf('key 0'))
  await cluster.until(
    Promise.all(
      keys.map((key, i) =>
        cluster
          .at(0)
          .get(key)
          .fill(100_000 + i),
      ),
    ),
  )
  const { entities } = cluster.add()
  await cluster.sim.run(100)
  await cluster.until(cluster.at(0).stop())
  t.ok(keys.length > 3)
  const lengths = await cluster.until(Promise.all(keys.map((key) => entities.get(key).length())))
  t.strictSame(
    lengths,
    keys.map((_, i) => 100_000 + i),
  )
})

/** Creates one host with 200 states of 100 kB each, on a network that takes more than 5 s to transfer half of them. */
async function slowCluster() {
  const cluster = await Cluster.of(text, { hasQueue: false, peers: 1 })
  await cluster.until(Promise.all(keysOf(200).map((key) => cluster.at(0).get(key).fill(100_000))))
  cluster.sim.network.set({ latencyMs: [150, 150] })
  return cluster
}

long('a handoff completes even if it takes longer in total than the request timeout', async (t) => {
  const cluster = await slowCluster()
  const { entities, peer } = cluster.add()
  await cluster.until(peer.joined())
  await cluster.sim.run(2_000)
  await cluster.until(cluster.at(0).stop())
  const lengths = await cluster.until(Promise.all(keysOf(200).map((key) => entities.get(key).length())))
  t.strictSame(new Set(lengths), new Set([100_000]))
})

t.test('warns if the shutdown times out before the handoff completes', async (t) => {
  const cluster = await slowCluster()
  await cluster.until(cluster.add().peer.joined())
  await cluster.sim.run(2_000)
  const stop = () => cluster.members[0]!.peer.stop({ timeoutMS: 2_000 }).catch(() => undefined)
  t.match(await captureWarnings(() => cluster.until(stop())), [/stopped before handing off \d+ states of text/])
})

t.test('no state is lost when peers join and leave concurrently', async (t) => {
  const cluster = await Cluster.of(counter, { hasQueue: false })
  const all = (index: number) => Promise.all(keysOf(40).map((key) => cluster.at(index).get(key).add()))
  await cluster.until(all(0))
  cluster.add()
  cluster.add()
  const stopped = Promise.all([cluster.at(1).stop(), cluster.at(2).stop()])
  await cluster.sim.run(2)
  const results = await cluster.until(Promise.all([all(0), all(3), all(4)]))
  await cluster.until(stopped)
  t.strictSame(
    new Set(
      keysOf(40).map((_, i) =>
        results
          .map((each) => each[i])
          .toSorted((a = 0, b = 0) => a - b)
          .join(),
      ),
    ),
    new Set(['2,3,4']),
  )
})

t.test('after a partition heals, each entity has one instance, and changes made on one side survive', async (t) => {
  const cluster = await Cluster.of(counter, { hasQueue: false, peers: 2 })
  const all = (index: number, method: 'add' | 'read') =>
    cluster.until(Promise.all(keysOf(10).map((key) => cluster.at(index).get(key)[method]())))
  cluster.sim.partition([0])
  await cluster.sim.run(10_000)
  await all(0, 'add')
  t.strictSame(new Set(await all(1, 'read')), new Set([0]))
  cluster.sim.heal()
  await cluster.sim.run(10_000)
  t.strictSame(new Set(await all(1, 'read')), new Set([1]))
  t.equal(cluster.at(0).stats.open + cluster.at(1).stats.open, 10)
})

t.test('enforces maxMemoryBytes, and deleting a state frees space', async (t) => {
  const cluster = await Cluster.of(text, { hasQueue: false, peers: 1, entities: { maxMemoryBytes: 2_000 } })
  const [a, b] = [cluster.at(0).get('a'), cluster.at(0).get('b')]
  await cluster.until(a.fill(1_000))
  t.match(await cluster.failure(b.fill(1_000)), { code: 'ERR_OVERLOAD', message: /maxMemoryBytes is 2000/ })
  t.equal(await cluster.until(b.length()), 0)
  await cluster.until(a.remove().then(() => b.fill(1_000)))
})

t.test('peers that start hosting concurrently create only one instance of an entity', async (t) => {
  const cluster = await Cluster.of(counter, { hasQueue: false, entities: { host: false } })
  cluster.options = { hasQueue: false }
  const calls = cluster.sim.peers.map((peer) => cluster.install(peer).entities.get('tea').add())
  t.strictSame(new Set(await cluster.until(Promise.all(calls))), new Set([1, 2, 3]))
})

t.test('a stopping host waits briefly for a new host to join, and hands its states over', async (t) => {
  const cluster = await Cluster.of(counter, { hasQueue: false, peers: 2 })
  await cluster.until(cluster.at(1).stop())
  const all = (index: number) => Promise.all(keysOf(20).map((key) => cluster.at(index).get(key).add()))
  await cluster.until(all(0))
  const stopped = cluster.at(0).stop()
  await cluster.sim.run(50)
  cluster.add()
  await cluster.until(stopped)
  t.strictSame(new Set(await cluster.until(all(2))), new Set([2]))
})

t.test('a stopping host waits briefly for a new host even if it is the only peer in the cluster', async (t) => {
  const cluster = await Cluster.of(counter, { hasQueue: false, peers: 1 })
  const all = (index: number) => Promise.all(keysOf(20).map((key) => cluster.at(index).get(key).add()))
  await cluster.until(all(0))
  const stopped = cluster.members[0]!.peer.stop()
  await cluster.sim.run(50)
  cluster.add()
  await cluster.until(stopped)
  t.strictSame(new Set(await cluster.until(all(1))), new Set([2]))
})
