import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Actor, Agent, Mapper } from '../../../lib/nanite/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { never, stoppingCluster } from '../fixtures/stopping-cluster.js'

async function withHungPush() {
  const cluster = await stoppingCluster(2)
  cluster.works[0].serve('mail', never)
  await cluster.sim.run(500)
  await Promise.all([cluster.works[1].push('mail'), cluster.sim.run(100)])
  return cluster
}

const overlaps = [
  [{}, {}],
  [{ grace: 500 }, {}],
  [{}, { grace: 0 }],
  [{ drainMS: 50 }, { drainMS: 50, timeoutMS: 900 }],
]

t.test('all callers get the same error after the peer has stopped, and later calls resolve', async (t) => {
  for (const calls of overlaps) {
    const { sim } = await withHungPush()
    const [peer] = sim.peers
    const seen: unknown[] = []
    peer.on('stop', () => seen.push('stop'))
    await captureWarnings(() =>
      Promise.all(calls.map((options) => peer.stop(options).catch((error) => seen.push(error)))),
    )
    t.match(seen, ['stop', { code: 'ERR_TIMEOUT', message: /lost an accepted push of "mail"; pass a longer grace/ }])
    t.equal(seen[2], seen[1])
    await t.resolves(peer.stop())
    peer.start()
    await sim.run(1_000)
    await t.resolves(peer.stop(), 'the next run starts without a loss')
  }
})

t.test("a layer's stop() rejects only for its own work, and only once", async (t) => {
  const { sim, works, sleep } = await withHungPush()
  const other = new Dispatcher(sim.peers[0])
  other.serve('slow', () => sleep(2_000))
  await Promise.all([other.push('slow'), sim.run(10)])
  await captureWarnings(() => Promise.all([t.resolves(other.stop()), t.rejects(works[0].stop({ grace: 500 }))]))
  await t.resolves(works[0].stop())
  await t.resolves(sim.peers[0].stop())
})

t.test('agent.stop() rejects if it loses a push whose mapper is gone', async (t) => {
  const { sim } = await stoppingCluster(2)
  class Mail extends Actor {
    static override expose = ['send']
    send = never
  }
  const agent = new Agent(sim.peers[0]).register(new Mail())
  const mapper = new Mapper(sim.peers[1])
  await sim.run(2_000)
  mapper.push('/mail/send')
  await sim.peers[1].stop()
  await sim.run(2_000)
  await captureWarnings(() => t.rejects(agent.stop({ grace: 100 }), { code: 'ERR_TIMEOUT', message: /\/mail\/send/ }))
})

/** Creates three hosts that keep 300 states of 4 kB in memory. */
async function memoryHosts(seed: number) {
  const sim = new Simulation({ peers: 3, seed })
  const Doc = defineEntity('doc', {
    state: () => '',
    methods: { write: (doc) => void (doc.state = 'x'.repeat(4_000)) },
  })
  const [docs] = sim.peers.map((peer) => new Entities(new Dispatcher(peer), Doc))
  await sim.run(2_000)
  await Promise.all([...Array.from({ length: 300 }, (_, i) => docs.get(`doc ${i}`).write()), sim.run(2_000)])
  return sim
}

t.test('stop() rejects if it runs out of time to hand off entity states to a live host', async (t) => {
  const sim = await memoryHosts(1)
  sim.network.throttle(0, { sendBytesPerSecond: 10_000 })
  await captureWarnings(() => t.rejects(sim.peers[0].stop(), { code: 'ERR_TIMEOUT', message: /states of doc/ }))
})

t.test('stopping all entity hosts resolves, whether together, staggered or one after another', async (t) => {
  for (const [seed, gapMs] of [0, 1, 3, 10, 50, 150, 1_000].entries()) {
    for (const grace of [undefined, 1_000]) {
      const sim = await memoryHosts(seed)
      const stops = sim.peers.map(
        (peer, i) => new Promise((done) => peer.after(i * gapMs, () => done(peer.stop({ grace })))),
      )
      await captureWarnings(() => t.resolves(Promise.all([...stops, sim.run(15_000)]), `${gapMs} ms apart`))
    }
  }
})

t.test('stop() rejects if it drops entity states while the other hosts are unreachable, but not killed', async (t) => {
  for (const isKilled of [false, true]) {
    const sim = await memoryHosts(1)
    if (isKilled) for (const index of [1, 2]) sim.crash(index)
    else sim.partition([0])
    await sim.run(20_000)
    const stop = () => sim.peers[0].stop().catch(({ code }) => code)
    await captureWarnings(async () => t.equal(await stop(), isKilled ? undefined : 'ERR_PEER_LOST'))
  }
})

t.test("while a whole cluster stops, a timer's pushes fail only with ERR_STOPPED", async (t) => {
  const codes = new Set<string>()
  for (let seed = 1; seed <= 20; seed++) {
    const { sim, works } = await stoppingCluster(3, seed)
    for (const [i, peer] of sim.peers.entries()) {
      works[i].serve('mail', () => new Promise((done) => peer.after(80, done)))
      peer.every(30, () => works[i].push('mail').catch(({ code }) => codes.add(code)))
    }
    await sim.run(500)
    const stops = sim.peers.map(
      (peer, i) => new Promise((done) => peer.after(i * seed * 12, () => done(peer.stop({ grace: 5_000 })))),
    )
    await Promise.all([...stops, sim.run(6_000)])
  }
  t.strictSame([...codes], ['ERR_STOPPED'])
})

t.test('the error lists five different losses, and counts the rest', async (t) => {
  const { sim, works } = await stoppingCluster(1)
  const names = Array.from({ length: 7 }, (_, i) => `mail ${i}`)
  for (const name of names) works[0].serve(name, never)
  await Promise.all([...names.map((name) => works[0].push(name)), sim.run(100)])
  const message = /^(shutdown lost an accepted push of "mail \d"; .*\n){5}and 2 more$/
  await captureWarnings(() => t.rejects(sim.peers[0].stop({ grace: 0 }), { message }))
})
