import t from 'tap'
import { Cluster, counter, keysOf, openedTwice } from './fixtures/cluster.js'

for (const hasQueue of [true, false]) {
  const mode = hasQueue ? 'with a queue' : 'without a queue'

  t.test(`${mode}, an entity runs the calls of all peers one at a time, those of one peer in order`, async (t) => {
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

  t.test(`${mode}, an idle entity closes, and opens again with its state`, async (t) => {
    const cluster = await Cluster.of(counter, { hasQueue, peers: 1 })
    const tea = cluster.at(0).get('tea')
    await cluster.until(tea.add())
    await cluster.sim.run(40_000)
    await cluster.until(tea.read())
    await cluster.sim.run(59_000)
    t.strictSame(cluster.at(0).stats, { open: 1, waiting: 0, listeners: 0, shards: 1 })
    await cluster.sim.run(2_000)
    t.equal(cluster.at(0).stats.open, 0)
    t.equal(await cluster.until(tea.add()), 2)
    t.strictSame(cluster.log, ['open tea 0', 'close tea 0', 'open tea 0'])
  })

  t.test(`${mode}, replacing all peers under load fails no call and loses no change`, async (t) => {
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
      // the dispatcher stops first, or the peer alone
      if (peer !== cluster.sim.peers[1]) await cluster.until(work.stop())
      await cluster.until(peer.stop())
    }
    state.isOn = false
    await cluster.until(Promise.all(load))
    t.strictSame(openedTwice(cluster.log), [])
    t.ok(cluster.log.length >= 36, 'all have moved')
    t.ok(state.slowestMs < 250, `the slowest call took ${state.slowestMs} virtual ms`)
  })

  t.test(`${mode}, the entities of a killed peer pass on at once`, async (t) => {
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
