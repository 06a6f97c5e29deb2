import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Actor, Agent, Mapper } from '../../../lib/nanite/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'

/** Creates three peers that share a queue, on virtual time. The tests stop the first one. */
async function setUp() {
  const sim = new Simulation({ peers: 3 })
  const queue = await openQueue('memory:')
  const [work, other, third] = sim.peers.map((peer) => new Dispatcher(peer, { queue }))
  const sleep = (ms: number) => new Promise<void>((resolve) => getPeerPort(sim.peers[2]).clock.after(ms, resolve))
  await sim.run(1_000)
  return { sim, queue, peer: sim.peers[0], work, other, third, sleep }
}

const earlierStops = { alone: undefined, 'while its peer is draining': { drainMS: 5_000, grace: 20_000 } }

for (const [when, earlier] of Object.entries(earlierStops)) {
  t.test(`a dispatcher that stops ${when} takes no new work, but still serves calls from its own job`, async (t) => {
    const { sim, peer, work, other, sleep } = await setUp()
    const typeOf = (name: string) => defineEntity('who', { methods: { ask: () => name } })
    const [, entities] = [new Entities(work, typeOf('first')), new Entities(other, typeOf('second'))]
    let begun = 0
    work.serve('who', () => 'first')
    other.serve('who', () => 'second')
    const job = () => sleep(2_000 * ++begun).then(() => work.request('who', 0, { target: peer.name }))
    work.serve('job', job, { durable: true })
    const outcome = other.outcome(await other.enqueue('job'))
    await sim.run(500)
    if (earlier !== undefined) void peer.stop(earlier)
    void work.stop()
    await other.enqueue('job')
    const ask = (key: string) => [other.request('who', 0, { select: 'round-robin' }), entities.get(key).ask()]
    const answers = Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].flatMap(ask))
    await sim.run(8_000)
    t.strictSame([begun, await outcome, new Set(await answers)], [1, 'first', new Set(['second'])])
  })
}

t.test('an agent stopped during drainMS serves only local requests while it finishes running ones', async (t) => {
  const { sim, peer, sleep } = await setUp()
  class Who extends Actor {
    static override expose = ['index']
    index = (ms: number) => sleep(ms).then(() => 'done')
  }
  const [agent, second] = [peer, sim.peers[1]].map((each) => new Agent(each).register(new Who()))
  const [own, remote] = [new Mapper(peer), new Mapper(sim.peers[2])]
  const ask = (mapper: Mapper, how: object, ms = 0) =>
    new Promise((resolve) => mapper.request('/who', ms, how, resolve))
  const askOften = (mapper: Mapper) => [1, 2, 3, 4].map(() => ask(mapper, { selector: 'rr' }))
  await sim.run(1_000)
  const running = ask(remote, { target: peer.name }, 2_000)
  await sim.run(100)
  void Promise.all([peer.stop({ drainMS: 5_000, grace: 20_000 }), agent.stop()])
  const elsewhere = askOften(remote)
  await sim.run(500)
  const here = [running, ask(own, { target: peer.name })]
  await sim.run(3_000)
  elsewhere.push(...askOften(own))
  await sim.run(3_000)
  for (const results of await Promise.all(here)) t.same(results, { [agent.identity]: 'done' })
  for (const results of await Promise.all(elsewhere)) t.same(results, { [second.identity]: 'done' })
})

t.test('running jobs can still call every entity while the dispatchers of all entity hosts are stopping', async (t) => {
  const { sim, work, other, third, sleep } = await setUp()
  const type = defineEntity('count', { state: () => 0, methods: { add: (entity) => ++entity.state } })
  const sums: number[] = []
  for (const each of [work, other]) {
    const counts = new Entities(each, type)
    const addAll = () => Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].map((key) => counts.get(key).add()))
    const job = async () => sums.push(...(await addAll().then(() => sleep(2_000).then(addAll))))
    each.serve('job', job, { durable: true, concurrency: 1 })
  }
  await sim.run(1_000)
  await Promise.all([third.enqueue('job'), third.enqueue('job')])
  await sim.run(500)
  void Promise.all([work, other].map((each) => each.stop({ grace: 10_000 })))
  await sim.run(5_000)
  t.equal(sums.toSorted((a, b) => a - b).join(''), '333333444444')
})

for (const jobMs of [1_900, 60_000]) {
  t.test(`an entity's close hook saves its state even if a ${jobMs} ms job uses up the grace period`, async (t) => {
    const { sim, work, other, sleep } = await setUp()
    const close = (entity) => sleep(500).then(() => (entity.state = 'closed'))
    const type = defineEntity('door', { state: () => 'open', close, methods: { look: ({ state }) => state } })
    void new Entities(work, type).get('a').look()
    work.serve('job', () => sleep(jobMs), { durable: true })
    await other.enqueue('job')
    await sim.run(1_000)
    void work.stop({ grace: 1_000 })
    await sim.run(2_000)
    const state = new Entities(other, type).get('a').look()
    await sim.run(1_000)
    t.equal(await state, 'closed')
  })
}

t.test('the last entity host accepts remote calls during shutdown if a running handler depends on them', async (t) => {
  const { sim, work, other, sleep } = await setUp()
  const type = defineEntity('item', { methods: { price: () => 7 } })
  const [, items] = [new Entities(work, type), new Entities(other, type, { host: false })]
  other.serve('price', () => items.get('a').price())
  work.serve('order', () => sleep(500).then(() => work.request('price')))
  await sim.run(1_000)
  const answer = other.request('order').catch(String)
  await sim.run(100)
  void work.stop({ grace: 2_000 })
  await sim.run(3_000)
  t.equal(await answer, 7)
})

t.test('in-memory entity state stays available to a running call while both hosts are stopping', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [work, other] = sim.peers.map((peer) => new Dispatcher(peer))
  const type = defineEntity('count', { state: () => 0, methods: { add: (entity) => ++entity.state } })
  const [counts] = [work, other].map((each) => new Entities(each, type))
  const addAll = () => Promise.all(['a', 'b', 'c', 'd'].map((key) => counts.get(key).add()))
  work.serve('twice', async () => {
    await addAll()
    await new Promise((resolve) => sim.peers[0].after(3_000, resolve))
    return addAll()
  })
  await sim.run(5_000)
  const sums = work.request('twice').catch(String)
  await captureWarnings(async () => {
    for (const each of [work, other]) await sim.run(500).then(() => void each.stop({ grace: 10_000 }))
    await sim.run(12_000)
  })
  t.strictSame(await sums, [2, 2, 2, 2])
})

for (const [url, methodMs, limit] of [
  [undefined, 20, 'grace'],
  [undefined, 20, 'timeoutMS'],
  ['memory:', 1_500, 'grace'],
] as const) {
  t.test(`a stuck call does not block the handoff of entities (${methodMs} ms methods, ${limit})`, async (t) => {
    const sim = new Simulation({ peers: 3 })
    const queue = url && (await openQueue(url))
    const [work, next, caller] = sim.peers.map((peer) => new Dispatcher(peer, { queue }))
    const sleep = (ms: number) => new Promise((resolve) => sim.peers[2].after(ms, resolve))
    const type = defineEntity('step', { methods: { run: () => sleep(methodMs).then(() => 'done') } })
    const [, steps] = [new Entities(work, type), new Entities(caller, type, { host: false })]
    work.serve('endless', () => sleep(60_000))
    await sim.run(5_000)
    void caller.request('endless').catch(String)
    const results = new Set()
    const endsAt = sim.now() + 7_000
    const loop = async (key: string) => {
      while (sim.now() < endsAt) results.add(await steps.get(key).run().catch(String))
    }
    const loops = Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].map(loop))
    await sim.run(800)
    if (limit === 'grace') void work.stop({ grace: 5_000 })
    else void Promise.all([work.stop(), sim.peers[0].stop({ timeoutMS: 8_000 })])
    await sim.run(500)
    t.equal(new Entities(next, type).stats.open, 0)
    await Promise.all([sim.run(10_000), loops])
    t.strictSame([...results], ['done'])
  })
}

for (const timeoutMS of [1_000, 5_000, 20_000]) {
  t.test(`a call and an entity method finish if they fit within a shutdown timeout of ${timeoutMS} ms`, async (t) => {
    const { sim, peer, work, other, sleep } = await setUp()
    const run = () => sleep(timeoutMS - 200).then(() => 'done')
    const type = defineEntity('slow', { state: () => 0, methods: { run } })
    void new Entities(work, type)
    const remote = new Entities(other, type, { host: false })
    work.serve('slow', run)
    await sim.run(1_000)
    const answers = Promise.all([other.request('slow'), remote.get('a').run()])
    await sim.run(100)
    const began = sim.now()
    await Promise.all([work.stop(), peer.stop({ timeoutMS })])
    t.ok(sim.now() - began <= timeoutMS)
    t.strictSame(await answers, ['done', 'done'])
  })
}

t.test('if stopping a dispatcher uses up timeoutMS, the peer gets 1 s more to confirm its writes', async (t) => {
  const { sim, peer, work, sleep } = await setUp()
  work.serve('slow', () => sleep(60_000))
  void work.request('slow').catch(() => undefined)
  await sim.run(100)
  const began = sim.now()
  const stopped = Promise.all([work.stop(), peer.stop({ timeoutMS: 10_000 })])
  sim.partition([0], [1])
  peer.set('key', 'value')
  await t.rejects(stopped, { code: 'ERR_TIMEOUT' })
  t.equal(Math.round((sim.now() - began) / 1_000), 11)
})

t.test('idle entities are handed off even if a call to a withdrawn service outlasts timeoutMS', async (t) => {
  const { sim, peer, work, other, sleep } = await setUp()
  const close = (entity) => sleep(4_000).then(() => (entity.state = 'closed'))
  const type = defineEntity('door', { state: () => 'open', close, methods: { look: ({ state }) => state } })
  const [own, doors] = [work, other].map((each) => new Entities(each, type))
  const lookAtAll = () => Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].map((key) => doors.get(key).look()))
  const withdraw = work.serve('slow', () => sleep(60_000))
  await sim.run(1_000)
  void Promise.allSettled([other.request('slow'), lookAtAll()])
  await sim.run(1_000)
  const { open } = own.stats
  await Promise.all([withdraw({ grace: 60_000 }), peer.stop({ timeoutMS: 10_000 })])
  const [states] = await Promise.all([lookAtAll(), sim.run(1_000)])
  t.ok(open > 0)
  t.equal(states.filter((state) => state === 'closed').length, open)
})

t.test('a job aborted by shutdown while it awaits a call is requeued without using up an attempt', async (t) => {
  const { sim, work, other, sleep } = await setUp()
  work.serve('slow', () => sleep(20_000))
  work.serve('job', () => work.request('slow'), { durable: true })
  await other.enqueue('job', 0, { attempts: 1 })
  await sim.run(100)
  void work.stop({ grace: 500 })
  await sim.run(1_000)
  t.match(await other.queues(), [{ waiting: 1, running: 0, dead: 0 }])
})

t.test('a job is aborted when the grace period expires, even if the queue is unresponsive', async (t) => {
  const { sim, queue, peer, work, other, sleep } = await setUp()
  let signal: AbortSignal | undefined
  work.serve('job', (_, call) => ((signal = call.signal), sleep(60_000)), { durable: true })
  await other.enqueue('job')
  await sim.run(100)
  queue.of(peer).setFaults({ latencyMs: [60_000, 60_000] })
  let hasStopped = false
  void work.stop({ grace: 500 }).then(() => (hasStopped = true))
  await sim.run(510)
  t.ok(signal?.aborted)
  await captureWarnings(() => sim.run(5_500))
  t.ok(hasStopped)
})

t.test('a second stop() from a signal listener returns the same promise', async (t) => {
  const { sim, peer, work } = await setUp()
  for (const layer of [new Agent(peer), new Mapper(peer), { stop: work.serve('echo', String) }, work]) {
    const stopped = layer.stop()
    t.equal(layer.stop('SIGINT'), stopped)
    await sim.run(1_000)
  }
})
