/** Tests how accurately callers track the free slots of workers. */
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { type CallOptions, Dispatcher } from '../../../lib/work/index.js'
import { ServiceRegistry } from '../../../lib/work/routing/service-registry.js'
import { Simulation } from '../../../simulation/index.js'

/** Creates a cluster in which peers 0 and 1 serve `resize` with four slots each. The other peers are only callers. */
async function setting() {
  const sim = new Simulation({ peers: 4 })
  const work = sim.peers.map((peer) => new Dispatcher(peer)) as [Dispatcher, Dispatcher, Dispatcher, Dispatcher]
  const later = (index: number, ms: number) =>
    new Promise((resolve) => sim.peers[index]!.after(ms, () => resolve(index)))
  for (const index of [0, 1]) work[index]!.serve('resize', () => later(index, 100), { concurrency: 4 })
  await sim.run(2_000)
  /**
   * Makes eight calls, one for each slot in the cluster. Returns how many of these calls each worker completed without
   * queueing.
   */
  const fill = async (caller: Dispatcher, options: CallOptions = {}): Promise<number[]> => {
    const answered = [0, 0]
    for (let i = 0; i < 8; i++) {
      void caller.request<number>('resize', null, options).then((index) => answered[index]!++)
      await sim.run(5)
    }
    await sim.run(110)
    return [...answered]
  }
  return { sim, work, later, fill }
}

t.test('a worker resumes routing calls to itself after a burst of calls', async (t) => {
  const { sim, work, fill } = await setting()
  for (let i = 0; i < 4; i++) void work[0].request('resize')
  for (let i = 0; i < 60; i++) void work[1].request('resize')
  await sim.run(10_000)
  t.strictSame(await fill(work[0]), [4, 4])
})

for (const [whose, opener, afterMs] of [
  ['its own', 2, 10],
  ["another caller's", 3, 2_000],
] as const) {
  t.test(`a caller uses a worker's free slots even while ${whose} idle streams are open on that worker`, async (t) => {
    const { sim, work, fill } = await setting()
    work[0].serve('news', async function* () {
      yield 'hello'
      await new Promise(() => undefined)
    })
    await sim.run(2_000)
    for (let i = 0; i < 20; i++) void work[opener].stream('news').next()
    await sim.run(afterMs)
    t.strictSame(await fill(work[2]), [4, 4])
    t.strictSame(await fill(work[2], { probe: 2 }), [4, 4], 'with probes')
    await sim.run(2_000)
    t.strictSame(await fill(work[0]), [4, 4], 'the worker as its own caller')
  })
}

t.test("entity calls and idle entity listeners do not make a worker's free slots look busy", async (t) => {
  const { sim, work, later, fill } = await setting()
  const Room = defineEntity('room', { state: () => ({}), methods: { wait: (_, ms: number) => later(0, ms) } })
  const rooms = work.map((each, index) => new Entities(each, Room, { host: index === 0 }))
  const waitIn = (caller: number, count: number, ms: number): void => {
    for (let i = 0; i < count; i++) void rooms[caller]!.get(`room ${i}`).wait(ms)
  }
  await sim.run(2_000)
  waitIn(3, 20, 0)
  await sim.run(12_000)
  // Give peer 2 a stale load value. The reply to its call reports a load that includes peer 3's 20 calls, which then
  // finish before the worker's next load advertisement is due.
  waitIn(2, 1, 10)
  waitIn(3, 20, 20)
  await sim.run(2_000)
  t.strictSame(await fill(work[2]), [4, 4], 'after a burst')
  for (let i = 0; i < 20; i++) rooms[3]!.listen(`room ${i}`)
  await sim.run(2_000)
  t.strictSame(await fill(work[2]), [4, 4], 'alongside listeners')
})

t.test('the last 1,000 services that a peer withdrew stay known once it has stopped', async (t) => {
  const registry = new ServiceRegistry(() => undefined)
  registry.setAlive('a', true)
  for (let i = 0; i <= 1_000; i++) {
    registry.offer('a', `service ${i}`, { version: undefined, concurrency: 1, tags: [], durable: false })
    registry.offer('a', `service ${i}`, undefined)
  }
  t.notOk(registry.knows('service 1'), 'a running peer withdrew it deliberately')
  registry.setAlive('a', false)
  t.strictSame([registry.knows('service 0'), registry.knows('service 1')], [false, true])
})
