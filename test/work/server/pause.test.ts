import { once } from 'node:events'
import { createServer } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Actor, Agent, Mapper } from '../../../lib/nanite/index.js'
import { Servent } from '../../../lib/servent/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { never, stoppingCluster } from '../../peer/fixtures/stopping-cluster.js'

t.test('a plain stop under steady load fails no call, loses no push and repeats no job', async (t) => {
  for (const seed of [1, 2, 3]) {
    const { sim, works, sleep, stop } = await stoppingCluster(3, seed)
    const runs = { call: 0, push: 0, job: 0 }
    for (const work of works.slice(0, 2)) {
      for (const name of ['call', 'push', 'job'] as const) {
        const run = async (_, { signal }) => {
          await sleep(300)
          runs[name] += signal.aborted ? 1_000 : 1
        }
        work.serve(name, run, { concurrency: 50, durable: name === 'job' })
      }
    }
    await sim.run(1_000)
    const sent: Promise<unknown>[] = []
    for (let i = 0; i < 50; i++) {
      sent.push(works[2].request('call'), works[2].push('push'), works[2].enqueue('job'))
      if (i === 20) sent.push(stop().then((ms) => t.ok(ms < 1_000, `${ms} ms`)))
      await sim.run(20)
    }
    await Promise.all([...sent, sim.run(5_000)])
    t.strictSame(runs, { call: 50, push: 50, job: 50 })
  }
})

t.test('a plain stop gives up on a hung call after 5 s, and warns', async (t) => {
  const { sim, works, stop } = await stoppingCluster(2)
  works[0].serve('hang', never)
  await sim.run(500)
  const failed = t.rejects(works[1].request('hang'), { code: 'ERR_PEER_LOST' })
  await sim.run(100)
  const warnings = await captureWarnings(async () => t.equal(Math.round((await stop()) / 1_000), 5))
  t.match(warnings, [/stopped before all of its calls/])
  await failed
})

t.test('a call that awaits a hung entity method holds a plain stop for 6 s, not 11 s', async (t) => {
  const { sim, works, stop } = await stoppingCluster(1)
  const stuck = new Entities(works[0], defineEntity('stuck', { methods: { never } }))
  works[0].serve('hang', () => stuck.get('a').never())
  const failed = t.rejects(works[0].request('hang'))
  await sim.run(500)
  await captureWarnings(async () => t.equal(Math.round((await stop()) / 1_000), 6))
  await failed
})

t.test('a plain stop neither awaits nor rejects the requests of a local loop', async (t) => {
  const { sim, works, sleep, stop } = await stoppingCluster(1)
  works[0].serve('quick', () => sleep(20))
  works[0].serve('slow', () => sleep(3_000))
  const slow = works[0].request('slow')
  let count = 0
  const loop = t.rejects(async () => {
    for (;;) count += await works[0].request('quick').then(() => 1)
  })
  await sim.run(100)
  t.equal(Math.round((await stop()) / 1_000), 3)
  await Promise.all([slow, loop])
  t.ok(count > 140, `${count} requests`)
})

t.test('a timer that pushes to its own peer until the end loses no accepted push', async (t) => {
  for (const grace of [undefined, 5_000]) {
    const { sim, works, sleep, stop } = await stoppingCluster(2)
    const slowClose = new Entities(works[0], defineEntity('doc', { close: () => sleep(500), methods: { open() {} } }))
    const counts = { accepted: 0, finished: 0 }
    works[0].serve('mail', () => sleep(50).then(() => counts.finished++))
    await Promise.all([slowClose.get('a').open(), sim.run(1_000)])
    const accept = () => counts.accepted++
    sim.peers[0].every(80, () => works[0].push('mail').then(accept, () => undefined))
    await sim.run(500)
    await stop({ grace })
    t.equal(counts.finished, counts.accepted)
  }
})

for (const kind of ['request', 'push', 'enqueue'] as const) {
  t.test(`a plain stop doesn't wait for a handler that awaits it, or count it as lost: ${kind}`, async (t) => {
    const { sim, works } = await stoppingCluster(2)
    let stoppedAt = Infinity
    const quit = async () => {
      await sim.peers[0].stop()
      stoppedAt = sim.now()
    }
    works[0].serve('quit', quit, { durable: true })
    await sim.run(500)
    const beganAt = sim.now()
    await captureWarnings(() => Promise.allSettled([works[1][kind]('quit'), sim.run(6_000)]))
    t.ok(stoppedAt - beganAt < 1_000, `${stoppedAt - beganAt} ms`)
  })
}

t.test("a leader whose abort listener calls stop() joins the peer's shutdown", async (t) => {
  const { sim, works, sleep, stop } = await stoppingCluster(1)
  let second: Promise<number> | undefined
  works[0].lead(
    'chief',
    ({ signal }) => new Promise((done) => signal.addEventListener('abort', () => done((second = stop())))),
  )
  works[0].serve('slow', () => sleep(2_000).then(() => 'done'))
  await sim.run(1_000)
  const slow = works[0].request('slow')
  await sim.run(10)
  t.equal(await stop(), await second)
  t.equal(await slow, 'done')
})

t.test('services, jobs and leaders resume after a plain stop, unless their dispatcher was stopped', async (t) => {
  const { sim, works, sleep } = await stoppingCluster(2)
  const [peer] = sim.peers
  const temporary = new Dispatcher(peer)
  let terms = 0
  works[0].serve('echo', (ms: number) => sleep(ms).then(() => ms), { durable: true })
  works[0].lead('chief', ({ signal }) => once(signal, 'abort', { signal: undefined }).then(() => terms++))
  temporary.serve('gone', () => 1)
  await sim.run(1_000)
  const running = works[1].request('echo', 500)
  await sim.run(100)
  const stopped = peer.stop()
  works[0].serve('late', () => 'late')
  await Promise.all([stopped, temporary.stop(), running])
  peer.start()
  await sim.run(3_000)
  const job = works[1].enqueue('echo', 2).then((token) => works[1].outcome(token))
  const [results] = await Promise.all([
    Promise.all([works[1].request('echo', 1), job, works[1].request('late')]),
    sim.run(1_000),
  ])
  t.strictSame([results, works[1].workers('gone')], [[1, 2, 'late'], []])
  await peer.stop()
  t.equal(terms, 2)
})

t.test("a plain stop finishes an agent's requests and pushes while a mapper keeps sending", async (t) => {
  const { sim, sleep, stop } = await stoppingCluster(3)
  const done: unknown[] = []
  class Mail extends Actor {
    static override expose = ['send']
    send = (id: number) => sleep(300).then(() => done.push(id))
  }
  for (const peer of sim.peers.slice(0, 2)) new Agent(peer, { prefetch: 50 }).register(new Mail())
  const mapper = new Mapper(sim.peers[2])
  const problems: unknown[] = []
  sim.peers[2].on('error', (error) => problems.push(error))
  await sim.run(2_000)
  let stopped: Promise<number> | undefined
  for (let id = 0; id < 100; id += 2) {
    mapper.push('/mail/send', id, 'random')
    mapper.request('/mail/send', id + 1, 'random', (_, { missing }) => problems.push(...missing))
    if (id === 20) stopped = stop()
    await sim.run(20)
  }
  await sim.run(2_000)
  t.ok((await stopped!) < 1_000)
  t.strictSame([done.length, new Set(done).size, problems], [100, 100, []])
})

t.test("a plain stop finishes a servent's running job", async (t) => {
  const { sim, sleep, stop } = await stoppingCluster(2)
  const [worker, sender] = sim.peers.map((peer) => new Servent({ peer }).listen())
  const results: unknown[] = []
  worker.createWorker('slow', () => sleep(2_000).then(() => 'done'))
  await sim.run(2_000)
  sender.createWorker('slow', () => 'own').distribute((job) => job.on('data', (data) => results.push(data)).run(9_000))
  await sim.run(100)
  t.ok((await stop()) < 3_000)
  await sim.run(500)
  t.strictSame(results, ['own', 'done'])
})

t.test("a plain stop waits for a web request, but not for a streaming response or Socket.IO's poll", async (t) => {
  let isAnswered = false
  const server = createServer(async ({ url }, response) => {
    if (url === '/stream') response.write('first')
    if (url !== '/slow') return
    await delay(200)
    isAnswered = true
    response.end()
  })
  t.teardown(() => server.closeAllConnections())
  const peer = await new Telepathine(0, [], { server }).start().ready()
  for (const path of ['/stream', '/socket.io/?EIO=4&transport=polling&sid=a', '/slow']) {
    fetch(`http://${peer.name}${path}`).catch(() => undefined)
    await once(server, 'request')
  }
  t.strictSame(await captureWarnings(() => peer.stop()), [])
  t.ok(isAnswered)
})
