import t from 'tap'
import { Dispatcher, type Withdraw } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'

async function setUp(peers: number) {
  const sim = new Simulation({ peers, latencyMs: [20, 20] })
  const [work, ...others] = sim.peers.map((peer) => new Dispatcher(peer))
  await sim.run(1_000)
  return { sim, peer: sim.peers[0], work, others }
}

for (const count of [1, 200]) {
  t.test(`a process that exits right after a withdrawal loses no responses (${count} in flight)`, async (t) => {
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

t.test('a caller in the same process has its response by the time a withdrawal resolves', async (t) => {
  const { sim, peer, work } = await setUp(1)
  const withdraw = work.serve('slow', () => new Promise((resolve) => peer.after(300, () => resolve('done'))))
  const answer = work.request('slow').catch(String)
  await sim.run(100)
  void withdraw().then(() => peer.stop())
  await sim.run(1_000)
  t.equal(await answer, 'done')
})

t.test('a stalled caller does not delay a withdrawal beyond its grace period', async (t) => {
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

t.test('calls from a first-time caller are rerouted if their worker is shutting down', async (t) => {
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

t.test('a worker that is alone in its cluster and was never called stops without waiting for a timer', async (t) => {
  const { sim, work } = await setUp(1)
  work.serve('echo', String)
  const beganAt = sim.now()
  await work.stop()
  t.equal(sim.now(), beganAt)
})

type Worker = Awaited<ReturnType<typeof setUp>> & { readonly withdraw: Withdraw }
type Stop = (worker: Worker) => Promise<unknown>

const grace = 20_000

const stopsAfterWithdrawal: Record<string, Stop> = {
  'peer.stop({ grace })': ({ peer }) => peer.stop({ grace }),
  'peer.stop({ grace }) with work.stop()': ({ peer, work }) => Promise.all([peer.stop({ grace }), work.stop()]),
  'work.stop(), then peer.stop({ grace })': ({ peer, work }) => work.stop().then(() => peer.stop({ grace })),
  'work.stop({ grace }), then peer.stop({ grace })': ({ peer, work }) =>
    work.stop({ grace }).then(() => peer.stop({ grace })),
  'an unawaited work.stop(), then peer.stop({ grace: 0 })': ({ peer, work }) =>
    Promise.all([work.stop(), peer.stop({ grace: 0 })]),
  'work.stop() alongside a second dispatcher, then peer.stop({ grace })': async ({ peer, work }) => {
    const second = new Dispatcher(peer)
    await work.stop()
    await Promise.all([peer.stop({ grace }), second.stop()])
  },
  'replacing the dispatcher, then peer.stop({ grace })': async ({ peer, work }) => {
    await work.stop()
    new Dispatcher(peer).workers('price')
    await peer.stop({ grace })
  },
}

t.test('an earlier service withdrawal does not slow down work.stop() or a later peer.stop()', async (t) => {
  const durations: number[] = []
  for (const withdraws of [true, false]) {
    const { sim, peer, work } = await setUp(2)
    const startedAt = sim.now()
    if (withdraws) await work.serve('price', String)()
    await work.stop()
    t.equal(sim.now(), startedAt)
    await sim.run(2_000)
    void peer.stop({ grace }).then(() => durations.push(sim.now() - startedAt))
    await sim.run(5_000)
  }
  t.ok(durations[0] < durations[1] + 50, durations.join(' and '))
})

for (const [name, stop] of Object.entries(stopsAfterWithdrawal)) {
  t.test(`no calls are lost when a withdrawal is immediately followed by ${name}`, async (t) => {
    const cluster = await setUp(3)
    const { sim, work, others } = cluster
    const [withdraw] = [work, others[0]].map((each) => each.serve('price', () => 'ok'))
    await sim.run(1_000)
    const outcomes: Promise<unknown>[] = []
    for (let n = 0; n < 100; n++) {
      outcomes.push(others[1].request('price', n, { select: 'round-robin' }).catch(({ code }) => code))
      if (n === 50) void withdraw().then(() => stop({ ...cluster, withdraw }))
      await sim.run(3)
    }
    await sim.run(5_000)
    t.strictSame([...new Set(await Promise.all(outcomes))], ['ok'])
  })
}

/** Stops a worker with `count` calls in flight, and kills its process as soon as `stop` resolves. */
async function stopDuringCalls(stop: Stop, slowDown: (sim: Simulation) => void, count = 100) {
  const cluster = await setUp(2)
  const { sim, peer, work, others } = cluster
  const page = () => new Promise((resolve) => peer.after(300, () => resolve(Buffer.alloc(30_000))))
  const withdraw = work.serve('page', page, { concurrency: count })
  await sim.run(500)
  const calls = Promise.allSettled(Array.from({ length: count }, () => others[0].request('page')))
  await sim.run(200)
  slowDown(sim)
  const startedAt = sim.now()
  let tookMs = Infinity
  void stop({ ...cluster, withdraw }).then(() => {
    tookMs = sim.now() - startedAt
    sim.crash(0, { silent: true })
  })
  await sim.run(40_000)
  return { delivered: (await calls).filter(({ status }) => status === 'fulfilled').length, tookMs }
}

const explicitStops: Record<string, Stop> = {
  'peer.stop({ grace })': ({ peer }) => peer.stop({ grace }),
  'work.stop({ grace })': ({ work }) => work.stop({ grace }),
  'work.stop({ grace }) during a withdrawal': ({ work, withdraw }) => Promise.all([withdraw(), work.stop({ grace })]),
}
const slowCallers: Record<string, (sim: Simulation) => void> = {
  blocked: (sim) => sim.pause(1, 10_000),
  'low-bandwidth': (sim) => sim.network.throttle(1, { receiveBytesPerSecond: 300_000 }),
}
const freeze = (sim: Simulation): void => sim.pause(1, 35_000)

for (const [name, stop] of Object.entries(explicitStops)) {
  for (const [kind, slowDown] of Object.entries(slowCallers)) {
    t.test(`${name} delivers all responses to a ${kind} caller`, async (t) => {
      const { delivered, tookMs } = await stopDuringCalls(stop, slowDown)
      t.equal(delivered, 100)
      t.ok(tookMs < 12_000, `${tookMs} ms`)
    })
  }

  t.test(`${name} stops waiting for a frozen caller when the grace period expires`, async (t) => {
    const { tookMs } = await stopDuringCalls(stop, freeze, 5)
    t.ok(tookMs < grace + 3_000, `${tookMs} ms`)
  })
}

t.test('a frozen caller delays shutdown only briefly if grace is not set or the response is small', async (t) => {
  for (const { tookMs } of [
    await stopDuringCalls(({ work }) => work.stop(), freeze, 5),
    await stopDuringCalls(({ withdraw }) => withdraw(), freeze, 5),
    await stopDuringCalls(({ peer }) => peer.stop({ grace }), freeze, 1),
  ]) {
    t.ok(tookMs < 6_000, `${tookMs} ms`)
  }
})
