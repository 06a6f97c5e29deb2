import t from 'tap'
import { defineEntity } from '../../../lib/entities/index.js'
import { getGroupNames } from '../../../lib/entities/store/formats.js'
import { Cluster, counter } from '../fixtures/cluster.js'

t.test("a listener gets only its entity's events, and onMissed is called when the entity moves", async (t) => {
  const cluster = await Cluster.of(counter)
  cluster.options = { entities: { host: false } }
  const { entities, work } = cluster.add()
  await cluster.sim.run(10)
  const heard = await cluster.listen(3, 'tea')
  t.strictSame(cluster.log, [], 'it opens no entity')
  const tea = entities.get('tea')
  await cluster.until(Promise.all([tea.add(), entities.get('coffee').add(), tea.add()]))
  await cluster.until(cluster.members[await cluster.until(tea.where())]!.work.stop())
  await cluster.until(tea.add())
  cluster.sim.crash(await cluster.until(tea.where()))
  await cluster.sim.run(100)
  await cluster.until(tea.add())
  await cluster.until(work.stop())
  t.strictSame(heard, [1, 2, 'missed', 3, 'missed', 4, 'end'])
})

t.test("once a listener has connected, a late write by the entity's previous owner is rejected", async (t) => {
  const cluster = await Cluster.of(counter)
  const values = cluster.queue.engine.values!
  const { states } = getGroupNames('counter')
  await cluster.until(cluster.at(0).get('tea').add())
  const owner = await cluster.until(cluster.at(0).get('tea').where())
  const { revision, bytes } = (await cluster.until(values.get(states, 'tea')))!
  const other = (owner + 1) % 3
  cluster.sim.crash(owner)
  const heard = await cluster.listen(other, 'tea')
  t.equal(await cluster.until(values.replace(states, 'tea', revision, bytes)), undefined, 'its write arrives late')
  await cluster.until(cluster.at(other).get('tea').add())
  await cluster.listen(other, 'tea')
  t.equal(await cluster.until(cluster.at(other).get('tea').add()), 3, 'a listener does not fence the present owner')
  await cluster.sim.run(10)
  t.strictSame(heard, [2, 3])
})

t.test('a listener stops when its signal is aborted or return() is called, even before it has connected', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const entities = cluster.at(0)
  const controller = new AbortController()
  const heard = await cluster.listen(0, 'tea', { signal: controller.signal })
  const events = entities.listen('tea')
  const next = events.next()
  await cluster.until(events.ready)
  t.equal(entities.stats.listeners, 2)
  controller.abort()
  await events.return()
  t.match(await cluster.until(next), { done: true })
  await entities.listen('tea').return()
  await t.rejects(entities.listen('tea', { signal: controller.signal }).ready, { code: 'ERR_ABORTED' })
  await cluster.sim.run(10)
  t.strictSame(heard, ['ERR_ABORTED'])
  t.equal(entities.stats.listeners, 0)
})

t.test('a listener that falls too far behind skips events, then receives new ones again', async (t) => {
  const cluster = await Cluster.of(
    ({ sleep }) =>
      defineEntity('feed', {
        methods: {
          later: (entity) => void sleep(10).then(() => entity.emit('later')),
          flood: (entity) => entity.emit('x'.repeat(6 << 20)),
        },
      }),
    { peers: 1 },
  )
  const feed = cluster.at(0).get('a')
  const seen: unknown[] = []
  const events = cluster.at(0).listen('a', { onMissed: () => (seen.push('missed'), feed.later()) })
  await cluster.until(Promise.all([feed.flood(), feed.flood(), feed.flood(), feed.flood()]))
  const read = async (): Promise<void> => {
    for await (const event of events) if (seen.push((event as string).slice(0, 5)) > 0 && event === 'later') break
  }
  await cluster.until(read())
  t.strictSame(seen, ['xxxxx', 'xxxxx', 'xxxxx', 'missed', 'later'])
})
