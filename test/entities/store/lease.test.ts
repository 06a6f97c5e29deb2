import t from 'tap'
import { Cluster, type ClusterOptions, counter, openedTwice } from '../fixtures/cluster.js'

/** Creates two hosts, and a counter whose value is 1. `own` calls it from its owner, and `far` from the other host. */
async function owned(options: ClusterOptions) {
  const cluster = await Cluster.of(counter, { peers: 2, ...options })
  const owner = await cluster.until(cluster.at(0).get('tea').where())
  const other = 1 - owner
  const [own, far] = [owner, other].map((index) => cluster.at(index).get('tea', { timeout: 300 }))
  await cluster.until(far!.add())
  const { sim } = cluster
  const rejectConnections = (): void => {
    sim.network.refuse(owner, other)
    sim.network.refuse(other, owner)
  }
  return { cluster, sim, owner, other, own: own!, far: far!, rejectConnections }
}

/** Counts a host's lookups of leases. */
function countLookups(cluster: Cluster<unknown>, index: number): { count: number } {
  const values = cluster.valuesOf(index)
  const get = values.get.bind(values)
  const lookups = { count: 0 }
  values.get = (group, key) => {
    if (group.endsWith('/leases')) lookups.count++
    return get(group, key)
  }
  return lookups
}

for (const isServer of [false, true]) {
  const kind = isServer ? 'a server' : 'a queue that tracks processes'

  t.test(`with ${kind}, a read never misses a finished write while a firewall rejects connections`, async (t) => {
    const { cluster, sim, own, far, rejectConnections } = await owned({ isServer })
    rejectConnections()
    let [written, staleReads] = [1, 0]
    for (let step = 0; step < 1_500; step++) {
      const before = written
      far.add().then(
        (n) => (written = Math.max(written, n)),
        () => undefined,
      )
      own.read().then(
        (n) => n < before && staleReads++,
        () => undefined,
      )
      await sim.run(4)
    }
    t.equal(staleReads, 0)
    t.equal(written > 1, isServer, 'only a server lets the other host take over')
    if (!isServer) t.strictSame(openedTwice(cluster.log), [])
  })

  t.test(`with ${kind}, a killed host fails over within 100 ms`, async (t) => {
    const { cluster, sim, owner, other } = await owned({ isServer })
    sim.crash(owner)
    await sim.run(20)
    t.equal(await cluster.until(cluster.at(other).get('tea', { timeout: 80 }).add()), 2)
  })
}

t.test('a read that waits for an earlier write fails if another host has taken over', async (t) => {
  const { cluster, sim, owner, other, rejectConnections } = await owned({ isServer: true })
  const [own, far] = [cluster.at(owner).get('tea'), cluster.at(other).get('tea')]
  const values = cluster.valuesOf(owner)
  const replace = values.replace.bind(values)
  const delayed: (() => void)[] = []
  values.replace = async (group, ...rest) => {
    // Keep the lease from being renewed, so that the owner doesn't notice the takeover that way.
    if (group.endsWith('/leases')) return new Promise(() => undefined)
    const revision = await replace(group, ...rest)
    await new Promise<void>((resolve) => delayed.push(resolve))
    return revision
  }
  own.add().catch(() => undefined)
  await sim.run(10)
  rejectConnections()
  far.read().catch(() => undefined)
  await sim.run(2_500)
  t.equal(await cluster.until(far.add()), 3)
  const failure = own.read().catch((error: unknown) => error)
  await sim.run(5)
  for (const resolve of delayed) resolve()
  t.match(await cluster.until(failure), { code: 'ERR_PEER_LOST' })
})

t.test("the next owner waits until the previous one's last confirmation has expired", async (t) => {
  const { cluster, sim, owner, other, own, far } = await owned({ isServer: true })
  sim.partition([owner])
  await sim.run(10_000)
  const [values, group] = [cluster.valuesOf(other), 'entities/counter/leases']
  await cluster.until(own.read())
  for (const [id, { revision }] of await values.all(group))
    if (id.startsWith(sim.peers[owner]!.name)) await values.replace(group, id, revision, undefined)
  t.equal(await cluster.until(far.add()), 2)
  t.match(await cluster.failure(own.read()), { code: 'ERR_PEER_LOST' })
})

t.test('reads share a lookup of the lease, and need none unless it can be revoked from a live host', async (t) => {
  const cases: [ClusterOptions, number][] = [
    [{ isServer: true }, 1],
    [{ isServer: true, entities: { waitForLease: true } }, 0],
    [{}, 0],
  ]
  for (const [options, expected] of cases) {
    const { cluster, sim, owner, own } = await owned(options)
    await sim.run(100)
    const lookups = countLookups(cluster, owner)
    await cluster.until(own.read().then(() => Promise.all([own.read(), own.read()])))
    t.equal(lookups.count, expected)
  }
})

t.test('a read waits out a brief outage of the server, even if its host is shutting down', async (t) => {
  const { cluster, sim, owner, other } = await owned({ isServer: true })
  await sim.run(100)
  cluster.queue.setFaults({ isAway: true })
  const read = cluster.at(other).get('tea').read()
  await sim.run(500)
  const stopped = cluster.at(owner).stop()
  await sim.run(500)
  cluster.queue.setFaults({})
  t.equal(await cluster.until(read), 1)
  await cluster.until(stopped)
})
