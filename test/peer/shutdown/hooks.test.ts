import { once } from 'node:events'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import type { FailedJob, StopOptions, Telepathine } from '../../../lib/index.js'
import { Actor, Agent, Mapper } from '../../../lib/nanite/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Servent } from '../../../lib/servent/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'

const account = defineEntity('account', {
  state: () => 100,
  methods: { add: (entity, amount: number) => (entity.state += amount) },
})

/** Creates peers that share a queue, on virtual time. `lines` collects their logged warnings. */
async function clusterOf(count: number) {
  const lines: string[] = []
  const sim = new Simulation({ peers: count, options: { logger: { warn: (line) => lines.push(line), info() {} } } })
  const queue = await openQueue('memory:')
  const members = sim.peers.map((peer) => {
    const sleep = (ms: number): Promise<void> => new Promise((resolve) => getPeerPort(peer).clock.after(ms, resolve))
    return { peer, work: new Dispatcher(peer, { queue }), sleep }
  })
  await sim.run(1_000)
  /** Stops a peer and resolves to the duration of the shutdown, in ms. */
  const stop = async (options?: StopOptions, peer = sim.peers[0]!): Promise<number> => {
    const beganAt = sim.now()
    await peer.stop(options)
    return sim.now() - beganAt
  }
  return { sim, queue, lines, stop, ...members[0]!, other: members[1]! }
}

function lossesOf(peer: Telepathine): Record<string, number> {
  const sums: Record<string, number> = {}
  for (const { what, count } of getPeerPort(peer).problems.losses.values()) sums[what] = (sums[what] ?? 0) + count
  return sums
}

const never = (): Promise<never> => new Promise(() => undefined)

t.test('while the last peer shuts down, a running job can still use services, jobs, entities and actors', async (t) => {
  const { sim, peer, work, sleep, stop, lines } = await clusterOf(1)
  const accounts = new Entities(work, account)
  const run = async (): Promise<number> => {
    await accounts.get('a').add(-30)
    await sleep(2_000)
    return accounts.get('b').add(30)
  }
  const transfers = new Entities(work, defineEntity('transfer', { methods: { run } }))
  class Echo extends Actor {
    static override expose = ['index']
    index(): string {
      return 'echo'
    }
  }
  const agent = new Agent(peer).register(new Echo())
  const seen: unknown[] = []
  work.serve('double', (n: number) => 2 * n)
  const job = async (): Promise<void> => {
    await sleep(3_000)
    seen.push(await work.request('double', 2), await transfers.get('t').run(), typeof (await work.enqueue('mail')))
    seen.push(
      await new Promise((resolve) => agent.mapper.request('/echo', (results) => resolve(Object.values(results)))),
    )
  }
  work.serve('export', job, { durable: true })
  await work.enqueue('export')
  await sim.run(100)
  const tookMs = await stop({ drainMS: 500, grace: 60_000 })
  t.strictSame(seen, [4, 130, 'string', ['echo']])
  t.ok(tookMs < 7_000, `the shutdown finishes as soon as the work does, after ${tookMs} ms`)
  t.strictSame(lines, [])
  await t.rejects(work.request('double', 1), { message: /dispatcher was stopped/ })
})

t.test('a peer serves calls during drainMS, then gives up leadership and stops taking new calls', async (t) => {
  const { sim, peer, work, other, sleep, lines } = await clusterOf(2)
  let isLeading = false
  work.lead('chief', async ({ signal }) => {
    isLeading = true
    await new Promise((resolve) => signal.addEventListener('abort', resolve))
    isLeading = false
  })
  work.serve('slow', () => sleep(5_000).then(() => 'done'))
  work.serve('who', () => 'first')
  await sim.run(500)
  const slow = other.work.request('slow')
  const stopped = peer.stop({ drainMS: 1_000, grace: 20_000 })
  const drained = other.work.request('who')
  await sim.run(900)
  t.strictSame([isLeading, await drained], [true, 'first'])
  other.work.serve('who', () => 'second')
  await sim.run(200)
  const later = Promise.all(Array.from({ length: 20 }, () => other.work.request('who')))
  await sim.run(100)
  t.strictSame([isLeading, [...new Set(await later)]], [false, ['second']])
  await stopped
  t.strictSame([await slow, lines], ['done', []])
})

t.test('when the grace period expires, losses are logged, jobs requeued and waiting calls rerouted', async (t) => {
  const { sim, peer, work, other, stop, lines } = await clusterOf(2)
  const stuck = defineEntity('stuck', { methods: { never } })
  t.equal(new Entities(work, stuck).stats.open, 0)
  work.lead('chief', never)
  work.serve('call', never, { concurrency: 2 })
  work.serve('push', (_, { signal }) => once(signal, 'abort').then(() => signal.throwIfAborted()), { concurrency: 1 })
  work.serve('job', never, { durable: true, concurrency: 4 })
  await sim.run(500)
  const calls = Promise.allSettled([
    ...Array.from({ length: 3 }, () => other.work.request('call')),
    new Entities(other.work, stuck, { host: false }).get('a').never(),
  ])
  for (let i = 0; i < 5; i++) void Promise.all([other.work.push('push'), other.work.enqueue('job')])
  await sim.run(500)
  other.work.serve('call', () => 'elsewhere')
  const beganAt = sim.now()
  const printed = await captureWarnings(() => t.rejects(stop({ grace: 1_000 }), { message: /"push" \(5 times\)/ }))
  t.ok(sim.now() - beganAt < 3_000)
  await sim.run(500)
  t.strictSame(lossesOf(peer), { jobs: 4, calls: 3, pushes: 5, leaders: 1 })
  const logged = lines.reduce((sum, line) => sum + Number(/: (\d+)\)$/.exec(line)?.[1]), 0)
  t.strictSame([logged, printed.length], [13, lines.length])
  t.strictSame(
    (await calls).map((outcome) => (outcome.status === 'fulfilled' ? outcome.value : 'lost')),
    ['lost', 'lost', 'elsewhere', 'lost'],
  )
  t.match(await other.work.queues(), [{ name: 'job', waiting: 5, running: 0 }])
})

t.test('the last entity host does not start a queued method call after the grace period expires', async (t) => {
  const { sim, peer, work, sleep, stop } = await clusterOf(1)
  let begun = 0
  const slow = new Entities(work, defineEntity('slow', { methods: { run: () => sleep(7_000 * ++begun) } }))
  const calls = Promise.allSettled([slow.get('a').run(), slow.get('a').run()])
  await sim.run(500)
  await captureWarnings(async () => t.ok((await stop({ grace: 0 })) < 1_000))
  t.match(await calls, [{ reason: { maybeExecuted: true } }, { reason: { maybeExecuted: false } }])
  t.strictSame([begun, lossesOf(peer)], [1, { calls: 1 }])
})

t.test('a loop that makes calls outside any handler does not use up the whole grace period', async (t) => {
  const { work, sleep, stop, lines } = await clusterOf(1)
  const accounts = new Entities(work, account)
  work.serve('slow', () => sleep(30))
  const loop = async (call: () => Promise<unknown>): Promise<void> => {
    for (;;) await call()
  }
  const ends = Promise.allSettled([
    loop(() => work.request('slow')),
    loop(() =>
      accounts
        .get('a')
        .add(1)
        .then(() => sleep(1)),
    ),
  ])
  t.ok((await stop({ drainMS: 200, grace: 60_000 })) < 3_000)
  t.match(await ends, [{ reason: { code: 'ERR_STOPPED' } }, { reason: { code: 'ERR_STOPPED' } }])
  t.strictSame(lines, [])
})

t.test('a second stop() waits for the same shutdown and can shorten its grace period', async (t) => {
  const { sim, peer, work, stop } = await clusterOf(1)
  work.serve('job', never, { durable: true })
  await work.enqueue('job')
  await sim.run(100)
  await captureWarnings(async () => {
    const first = [peer.stop({ drainMS: 5_000, grace: Infinity }), peer.stop(), peer.stop({ grace: Infinity })]
    await sim.run(2_000)
    t.strictSame(lossesOf(peer), {})
    t.ok((await stop({ grace: 0 })) < 1_000)
    await Promise.all([...first, peer.stop({ grace: 100 }), work.stop()])
  })
  t.strictSame(lossesOf(peer), { jobs: 1 })
})

type Cluster = Awaited<ReturnType<typeof clusterOf>>
interface Stoppable {
  stop(options?: { grace: number }): Promise<void>
}

function slowAgent(peer: Telepathine, sleep: Cluster['sleep']): Agent {
  class Slow extends Actor {
    static override expose = ['index']
    index = (): Promise<string> => sleep(2_000).then(() => 'done')
  }
  return new Agent(peer).register(new Slow())
}

const askSlow = (mapper: Mapper): Promise<unknown> =>
  new Promise((resolve) => mapper.request('/slow', (results) => resolve(Object.values(results)[0])))

/**
 * Factories that each create a layer on the first peer. `begin` starts a two-second task through that layer and
 * resolves to its result.
 */
const slowLayers: Record<string, (cluster: Cluster) => { layer: Stoppable; begin: () => Promise<unknown> }> = {
  call: ({ work, other, sleep }) => {
    work.serve('slow', () => sleep(2_000).then(() => 'done'))
    return { layer: work, begin: () => other.work.request('slow') }
  },
  job: ({ work, other, sleep }) => {
    work.serve('slow', () => sleep(2_000).then(() => 'done'), { durable: true })
    return { layer: work, begin: async () => other.work.outcome(await other.work.enqueue('slow', 0, { attempts: 1 })) }
  },
  method: ({ work, other, sleep }) => {
    const slow = defineEntity('slow', { methods: { run: () => sleep(2_000).then(() => 'done') } })
    const remote = new Entities(other.work, slow, { host: false })
    return { layer: new Entities(work, slow), begin: () => remote.get('a').run() }
  },
  action: ({ peer, other, sleep }) => {
    const mapper = new Mapper(other.peer)
    return { layer: slowAgent(peer, sleep), begin: () => askSlow(mapper) }
  },
  "mapper's request": ({ peer, other }) => {
    const mapper = new Mapper(peer)
    slowAgent(other.peer, other.sleep)
    return { layer: mapper, begin: () => askSlow(mapper) }
  },
}

const long = { grace: 10_000 }
type Stop = (cluster: Cluster, layer: Stoppable) => Promise<void>
const stopPairs: Record<string, [Stop, Stop]> = {
  'the peer, then the layer': [({ peer }) => peer.stop(long), (_, layer) => layer.stop(long)],
  'the peer, then the layer without grace': [({ peer }) => peer.stop(long), (_, layer) => layer.stop()],
  'the peer with drainMS, then the layer without grace': [
    ({ peer }) => peer.stop({ ...long, drainMS: 500 }),
    (_, layer) => layer.stop(),
  ],
  'the layer, then the peer': [(_, layer) => layer.stop(long), ({ peer }) => peer.stop(long)],
  'the layer, then the peer without grace': [(_, layer) => layer.stop(long), ({ peer }) => peer.stop()],
  'the layer, then the dispatcher without grace': [(_, layer) => layer.stop(long), ({ work }) => work.stop()],
}

for (const [kind, build] of Object.entries(slowLayers)) {
  t.test(`a second stop() does not abort a running ${kind} that the first stop() is waiting for`, async (t) => {
    for (const [order, [first, second]] of Object.entries(stopPairs)) {
      const cluster = await clusterOf(2)
      const { sim, lines } = cluster
      const { layer, begin } = build(cluster)
      await sim.run(2_000)
      let result: unknown
      void begin()
        .catch((error: unknown) => error)
        .then((value) => (result = value))
      await sim.run(300)
      let stops = 0
      for (const stop of [first, second]) {
        void stop(cluster, layer).then(() => stops++)
        await sim.run(50)
      }
      await sim.run(4_000)
      t.strictSame([result, stops, lines], ['done', 2, []], order)
    }
  })
}

t.test('stopping one dispatcher does not close a shared queue while another is still finishing a job', async (t) => {
  const { sim, peer, queue, work, other, sleep, lines } = await clusterOf(2)
  const second = new Dispatcher(peer, { queue })
  second.serve('slow', () => sleep(2_000).then(() => 'done'), { durable: true })
  const token = await other.work.enqueue('slow')
  await sim.run(100)
  void Promise.all([second.stop(long), work.stop()])
  await sim.run(3_000)
  t.strictSame([(await other.work.job(token))?.state, lines], ['done', []])
})

t.test('work.stop() waits up to its grace period for the running calls of a withdrawn service', async (t) => {
  for (const [grace, expected] of [
    [10_000, 'done'],
    [500, 'failed'],
  ] as const) {
    const { sim, work, other, sleep } = await clusterOf(2)
    const withdraw = work.serve('slow', () => sleep(2_000).then(() => 'done'))
    await sim.run(500)
    const result = other.work.request('slow').catch(() => 'failed')
    await sim.run(100)
    void withdraw()
    void work.stop({ grace })
    await sim.run(4_000)
    t.equal(await result, expected)
  }
})

t.test("after the peer has stopped, work.stop() does not wait for a withdrawn service's running job", async (t) => {
  const { sim, peer, work, other, sleep } = await clusterOf(2)
  const withdraw = work.serve('slow', () => sleep(20_000), { durable: true })
  await other.work.enqueue('slow')
  await sim.run(100)
  void withdraw()
  let hasStopped = false
  void peer
    .stop()
    .then(() => work.stop())
    .then(() => (hasStopped = true))
  await captureWarnings(() => sim.run(6_000))
  t.ok(hasStopped)
})

t.test('entities.stop() does not abort a method that the stopping dispatcher is waiting for', async (t) => {
  const cluster = await clusterOf(2)
  const { sim, work, other } = cluster
  slowLayers['call']!(cluster)
  const { layer, begin } = slowLayers['method']!(cluster)
  await sim.run(2_000)
  const results = Promise.all([other.work.request('slow'), begin()])
  await sim.run(300)
  void Promise.all([work.stop(long), layer.stop()])
  await sim.run(4_000)
  t.strictSame(await results, ['done', 'done'])
})

t.test("during the peer's grace period, a handler can stop a dispatcher or mapper that it created", async (t) => {
  const { sim, peer, work, other, sleep, stop } = await clusterOf(2)
  work.serve('brief', async () => {
    await using _work = new Dispatcher(peer)
    await using _mapper = new Mapper(peer)
    return await sleep(1_000).then(() => 'done')
  })
  await sim.run(500)
  const answer = other.work.request('brief')
  await sim.run(100)
  t.ok((await stop({ grace: 60_000 })) < 2_000)
  t.equal(await answer, 'done')
})

t.test('peer.stop({ grace: 0 }) does not wait for a dispatcher that is stopping with a longer grace', async (t) => {
  const { sim, peer, work, other, stop } = await clusterOf(2)
  work.serve('stuck', never)
  await sim.run(500)
  other.work.request('stuck').catch(() => undefined)
  await sim.run(100)
  void Promise.all([work.stop({ grace: 60_000 }), peer.stop()])
  await sim.run(1_000)
  t.ok(getPeerPort(peer).isRunning)
  t.ok((await stop({ grace: 0 })) < 1_000)
})

t.test('a handler that calls stop() can still respond, and awaiting stop() there does not deadlock', async (t) => {
  const { sim, peer, work, other, stop } = await clusterOf(2)
  let hasEnded = false
  work.serve('await', () => peer.stop({ grace: 1_000 }).then(() => (hasEnded = true)))
  work.serve('begin', () => (void peer.stop({ grace: 1_000 }), 'bye'))
  await sim.run(500)
  const calls = Promise.allSettled([other.work.request('await'), other.work.request('begin')])
  await captureWarnings(() => sim.run(3_000))
  t.match([hasEnded, await calls], [true, [{ status: 'rejected' }, { value: 'bye' }]])
  await stop()
})

t.test('start() interrupts a graceful shutdown, and stop() during startup stops the dispatcher', async (t) => {
  const { sim, peer, work, queue } = await clusterOf(1)
  work.serve('job', never, { durable: true })
  await work.enqueue('job')
  await sim.run(100)
  const stopped = peer.stop({ grace: 60_000 })
  await sim.run(100)
  await captureWarnings(() => peer.start())
  await sim.run(100)
  await stopped
  t.strictSame([getPeerPort(peer).isRunning, lossesOf(peer)], [true, { jobs: 1 }])
  await peer.stop()
  const second = new Dispatcher(peer, { queue })
  second.lead('chief', never)
  await peer.start().stop({ drainMS: 5_000, grace: 5_000 })
  t.strictSame(lossesOf(peer), { jobs: 1 }, "a leader that has not started isn't reported as lost")
  t.throws(() => second.serve('late', () => 1), { code: 'ERR_STOPPED' })
})

t.test('a Servent finishes its running job and closes when its peer shuts down', async (t) => {
  const { sim, peer, other, sleep, stop, lines } = await clusterOf(2)
  const [first, second] = [new Servent({ peer }).listen(), new Servent({ peer: other.peer }).listen()]
  const data: unknown[] = []
  first.createWorker('slow', () => sleep(2_000).then(() => 'done'))
  await sim.run(1_000)
  second.createWorker('slow').distribute((job) => job.on('data', (value) => data.push(value)).run(10_000))
  await sim.run(100)
  await stop({ grace: 5_000 })
  await sim.run(100)
  t.strictSame([data, first.listening, lines], [['done'], false, []])
})

t.test('the last entity host warns on shutdown that its in-memory entity states are lost', async (t) => {
  const sim = new Simulation({ peers: 1 })
  const peer = sim.peers[0]!
  const accounts = new Entities(new Dispatcher(peer), account)
  await sim.run(5_000)
  void Promise.all(['a', 'b', 'c'].map((key) => accounts.get(key).add(1)))
  await sim.run(500)
  t.match(await captureWarnings(() => peer.stop({ grace: 1_000 })), { 0: /is dropping its states of account/ })
  t.strictSame(lossesOf(peer), { states: 3 })
})

t.test('no push is lost or duplicated when the only agent is stopped under heavy load', async (t) => {
  const stops = [
    (agent: Agent, peer: Telepathine) => agent.stop({ grace: 0 }).then(() => peer.stop()),
    (agent: Agent, peer: Telepathine) => agent.stop().then(() => peer.stop()),
    (_: Agent, peer: Telepathine) => peer.stop({ grace: 5_000 }),
  ]
  const { sim, peer, work, other, lines } = await clusterOf(2)
  // Stop the dispatchers, because otherwise the mapper would store its pushes in the dispatchers' job queue.
  await Promise.all([work.stop(), other.work.stop()])
  const ran: number[] = []
  class Mail extends Actor {
    static override expose = ['send']
    send(n: number): void {
      ran.push(n)
    }
  }
  const mapper = new Mapper(other.peer, { offline_failsafe: true })
  let pushed = 0
  let isFlooding = true
  other.peer.every(2, () => isFlooding && mapper.push('/mail/send', pushed++))
  for (const stop of stops) {
    const agent = new Agent(peer).register(new Mail())
    await sim.run(100)
    await stop(agent, peer)
    peer.start()
    await sim.run(100)
  }
  isFlooding = false
  new Agent(peer).register(new Mail())
  await sim.run(1_000)
  t.strictSame([ran.length, new Set(ran).size, lines], [pushed, pushed, []])
})

t.test('failed jobs emit job:failed and job:dead events, and the log names the job and the error', async (t) => {
  const { sim, peer, work, lines } = await clusterOf(1)
  const events: [string, FailedJob][] = []
  const error = new Error('no such address')
  work.serve('mail', () => Promise.reject(error), { durable: true })
  const token = await work.enqueue('mail', 1, { attempts: 2 })
  peer.on('job:failed', (job) => events.push(['failed', job])).on('job:dead', (job) => events.push(['dead', job]))
  t.strictSame(await captureWarnings(() => sim.run(10_000)), [])
  t.strictSame(events, [
    ['failed', { name: 'mail', token, input: 1, attempt: 1, error }],
    ['failed', { name: 'mail', token, input: 1, attempt: 2, error }],
    ['dead', { name: 'mail', token, input: 1, attempt: 2, error }],
  ])
  t.match(lines, {
    length: 2,
    0: 'stack of a failed job of "mail"',
    1: `the job ${token} of "mail" became a dead letter: no such address;`,
  })
})
