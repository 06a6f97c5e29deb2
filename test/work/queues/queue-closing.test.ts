import { mock } from 'node:test'
import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { Actor, Agent, Mapper } from '../../../lib/nanite/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { never, stoppingCluster } from '../../peer/fixtures/stopping-cluster.js'

const shutdowns = {
  'no shutdown': [4_000, () => undefined],
  'peer.stop()': [4_000, (peer) => peer.stop()],
  'peer.stop({ drainMS })': [6_000, (peer) => peer.stop({ drainMS: 3_000 })],
  'peer.stop({ grace })': [15_000, (peer) => peer.stop({ grace: 20_000 })],
  'work.stop()': [15_000, (_, work) => work.stop()],
} as const

for (const [name, [jobMs, stop]] of Object.entries(shutdowns)) {
  t.test(`close() lets a running job finish and store its outcome, with ${name}`, async (t) => {
    const { sim, queue, works, sleep } = await stoppingCluster(2)
    works[0].serve('job', () => sleep(jobMs).then(() => 'first'), { durable: true })
    const outcome = works[1].outcome(await works[1].enqueue('job'), { timeout: 60_000 })
    await sim.run(100)
    works[1].serve('job', () => 'second', { durable: true })
    await Promise.all([queue.of(sim.peers[0]).close(), stop(sim.peers[0], works[0]), sim.run(20_000)])
    t.equal(await outcome, 'first')
  })
}

t.test("close() stores the close hooks of another dispatcher's entities, and spares its services", async (t) => {
  const { sim, queue, works, sleep } = await stoppingCluster(2)
  const close = (doc) => sleep(500).then(() => (doc.state = 'saved'))
  const Doc = defineEntity('doc', { state: () => 'new', close, methods: { text: (doc) => doc.state } })
  const borrower = new Dispatcher(sim.peers[0])
  borrower.serve('echo', (value) => value)
  await Promise.all([new Entities(borrower, Doc).get('a').text(), sim.run(1_000)])
  await queue.of(sim.peers[0]).close()
  const results = Promise.all([new Entities(works[1], Doc).get('a').text(), works[1].request('echo', 1)])
  await sim.run(3_000)
  t.strictSame(await results, ['saved', 1])
})

t.test('close() stops an agent that was given the queue, after its pushes have finished', async (t) => {
  const { sim, queue, sleep } = await stoppingCluster(2)
  let sent = 0
  class Mail extends Actor {
    static override expose = ['send']
    send = () => sleep(2_000).then(() => sent++)
  }
  new Agent(sim.peers[0], { queue }).register(new Mail())
  const mapper = new Mapper(sim.peers[1])
  await sim.run(2_000)
  mapper.push('/mail/send')
  await sim.run(100)
  await queue.of(sim.peers[0]).close()
  t.strictSame([sent, sim.peers[0].keys()], [1, []])
})

t.test('close() rejects after closing the queue if it loses a push', async (t) => {
  const { sim, queue, works } = await stoppingCluster(1)
  works[0].serve('hang', never)
  await Promise.all([works[0].push('hang'), sim.run(100)])
  await captureWarnings(() => t.rejects(queue.close(), { code: 'ERR_TIMEOUT', message: /"hang"/ }))
  await t.rejects(new Dispatcher(sim.peers[0], { queue }).enqueue('job'), { code: 'ERR_QUEUE' })
})

t.test("close() doesn't wait for a hung handler under fake timers", async (t) => {
  const queue = await openQueue('memory:')
  const peer = await new Telepathine(0).start().ready()
  t.teardown(() => peer.stop())
  const work = new Dispatcher(peer, { queue })
  const started = new Promise((resolve) => work.serve('hang', () => never().finally(resolve(undefined)!)))
  const failed = t.rejects(work.request('hang'))
  await started
  mock.timers.enable({ apis: ['setTimeout'] })
  await queue.close().finally(() => mock.timers.reset())
  await failed
})
