import t from 'tap'
import { long } from '../../fixtures/long.js'
import { Cluster } from '../fixtures/cluster.js'
import { fail, ringOf } from '../fixtures/failures.js'

for (const [size, count, seeds, test] of [
  [12, 3, 10, t.test],
  [12, 5, 10, long],
  [24, 12, 40, long],
] as const) {
  // About one run in ten takes longer than 3 seconds, depending on the timing of the heartbeats.
  void test(`survivors detect in about 3 s that ${count} ring neighbors out of ${size} peers are silent`, async (t) => {
    const times = Array.from({ length: seeds }, (_, i) => {
      const cluster = Cluster.formed(size, {}, i + 1)
      cluster.run(10_000)
      return fail(cluster, ringOf(cluster).slice(0, count), 'silence')
    })
    const prompt = times.filter((ms) => ms <= 3_000)
    t.ok(prompt.length >= 0.8 * seeds && Math.max(...times) <= 4_000, `${times.join(', ')} ms`)
  })
}

t.test('backup observers confirm a suspicion when a peer has only one observer left', async (t) => {
  const cluster = Cluster.formed(12)
  const ring = ringOf(cluster)
  const ms = fail(
    cluster,
    [0, 2, 3, 4].map((i) => ring[i]!),
    'silence',
  )
  t.ok(ms <= 3_000, `${ms} ms`)
})

t.test('ring neighbors survive a simultaneous stall of 1.75 seconds, regardless of when it starts', async (t) => {
  const cluster = Cluster.formed(12)
  const ring = ringOf(cluster)
  for (let i = 0; i < 20; i++) {
    for (let k = 0; k < 5; k++) ring[(i + k) % 12]!.stalledUntil = cluster.now + 1_750
    cluster.run(4_000 + 50 * i)
  }
  t.same(
    cluster.peers.flatMap((peer) => peer.reported('peer:stop')),
    [],
  )
})

t.test('an isolated peer does not act as a backup observer', async (t) => {
  const cluster = Cluster.formed(20)
  const one = cluster.peers[3]!
  one.silent = true
  cluster.run(2_600)
  t.ok(one.reported('suspected').length <= 5, 'it suspects the four that it observes, and at most a partner')
})
