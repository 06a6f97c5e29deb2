import t from 'tap'
import { defineEntity, Entities } from '../../lib/entities/index.js'
import type { Engine } from '../../lib/queue/engine.js'
import { Dispatcher, openQueue, Queue } from '../../lib/work/index.js'
import { Cluster, counter, keysOf, openedTwice, type Place } from './fixtures/cluster.js'
import { long } from '../fixtures/long.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { forEver } from '../work/fixtures/simulated.js'

for (const hasQueue of [true, false]) {
  const mode = hasQueue ? 'with a queue' : 'without a queue'

  t.test(`${mode}, an entity runs calls one at a time, in the order in which each peer made them`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue })
    const calls = [0, 1, 2].map((i) => Promise.all([1, 2, 3, 4].map(() => cluster.at(i).get('tea').add(10))))
    const results = await cluster.until(Promise.all(calls))
    t.strictSame(new Set(results.flat()), new Set(keysOf(12).map((_, i) => i + 1)))
    for (const own of results)
      t.strictSame(
        own,
        own.toSorted((a, b) => a - b),
      )
    t.equal(cluster.log.length, 1, 'it has opened once')
  })

  t.test(`${mode}, an idle entity closes, and reopens with its state`, async (t) => {
    const cluster = await Cluster.of((place) => counter(place, 600), { hasQueue, peers: 1 })
    const tea = cluster.at(0).get('tea')
    await cluster.until(tea.add())
    await cluster.sim.run(400)
    await cluster.until(tea.read())
    await cluster.sim.run(550)
    t.strictSame(cluster.at(0).stats, { open: 1, waiting: 0, listeners: 0, shards: 1 })
    await cluster.sim.run(100)
    t.equal(cluster.at(0).stats.open, 0)
    t.equal(await cluster.until(tea.add()), 2)
    t.strictSame(cluster.log, ['open tea 0', 'close tea 0', 'open tea 0'])
  })

  long(`${mode}, no call fails and no state change is lost during a rolling deploy under load`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue, peers: 3 })
    cluster.options = { hasQueue, entities: { host: false } }
    const { entities } = cluster.add()
    cluster.options = { hasQueue }
    await cluster.sim.run(200)
    const state = { isOn: true, slowestMs: 0 }
    const load = keysOf(12).map(async (key) => {
      for (let n = 1; state.isOn; n++) {
        const beganAt = cluster.sim.now()
        const result = await entities.get(key).add(20)
        if (result !== n) throw new Error(`${key} has returned ${result} for ${n}`)
        state.slowestMs = Math.max(state.slowestMs, cluster.sim.now() - beganAt)
      }
    })
    for (const { peer, work } of cluster.members.slice(0, 3)) {
      cluster.add()
      await cluster.sim.run(60)
      // Cover both shutdown paths: stopping the dispatcher first, and stopping only the peer.
      if (peer !== cluster.sim.peers[1]) await cluster.until(work.stop())
      await cluster.until(peer.stop())
    }
    state.isOn = false
    await cluster.until(Promise.all(load))
    t.strictSame(openedTwice(cluster.log), [])
    t.strictSame(cluster.sim.violations, [])
    t.ok(cluster.log.length >= 36, 'all have moved')
    t.ok(state.slowestMs < 250, `the slowest call took ${state.slowestMs} virtual ms`)
  })

  t.test(`${mode}, the entities of a killed peer fail over immediately`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue })
    const owner = await cluster.until(cluster.at(0).get('tea').where())
    const tea = cluster.at((owner + 1) % 3).get('tea')
    await cluster.until(tea.add())
    const running = tea.add(1_000)
    await cluster.sim.run(10)
    const killedAt = cluster.sim.now()
    cluster.sim.crash(owner)
    t.match(await cluster.failure(running), { code: 'ERR_PEER_LOST', maybeExecuted: true })
    t.equal(await cluster.until(tea.add()), hasQueue ? 2 : 1)
    t.ok(cluster.sim.now() - killedAt < 100)
  })
}

t.test('a peer can restart and host entities again after its shutdown timed out', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 2 })
  const { peer, entities } = cluster.members[0]!
  await cluster.until(entities.get('tea').add())
  cluster.queue.setFaults({ latencyMs: [20, 50] })
  const calls = Promise.allSettled(keysOf(20).map((key) => entities.get(key).add(5_000)))
  await cluster.sim.run(200)
  await cluster.until(peer.stop({ timeoutMS: 100 }))
  t.ok((await cluster.until(calls)).every(({ status }) => status === 'rejected'))
  await t.rejects(entities.get('tea').add(), { code: 'ERR_STOPPED' })
  cluster.queue.setFaults({})
  peer.start()
  await cluster.sim.run(500)
  await cluster.until(cluster.at(1).stop({ grace: 0 }))
  t.equal(await cluster.until(entities.get('tea').add()), 2)
  t.strictSame(cluster.sim.violations, [])
})

t.test("a peer that doesn't host entities leaves no timer if it stops right after its dispatcher", async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, hasQueue: false, entities: { host: false } })
  const { peer, work } = cluster.members[0]!
  await work.stop({ grace: 10_000 })
  await peer.stop()
  await cluster.sim.run(1)
  t.strictSame(cluster.sim.violations, [])
})

for (const otherWorkMs of [0, 300, 4_000]) {
  t.test(`after a hung method, a close hook finishes in a plain stop that waits ${otherWorkMs} ms`, async (t) => {
    const define = ({ sleep, note }: Place) =>
      defineEntity('room', { methods: { hang: forEver }, close: () => sleep(500).then(() => note('closed')) })
    const cluster = await Cluster.of(define, { peers: 1 })
    const { peer, work, entities } = cluster.members[0]!
    work.serve('other', () => new Promise((resolve) => peer.after(otherWorkMs + 100, () => resolve(0))))
    const calls = Promise.allSettled([entities.get('a').hang(), work.request('other')])
    await cluster.sim.run(100)
    await captureWarnings(() => peer.stop())
    t.strictSame(cluster.log, ['closed'])
    await calls
  })
}

t.test('a call waits until some peer hosts the entity type, and fails if that host lacks the method', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1, entities: { host: false } })
  const error = await cluster.failure(cluster.at(0).get('tea', { timeout: 100 }).add())
  t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false, message: /no live peer hosts counter/ })
  const call = cluster.at(0).get('tea').read()
  const older = defineEntity('counter', { methods: { read: () => 'older' } })
  t.ok(new Entities(new Dispatcher(cluster.sim.add()), older))
  t.equal(await cluster.until(call), 'older')
  const lacking = { code: 'ERR_NO_WORKER', maybeExecuted: false, message: /no method "add"/ }
  t.match(await cluster.failure(cluster.at(0).get('tea').add()), lacking)
})

t.test("a delayed job works as an entity timer, even if the entity's host crashes", async (t) => {
  const cluster = await Cluster.of(counter, { peers: 2 })
  for (const { work, entities } of cluster.members) {
    work.serve('wake', (key: string) => entities.get(key).add(), { durable: true })
  }
  const owner = await cluster.until(cluster.at(0).get('tea').where())
  const token = await cluster.until(cluster.members[owner]!.work.enqueue('wake', 'tea', { delay: 200 }))
  cluster.sim.crash(owner)
  t.equal(await cluster.until(cluster.members[1 - owner]!.work.outcome(token)), 1)
})

t.test('a close hook can enqueue a delayed job while its dispatcher is stopping', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 2 })
  const { work } = cluster.members[0]!
  const close = () => work.enqueue('wake', 'tea', { delay: 200 })
  await cluster.until(new Entities(work, defineEntity('alarm', { close, methods: { set: () => 0 } })).get('tea').set())
  await cluster.until(work.stop())
  t.strictSame(cluster.errors, [])
  t.match(await cluster.until(cluster.members[1]!.work.queues()), [{ name: 'wake' }])
})

t.test('rejects invalid arguments with a descriptive error', async (t) => {
  const cluster = await Cluster.of(counter, { peers: 1 })
  const { work, entities } = cluster.members[0]!
  const type = defineEntity('counter', { methods: { read: () => 0 } })
  t.throws(() => new Entities(work, type), { code: 'ERR_BUSY', message: /already hosted on this peer/ })
  t.throws(() => new Entities(work, { name: 'counter' }), { code: 'ERR_OPTION', message: /defineEntity/ })
  t.throws(() => new Entities(cluster.sim.peers[0] as never, type), { code: 'ERR_OPTION', message: /a Dispatcher/ })
  t.throws(() => new Entities(work, type, { leaseMS: 5 }), { code: 'ERR_OPTION', message: /leaseMS/ })
  for (const key of ['', 7, '\ud800', 'ü'.repeat(257)]) t.throws(() => entities.get(key as string), { code: 'ERR_KEY' })
  t.throws(() => entities.get('a', { timeout: -1 }), { code: 'ERR_OPTION' })
  t.equal(await cluster.until(entities.get('ü'.repeat(256)).add()), 1)
  const { engine } = await openQueue('memory:')
  const queue = new Queue('amqp://broker', Object.create(engine, { values: { value: undefined } }) as Engine)
  const rabbit = new Dispatcher(cluster.sim.add(), { queue })
  t.throws(() => new Entities(rabbit, type), { code: 'ERR_OPTION', message: /an entity host requires a queue / })
  t.ok(new Entities(rabbit, type, { host: false }))
})
