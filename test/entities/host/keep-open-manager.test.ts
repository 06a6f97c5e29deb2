import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import { getGroupNames } from '../../../lib/entities/store/formats.js'
import { long } from '../../fixtures/long.js'
import { Cluster, counter, keysOf, type Place } from '../fixtures/cluster.js'

const keys = keysOf(400)

long('reopening many keepOpen entities on a slow engine does not starve other calls or repeat queries', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, entities: { leaseMS: 1_000 } })
  await cluster.until(Promise.all(keys.map((key) => cluster.at(0).get(key).keep(true))))
  const peer = cluster.sim.restart(0)
  const values = cluster.valuesOf(peer)
  let [last, unanswered, most] = [Promise.resolve(), 0, 0]
  const lists: string[] = []
  // Simulate a slow engine that handles one request at a time, at 100 per second. Lease requests aren't delayed.
  for (const name of ['get', 'replace', 'keys'] as const) {
    const call = values[name].bind(values) as (group: string, ...rest: unknown[]) => Promise<never>
    values[name] = async (group: string, ...rest: unknown[]) => {
      if (group.includes('/kept/') && name === 'keys') lists.push(group)
      if (group.endsWith('/leases')) return call(group, ...rest)
      most = Math.max(most, ++unanswered)
      await (last = last.then(() => new Promise((resolve) => peer.after(10, resolve))))
      unanswered--
      return call(group, ...rest)
    }
  }
  const { entities } = cluster.install(peer)
  await cluster.sim.run(2_000)
  t.equal(await cluster.until(entities.get('other', { timeout: 12_000 }).add()), 1)
  t.ok(entities.stats.open < keys.length)
  await cluster.sim.run(20_000)
  t.equal(entities.stats.open, keys.length + 1)
  t.equal(new Set(lists).size, lists.length)
  t.ok(most < 140, `${most} requests at a time`)
})

t.test('hung open hooks do not keep other keepOpen entities from reopening', async (t) => {
  let hangs = false
  const define = ({ note }: Place) =>
    defineEntity('device', {
      open: ({ key }) => (hangs && key !== 'tea' ? new Promise(() => undefined) : note(key)),
      methods: { keep: (entity) => entity.keepOpen() },
    })
  const cluster = await Cluster.of(define, { peers: 1 })
  await cluster.until(Promise.all([...keys, 'tea'].map((key) => cluster.at(0).get(key).keep())))
  ;[hangs, cluster.log.length] = [true, 0]
  cluster.install(cluster.sim.restart(0))
  await cluster.sim.run(1_000)
  t.strictSame(cluster.log, ['tea'])
})

t.test('the next host does not reopen an entity that was deleted or had keepOpen turned off', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const entities = cluster.at(0)
  const few = keys.slice(0, 4)
  await cluster.until(Promise.all(few.map((key) => entities.get(key).keep(true))))
  await cluster.sim.run(6_000)
  await cluster.until(
    Promise.all([entities.get(few[0]!).keep(false), entities.get(few[1]!).remove(), entities.delete(few[2]!)]),
  )
  await cluster.sim.run(6_000)
  t.equal((await cluster.until(cluster.valuesOf(0).all(getGroupNames('counter').keptShards))).size, 1)
  const next = cluster.install(cluster.sim.restart(0)).entities
  await cluster.sim.run(1_000)
  t.match(next.stats, { open: 1, shards: 1 })
})
