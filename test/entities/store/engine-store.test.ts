import t from 'tap'
import { defineEntity, type EntitiesOptions } from '../../../lib/entities/index.js'
import { Cluster, counter, keysOf, openedTwice } from '../fixtures/cluster.js'
import { long } from '../../fixtures/long.js'

/**
 * Creates three peers with a short lease, and a counter entity whose value is 1. The returned `tea` stub calls that
 * entity from a peer that isn't its owner.
 */
async function owned(entities: EntitiesOptions = { leaseMS: 1_000 }) {
  const cluster = await Cluster.of(counter, { entities })
  const owner = await cluster.until(cluster.at(0).get('tea').where())
  const other = (owner + 1) % 3
  const tea = cluster.at(other).get('tea')
  await cluster.until(tea.add())
  return { cluster, sim: cluster.sim, owner, other, tea }
}

t.test('an unresponsive peer loses its entities, and the next owner has a higher fencing token', async (t) => {
  const { cluster, sim, owner, tea } = await owned()
  const token = await cluster.until(tea.token())
  sim.crash(owner, { silent: true })
  t.match(await cluster.failure(tea.add()), { code: 'ERR_PEER_LOST' })
  t.equal(await cluster.until(tea.add()), 2)
  t.ok((await cluster.until(tea.token())) > token)
})

t.test('with waitForLease, a killed peer keeps its entities until its lease expires', async (t) => {
  const { cluster, sim, owner, other, tea } = await owned({ leaseMS: 1_000, waitForLease: true })
  sim.crash(owner)
  await sim.run(20)
  const early = cluster.at(other).get('tea', { timeout: 700 })
  t.match(await cluster.failure(early.add()), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  t.equal(await cluster.until(tea.add()), 2)
})

t.test('a peer that restarts on the same address does not wait for its previous lease to expire', async (t) => {
  const { cluster, sim, owner, other } = await owned({})
  cluster.install(sim.restart(owner))
  await sim.run(50)
  t.equal(await cluster.until(cluster.at(other).get('tea', { timeout: 200 }).add()), 2)
})

t.test('an owner that stalled past its lease neither stores changes nor returns results', async (t) => {
  const { cluster, sim, owner, tea } = await owned()
  const stale = cluster.at(owner).get('tea').add(100)
  stale.catch(() => undefined)
  await sim.run(10)
  sim.pause(owner, 12_000)
  const waiting = tea.read()
  await sim.run(4_000)
  t.strictSame(await cluster.until(Promise.all([tea.add(), tea.add()])), [2, 3])
  t.match(await cluster.failure(stale), { code: 'ERR_PEER_LOST', maybeExecuted: true })
  t.equal(await cluster.until(waiting), 3, 'a call that waited at the old owner follows the entity')
  await sim.run(2_000)
  t.equal(await cluster.until(cluster.at(owner).get('tea').read()), 3)
})

t.test('entities do not move during a partition between peers', async (t) => {
  const { cluster, sim, owner, other, tea } = await owned()
  sim.partition([owner])
  await cluster.failure(tea.read())
  const across = cluster.at(other).get('tea', { timeout: 3_000 })
  t.match(await cluster.failure(across.add()), { code: 'ERR_TIMEOUT', maybeExecuted: false })
  t.equal(await cluster.until(cluster.at(owner).get('tea').add()), 2)
  sim.heal()
  t.equal(await cluster.until(tea.add()), 3)
  t.equal(cluster.log.length, 1)
})

t.test('a peer that cannot reach the queue closes its entities before they fail over', async (t) => {
  const { cluster, sim, owner, tea } = await owned()
  const own = cluster.queue.of(sim.peers[owner]!)
  own.setFaults({ isAway: true })
  await sim.run(900)
  t.equal(cluster.at(owner).stats.open, 0)
  t.equal(await cluster.until(tea.add()), 2)
  own.setFaults({})
  await sim.run(500)
  t.equal(await cluster.until(tea.where()), owner)
  t.strictSame(openedTwice(cluster.log), [])
  const leases = await cluster.until(cluster.queue.engine.values!.all('entities/counter/leases'))
  t.equal(leases.size, 3, 'the old lease is gone')
})

t.test('with a flaky engine, each successful call is applied once, and missed events are reported', async (t) => {
  const { cluster } = await owned()
  const heard = await cluster.listen(0, 'key 0')
  cluster.queue.setFaults({ failures: 0.2, latencyMs: [0, 3] })
  const count = async (key: string): Promise<number> => {
    let [last, doubtful, failures] = [0, 0, 0]
    for (let i = 0; i < 20; i++) {
      const [outcome] = await Promise.allSettled([
        cluster
          .at(i % 3)
          .get(key)
          .add(),
      ])
      if (outcome.status === 'rejected') [doubtful, failures] = [doubtful + 1, failures + 1]
      else if (outcome.value > last && outcome.value <= last + 1 + doubtful) [last, doubtful] = [outcome.value, 0]
      else throw new Error(`${key} has returned ${outcome.value} after ${last} and ${doubtful} failures`)
    }
    return failures
  }
  const failures = await cluster.until(Promise.all(keysOf(5).map(count)))
  t.ok(failures.every((each) => each > 0 && each < 20))
  const jumps = heard.filter(
    (n, i) => typeof n === 'number' && heard[i - 1] !== 'missed' && n !== Number(heard[i - 1] ?? 0) + 1,
  )
  t.strictSame(jumps, [])
  t.ok(heard.includes('missed'))
})

t.test('the timeout error mentions the queue when no host can reach it', async (t) => {
  const { cluster, sim, other } = await owned()
  cluster.queue.setFaults({ isAway: true })
  await sim.run(2_000)
  const error = await cluster.failure(cluster.at(other).get('tea', { timeout: 100 }).add())
  t.match(error, { code: 'ERR_TIMEOUT', maybeExecuted: false, message: /hosts of counter cannot use their queue/ })
})

long('a backlog of large state writes does not cause the lease to expire', async (t) => {
  const text = () =>
    defineEntity('text', {
      state: () => '',
      methods: { fill: (entity) => (entity.state += 'x'.repeat(200_000)).length },
    })
  const cluster = await Cluster.of(text, { peers: 1, entities: { host: false } })
  const peer = cluster.sim.peers[0]!
  const queue = cluster.queue.of(peer)
  const values = queue.engine.values!
  const replace = values.replace.bind(values)
  // Perform the writes sequentially, at 2 MB/s.
  let written = Promise.resolve()
  values.replace = async (group, key, revision, bytes) => {
    await (written = written.then(() => new Promise((resolve) => peer.after((bytes?.length ?? 0) / 2_000, resolve))))
    return replace(group, key, revision, bytes)
  }
  cluster.options = {}
  const fillAll = (entities: ReturnType<typeof cluster.at>) =>
    cluster.until(Promise.all(keysOf(60).map((key) => entities.get(key).fill())))
  const { entities } = cluster.install(peer, queue)
  t.strictSame(new Set(await fillAll(entities)), new Set([200_000]))
  await cluster.until(entities.stop())
  t.strictSame(new Set(await fillAll(cluster.install(peer, queue).entities)), new Set([400_000]), 'opening writes too')
})
