import t from 'tap'
import { getPeerPort } from '../../../lib/peer/port.js'
import { createFrameHeader, toWireIncarnation } from '../../../lib/work/wire/frame.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Crew } from '../fixtures/crew.js'

const dayMs = 86_400_000

/** Creates a cluster in which peer 1 has a call in flight to peer 0. */
async function calling() {
  const crew = await Crew.of(2)
  const serve = (work: Dispatcher): void => {
    work.serve('echo', (value) => value)
    work.serve('stuck', () => new Promise(() => undefined))
  }
  serve(crew.work(0))
  await crew.sim.run(100)
  await crew.value(crew.work(1).request('echo'))
  const stuck = crew.watch(crew.work(1).request('stuck'))
  await crew.sim.run(100)
  const restart = async (skewMs: number): Promise<Dispatcher> => {
    crew.sim.skewClock(0, skewMs)
    await crew.peer(0).stop({ grace: 0 })
    const work = new Dispatcher(crew.sim.restart(0))
    serve(work)
    await crew.sim.run(5_000)
    return work
  }
  return { crew, stuck, restart }
}

for (const days of [24, 26, 49, 50, 80, -1, -30]) {
  t.test(`calls work in both directions after a peer restarts with its clock shifted by ${days} days`, async (t) => {
    const { crew, stuck, restart } = await calling()
    crew.work(1).serve('back', () => 'back')
    const work = await restart(days * dayMs)
    t.equal(stuck.error?.code, 'ERR_PEER_LOST')
    t.equal(await crew.value(crew.work(1).request('echo', 'ok', { timeout: 1_000 })), 'ok')
    t.equal(await crew.value(work.request('back', 0, { timeout: 1_000 })), 'back')
  })
}

t.test("a late frame from a peer's previous incarnation does not fail calls to its new incarnation", async (t) => {
  for (const days of [0, 30]) {
    const { crew, restart } = await calling()
    const late = createFrameHeader(toWireIncarnation(getPeerPort(crew.peer(0)).incarnation), 0)
    await restart(days * dayMs)
    await crew.value(crew.work(1).request('echo', 0, { timeout: 1_000 }))
    const call = crew.watch(crew.work(1).request('echo', 'ok', { timeout: 1_000 }))
    getPeerPort(crew.peer(1)).frame(late, crew.name(0))
    t.equal(await crew.value(call), 'ok')
  }
})

t.test("a late notice that a peer's previous incarnation has stopped does not fail calls to the new one", async (t) => {
  const { crew, restart } = await calling()
  await restart(0)
  await crew.value(crew.work(1).request('echo', 0, { timeout: 1_000 }))
  const call = crew.watch(crew.work(1).request('echo', 'ok', { timeout: 1_000 }))
  const peer = crew.name(0)
  getPeerPort(crew.peer(1)).notices([
    { kind: 'peer:stop', peer, reason: 'failed' },
    { kind: 'peer:start', peer },
  ])
  t.equal(await crew.value(call), 'ok')
})

t.test('a simulated dispatcher waits for its callers during shutdown, like a real one', async (t) => {
  const crew = await Crew.of(3)
  crew.work(1).serve('name', () => 'worker')
  await crew.sim.run(100)
  await crew.value(crew.work(0).request('name'))
  crew.sim.pause(0, 300)
  const { tookMs } = await crew.settles(crew.work(1).stop())
  t.ok(tookMs >= 400 && tookMs < 450, `${tookMs} ms: the stall, and 100 ms without calls`)
})

t.test('shutdown waits for a stalled caller for at most 5 s, or less if the grace period is shorter', async (t) => {
  for (const [stallMs, grace, fromMs, toMs] of [
    [4_000, 30_000, 4_000, 4_200],
    [60_000, 30_000, 5_000, 5_200],
    [60_000, 1_500, 1_500, 1_700],
  ] as const) {
    const crew = await Crew.of(3)
    crew.work(1).serve('name', () => 'worker')
    await crew.sim.run(100)
    await crew.value(crew.work(0).request('name'))
    crew.sim.pause(0, stallMs)
    const { tookMs } = await crew.settles(crew.work(1).stop({ grace }))
    t.ok(tookMs >= fromMs && tookMs < toMs, `${tookMs} ms`)
  }
})

t.test("a worker's shutdown loses no calls from a stalled peer that has never called it before", async (t) => {
  const crew = await Crew.of(4)
  for (const at of [1, 3]) crew.work(at).serve('name', () => 'worker')
  await crew.sim.run(3_000)
  await crew.value(crew.work(0).request('name', null, { target: crew.sim.peers[1]!.name }))
  const calls = crew.sleep(2, 1).then(() => Promise.all(Array.from({ length: 8 }, () => crew.work(2).request('name'))))
  crew.sim.pause(2, 600)
  void crew.sim.peers[1]!.stop({ grace: 10_000 })
  t.equal((await crew.value(calls)).length, 8)
})

t.test('shutdown loses no calls if a caller recovers briefly, then stalls before it sees the withdrawal', async (t) => {
  for (const stallMs of [300, 2_000]) {
    const crew = await Crew.of(3)
    for (const at of [1, 2]) crew.work(at).serve('name', () => 'worker')
    await crew.sim.run(100)
    const callBoth = () => Promise.all([1, 2].map(() => crew.work(0).request('name', null, { select: 'round-robin' })))
    await crew.value(callBoth())
    const calls = crew.watch(crew.sleep(0, 4_000 + stallMs + 100).then(callBoth))
    crew.sim.pause(0, 4_000 + stallMs)
    await crew.sim.run(4_000)
    t.equal(crew.peer(1).livePeers().length, 1, 'the caller is treated as dead, so it gets no broadcast')
    const withdrawn = crew.work(1).stop()
    const stopped = crew.watch(withdrawn.then(() => crew.peer(1).stop()))
    await crew.sim.run(stallMs + 1)
    crew.sim.pause(0, 2_000)
    t.strictSame(await crew.value(calls), ['worker', 'worker'])
    t.ok((await crew.settles(stopped)).tookMs < stallMs + 2_500, 'the wait ends when the caller has confirmed')
  }
})

t.test('stop() resolves even if the test does not advance the simulation', async (t) => {
  const crew = await Crew.of(2)
  crew.work(1).serve('name', () => 'worker')
  await crew.sim.run(100)
  await crew.value(crew.work(0).request('name'))
  await t.resolves(crew.work(1).stop())
})

t.test('peer.stop({ timeoutMS }) makes a stopping dispatcher finish without waiting for its callers', async (t) => {
  for (const stallMs of [0, 500]) {
    const crew = await Crew.of(2)
    crew.work(1).serve('name', () => 'worker')
    await crew.sim.run(100)
    await crew.value(crew.work(0).request('name'))
    crew.sim.pause(0, stallMs)
    const stopped = crew.watch(crew.work(1).stop())
    await crew.sim.run(20)
    crew.watch(crew.peer(1).stop({ timeoutMS: 10 }))
    t.ok((await crew.settles(stopped)).tookMs < 50)
  }
})

t.test('a dispatcher created during a partition finds the workers on the other side after it heals', async (t) => {
  const crew = await Crew.of(1)
  crew.work(0).serve('echo', (value) => value)
  const withdraw = crew.work(0).serve('old', () => undefined)
  const peer = crew.sim.add()
  await crew.sim.run(3_000)
  crew.sim.partition([1])
  await crew.sim.run(15_000)
  const work = new Dispatcher(peer)
  t.same([work.knows('echo'), work.workers('echo')], [true, []], 'the service is known but unavailable')
  void withdraw()
  crew.sim.heal()
  await crew.sim.run(30_000)
  t.equal(await crew.value(work.request('echo', 'ok')), 'ok')
  t.equal(work.knows('old'), false)
})
