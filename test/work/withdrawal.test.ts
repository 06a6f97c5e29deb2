import t from 'tap'
import { Dispatcher } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

async function setUp(peers: number) {
  const sim = new Simulation({ peers, latencyMs: [20, 20] })
  const [work, ...others] = sim.peers.map((peer) => new Dispatcher(peer))
  await sim.run(1_000)
  return { sim, peer: sim.peers[0], work, others }
}

for (const count of [1, 200]) {
  t.test(`a process that ends right after a withdrawal loses none of ${count} answers`, async (t) => {
    const { sim, peer, work, others } = await setUp(2)
    const slow = () => new Promise((resolve) => peer.after(1_000, () => resolve('x'.repeat(20_000))))
    const withdraw = work.serve('slow', slow, { concurrency: count })
    await sim.run(500)
    const answers = Promise.allSettled(Array.from({ length: count }, () => others[0].request('slow')))
    await sim.run(500)
    void withdraw().then(() => sim.crash(0))
    await sim.run(10_000)
    t.equal((await answers).filter(({ status }) => status === 'fulfilled').length, count)
  })
}

t.test('a caller in the same process has its answer when a withdrawal resolves', async (t) => {
  const { sim, peer, work } = await setUp(1)
  const withdraw = work.serve('slow', () => new Promise((resolve) => peer.after(300, () => resolve('done'))))
  const answer = work.request('slow').catch(String)
  await sim.run(100)
  void withdraw().then(() => peer.stop())
  await sim.run(1_000)
  t.equal(await answer, 'done')
})

t.test('a caller that reads no answer does not hold a withdrawal past its grace', async (t) => {
  const { sim, peer, work, others } = await setUp(2)
  const withdraw = work.serve('slow', () => new Promise((resolve) => peer.after(300, () => resolve('done'))))
  await sim.run(500)
  const answer = others[0].request('slow')
  await sim.run(200)
  sim.pause(1, 2_000)
  const beganAt = sim.now()
  const tookMs = withdraw({ grace: 500 }).then(() => sim.now() - beganAt)
  await sim.run(3_000)
  t.strictSame([Math.round(await tookMs), await answer], [500, 'done'])
})

t.test('the first calls to a worker that stops go to another one', async (t) => {
  const { sim, peer, work, others } = await setUp(3)
  for (const each of [work, others[0]]) each.serve('add', (n: number) => n + 1)
  await sim.run(1_000)
  void peer.stop({ grace: 5_000 })
  const sums = Promise.all(
    [1, 2, 3, 4].map((n) => others[1].request('add', n, { select: 'round-robin' }).catch(String)),
  )
  await sim.run(5_000)
  t.strictSame(await sums, [2, 3, 4, 5])
})

t.test('a lone worker that has served nothing stops without a timer', async (t) => {
  const { sim, work } = await setUp(1)
  work.serve('echo', String)
  const beganAt = sim.now()
  await work.stop()
  t.equal(sim.now(), beganAt)
})
