import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { seeded } from '../../fixtures/long.js'
import { Cluster } from '../fixtures/cluster.js'
import { fail, ringOf } from '../fixtures/failures.js'
import { formed, range, runUntil } from '../fixtures/narrow.js'

for (const [size, count] of [
  [12, 5],
  [12, 11],
  [30, 29],
] as const) {
  t.test(`all survivors detect within 20 ms that ${count} ring neighbors out of ${size} peers crashed`, async (t) => {
    const cluster = Cluster.formed(size)
    cluster.run(10_000)
    t.ok(fail(cluster, ringOf(cluster).slice(0, count), 'crash') <= 20)
  })
}

t.test('all survivors detect each crash when five ring neighbors crash one by one, outermost first', async (t) => {
  const cluster = Cluster.formed(16)
  const ring = ringOf(cluster)
  for (const i of [0, 4, 1, 3, 2]) t.ok(fail(cluster, [ring[i]!], 'crash') <= 20, `position ${i}`)
})

t.test('all survivors detect the crash of a peer whose ring neighbors have just left', async (t) => {
  const cluster = Cluster.formed(16)
  const ring = ringOf(cluster)
  for (const i of [0, 1, 3, 4]) {
    ring[i]!.leave()
    cluster.run(5)
  }
  t.ok(fail(cluster, [ring[2]!], 'crash') <= 50)
})

t.test('after a crash, each survivor returns to four connections', async (t) => {
  const cluster = Cluster.formed(20)
  fail(cluster, ringOf(cluster).slice(0, 6), 'crash')
  cluster.run(2_000)
  t.same(new Set(cluster.peers.filter(({ up }) => up).map(({ links }) => links.length)), new Set([4]))
})

t.test('a call is not lost on a stale connection to a peer that lost power and restarted', async (t) => {
  const sim = new Simulation({ peers: 12, seed: 1 })
  const serve = (peer: Telepathine): unknown => new Dispatcher(peer).serve('echo', (input) => input)
  const [worker, ...others] = sim.peers as [Telepathine, ...Telepathine[]]
  const callers = others.map((peer) => new Dispatcher(peer))
  const callAll = async (): Promise<unknown[]> => {
    await sim.run(5_000)
    const answers = callers.map((caller) => caller.request('echo', 'answer').catch((error: unknown) => error))
    await sim.run(3_000)
    return [...new Set(await Promise.all(answers))]
  }
  serve(worker)
  t.strictSame(await callAll(), ['answer'])
  sim.crash(0, { silent: true })
  serve(sim.restart(0))
  t.strictSame(await callAll(), ['answer'])
})

for (const leavers of [1, 2]) {
  seeded(`${leavers} of ${leavers + 1} peers hand off their counters over a slow link`, 5, async (t, seed) => {
    const sim = await formed(t, { peers: leavers + 1, seed })
    const [reader, ...others] = sim.peers as [Telepathine, ...Telepathine[]]
    sim.partition([0])
    for (const i of range(300)) others[i % leavers]!.counter(`views ${i}`).add(100)
    await sim.run(8_000)
    sim.heal()
    sim.network.throttle(0, { receiveBytesPerSecond: 10_000 })
    while (!others.every((peer) => peer.livePeers().includes(reader.name))) await sim.run(10)
    let stopped = 0
    for (const peer of others) void peer.stop().then(() => stopped++)
    await runUntil(sim, () => stopped === leavers)
    t.equal(reader.counterNames().length, 300)
  })
}

seeded(
  'a shutdown handoff succeeds even if its first message takes longer than the initial timeout',
  3,
  async (t, seed) => {
    const sim = await formed(t, { peers: 2, seed })
    const [reader, leaver] = sim.peers as [Telepathine, Telepathine]
    sim.partition([1])
    leaver.map('m').set('large', 'x'.repeat(75_000))
    await sim.run(8_000)
    sim.heal()
    sim.network.throttle(0, { receiveBytesPerSecond: 20_000 })
    while (leaver.livePeers().length === 0) await sim.run(10)
    await leaver.stop()
    t.ok(reader.map('m').has('large'))
  },
)
