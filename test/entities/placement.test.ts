import t from 'tap'
import { toHostTags, Placement, shardCount } from '../../lib/entities/placement.js'
import { getServiceNames } from '../../lib/entities/wire.js'
import { openQueue } from '../../lib/work/index.js'
import { ServiceRegistry } from '../../lib/work/routing/service-registry.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { Cluster, counter, keysOf } from './fixtures/cluster.js'

t.test('when the nth host joins, at most 1.5/n of the shards move, all to the new host', async (t) => {
  const registry = new ServiceRegistry(() => undefined)
  const placement = new Placement(registry, 'room')
  const owners = () => Array.from({ length: shardCount }, (_, shard) => placement.getAssignedHost(shard))
  for (let n = 1; n <= 24; n++) {
    const before = owners()
    const peer = `10.0.0.${n}:9000`
    registry.setAlive(peer, true)
    registry.offer(peer, getServiceNames('room').hosts, {
      version: undefined,
      concurrency: 1,
      tags: toHostTags({ store: 'q', place: '', since: n, isReady: true }),
      durable: false,
    })
    const moved = owners().filter((owner, shard) => owner !== before[shard])
    t.ok(moved.length <= (1.5 * shardCount) / n && moved.length > 0 && moved.every((owner) => owner === peer), `${n}`)
  }
})

t.test(
  'a host with a different queue or no queue owns no entities, and the hosts with a queue emit an error',
  async (t) => {
    const cluster = await Cluster.of(counter, { peers: 1 })
    const other = await openQueue('memory:')
    const warnings = await captureWarnings(async () => {
      cluster.install(cluster.sim.add(), other)
      cluster.options = { hasQueue: false }
      cluster.add()
      await cluster.sim.run(500)
    })
    t.match(warnings.toSorted(), [
      /serves the entities of counter, .*Either side may have the up-to-date entity states/,
      /hosts no entities of counter, .*a different queue. Either side/,
      /no longer hosts the entities of counter, because it has no queue/,
    ])
    await cluster.sim.run(60_000)
    const errors = cluster.errors.toSorted((a, b) => a.message.localeCompare(b.message))
    t.match(errors, [
      { code: 'ERR_QUEUE', message: /serves the entities of counter/ },
      { code: 'ERR_QUEUE', message: /hosts no entities of counter/ },
    ])
    t.equal(errors.length, 2)
    const owners = await cluster.until(
      Promise.all(
        keysOf(12).map((key, i) =>
          cluster
            .at(i % 3)
            .get(key)
            .where(),
        ),
      ),
    )
    t.strictSame(new Set(owners), new Set([0]))
  },
)

t.test("a host that uses a copy of the cluster's queue is assigned no entities", async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const peer = cluster.sim.add()
  cluster.queue.of(peer).place = 'another folder'
  await captureWarnings(async () => {
    cluster.install(peer)
    await cluster.sim.run(500)
  })
  const owners = await cluster.until(Promise.all(keysOf(12).map((key) => cluster.at(1).get(key).where())))
  t.strictSame(new Set(owners), new Set([0]))
})

/**
 * Creates two hosts that share a queue, and a third host that stays on standby because it has a different queue or
 * none. The counter entity `tea` starts with the value 1.
 */
async function withStandby(hasQueue = true) {
  const cluster = await Cluster.of(counter, { peers: 2, entities: { leaseMS: 1_000 } })
  const other = hasQueue ? await openQueue('memory:') : undefined
  await captureWarnings(async () => {
    const { options } = cluster
    cluster.options = hasQueue ? options : { ...options, hasQueue, entities: {} }
    cluster.install(cluster.sim.add(), other)
    cluster.options = options
    await cluster.sim.run(6_000)
  })
  const tea = cluster.at(2).get('tea')
  await cluster.until(tea.add())
  return { cluster, sim: cluster.sim, tea, other }
}

t.test('a standby host does not take over during a rolling restart, or after all others stop', async (t) => {
  const { cluster, sim, tea } = await withStandby()
  for (const index of [0, 1, 0, 1]) {
    cluster.install(sim.restart(index))
    await sim.run(500)
  }
  t.equal(await cluster.until(tea.add()), 2)
  await cluster.until(Promise.all([cluster.at(0).stop(), cluster.at(1).stop()]))
  await sim.run(30_000)
  const error = await cluster.failure(cluster.at(2).get('tea', { timeout: 500 }).add())
  t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false, message: /are on standby/ })
  cluster.add()
  t.equal(await cluster.until(tea.add()), 3)
})

t.test('a standby host takes over once the active hosts stop and a new host shares its queue', async (t) => {
  const { cluster, sim, tea, other } = await withStandby()
  await cluster.until(Promise.all([cluster.at(0).stop(), cluster.at(1).stop()]))
  cluster.install(sim.add(), other)
  await sim.run(2_000)
  await cluster.until(cluster.at(3).stop())
  t.equal(await cluster.until(tea.where()), 2)
})

t.test('a standby host does not take over while the active hosts cannot reach their queue', async (t) => {
  const { cluster, sim, tea } = await withStandby()
  cluster.queue.setFaults({ isAway: true })
  await sim.run(2_000)
  const error = await cluster.failure(cluster.at(2).get('tea', { timeout: 500 }).add())
  t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false, message: /cannot use their queue/ })
  cluster.queue.setFaults({})
  t.equal(await cluster.until(tea.add()), 2)
})

t.test('a standby host does not take over if the last host stops before its successor is ready', async (t) => {
  const { cluster, sim, tea } = await withStandby()
  await cluster.until(Promise.all([cluster.at(0).stop(), cluster.at(1).stop()]))
  const added = tea.add()
  await sim.run(200)
  const warnings = await captureWarnings(async () => {
    cluster.add()
    t.equal(await cluster.until(added), 2)
    await sim.run(3_000)
  })
  t.equal(await cluster.until(tea.add()), 3)
  t.notMatch(warnings.join(), `${cluster.members[3]!.peer.name} hosts no entities`)
})

t.test('a standby host does not take over during a deploy that overlaps a queue outage', async (t) => {
  for (const hasQueue of [true, false]) {
    const { cluster, sim, tea } = await withStandby(hasQueue)
    cluster.queue.setFaults({ isAway: true })
    cluster.add()
    await sim.run(500)
    await cluster.until(Promise.all([cluster.at(0).stop(), cluster.at(1).stop()]))
    const added = tea.add()
    await sim.run(3_000)
    cluster.queue.setFaults({})
    t.equal(await cluster.until(added), 2)
  }
})
