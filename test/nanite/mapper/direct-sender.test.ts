import { stub } from 'sinon'
import t from 'tap'
import { Actor, Agent } from '../../../lib/nanite/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { facts, Mail, numbers, oneAtATime, post, sorted } from '../fixtures/mail.js'
import { SimulatedAgents } from '../fixtures/simulated-agents.js'

t.test("a push ignores the mapper's default timeout, but is reported as lost if its own timeout expires", async (t) => {
  const { sim, mapper, sent, lost } = await post(200, 1, oneAtATime, { timeout: 500 })
  for (const i of numbers(5)) mapper.push('/mail/send', i)
  mapper.push('/mail/send', 'urgent', { timeout: 300 })
  mapper.push('/no/agent', 'offline', { timeout: 400, offline_failsafe: true })
  await sim.run(2_000)
  t.strictSame(sent(), numbers(5))
  t.match(facts(lost), [
    ['urgent', 'ERR_TIMEOUT'],
    ['offline', 'ERR_TIMEOUT', false],
  ])
  t.match(lost[0], { type: '/mail/send', token: /^[0-9a-f]{32}$/, message: /^a push of "\/mail\/send" / })
})

t.test('an unserializable payload throws in push(), and emits an error in a callback-less request()', async (t) => {
  const { sim, mapper, lost } = await post(1, 1)
  const payload = { onSent(): void {} }
  t.throws(() => mapper.push('/mail/send', payload), { code: 'ERR_VALUE', message: /onSent/ })
  t.throws(() => mapper.push('/no/agent', payload, { offline_failsafe: true }), { code: 'ERR_VALUE' })
  mapper.request('/mail/send', payload)
  await sim.run(100)
  t.match(lost, [{ code: 'ERR_VALUE', type: '/mail/send' }])
  t.equal(mapper.pending, 0)
})

t.test('pushes lost with a killed agent are emitted as errors, or as warnings if there is no listener', async (t) => {
  const { cluster, sim, mapper, sent, lost } = await post(200, 2, oneAtATime)
  for (const i of numbers(3)) mapper.push('/mail/send', i)
  await sim.run(300)
  sim.crash(0)
  await sim.run(2_000)
  t.strictSame(sent(), [0])
  t.strictSame(facts(lost).sort(), [
    [1, 'ERR_PEER_LOST', true],
    [2, 'ERR_PEER_LOST', true],
  ])
  cluster.peer(2).removeAllListeners('error')
  const warnings = await captureWarnings(async () => {
    for (const i of numbers(12)) mapper.push('/mail/send', i)
    await sim.run(100)
    sim.crash(1)
    await sim.run(12_000)
  })
  t.match(warnings, { length: 2, 0: /may have been lost/ }, 'the first, and the sum of the others')
})

t.test('an agent that shuts down returns its queued pushes, which the mapper sends to another agent', async (t) => {
  const { cluster, sim, mapper, mails, lost } = await post(200, 2, oneAtATime)
  for (const i of numbers(5)) mapper.push('/mail/send', i)
  await sim.run(50)
  void cluster.agent(0).stop({ grace: 250 })
  await sim.run(2_000)
  t.strictSame(
    mails.map(({ sent }) => sorted(sent)),
    ['0', '2,3,4'],
  )
  t.strictSame(facts(lost), [[1, 'ERR_PEER_LOST', true]])
})

for (const part of ['agent', 'peer'] as const) {
  t.test(`pushes outlive their mapper, and unfinished ones are reported when the ${part} stops`, async (t) => {
    const { cluster, sim, mapper, sent, errors, lost } = await post(200, 1, oneAtATime)
    for (const i of numbers(4)) mapper.push('/mail/send', i)
    await mapper.stop()
    await sim.run(500)
    const stopped = (part === 'agent' ? cluster.agent(0) : cluster.peer(0)).stop({ grace: 0 })
    await Promise.all([t.rejects(stopped, { message: /"\/mail\/send" \(2 times\)/ }), sim.run(1_000)])
    t.strictSame([sent(), lost], [[0, 1], []])
    t.match(facts(errors[0]).sort(), [
      [2, 'ERR_PEER_LOST'],
      [3, 'ERR_DRAINING'],
    ])
  })
}

t.test('a stopping peer reports how many offline_failsafe pushes are waiting, and sends them on restart', async (t) => {
  const { cluster, sim, mapper, lost } = await post(1, 1, undefined, { offline_failsafe: true })
  mapper.push('/late/send', 'kept')
  void cluster.peer(1).stop()
  await sim.run(1_000)
  t.match(lost, [{ code: 'ERR_STOPPED', message: /while 1 requests or pushes are waiting/ }])
  const mail = new Mail(cluster.peer(0), 1)
  cluster.agent(0).register(mail, 'late')
  cluster.peer(1).start()
  await sim.run(3_000)
  t.strictSame(mail.sent, ['kept'])
})

t.test("a push that the agent's security policy denies is reported as an error", async (t) => {
  const { cluster, sim, mapper, lost } = await post(1, 1)
  cluster.agent(0).register_security(() => false)
  mapper.push('/mail/send', 1)
  await sim.run(100)
  t.strictSame(facts(lost), [[1, 'ERR_DENIED', false]])
})

t.test("a push sent by an action still completes after that action's deadline", async (t) => {
  const { sim, mapper, sent, errors } = await post(500, 1)
  mapper.request('/mail/forward', 'on', { timeout: 100 }, () => undefined)
  await sim.run(1_000)
  t.strictSame([sent(), errors.flat()], [['on'], []])
})

t.test('pushes and requests to one agent start in the order they were sent', async (t) => {
  const { cluster, sim, mapper } = await post(1, 1)
  for (const i of numbers(6)) {
    if (i % 2 === 0) mapper.push('/mock/echo', i)
    else cluster.ask('/mock/echo', i)
  }
  await sim.run(100)
  t.strictSame(
    cluster.mocks[0]?.seen.map(({ payload }) => payload),
    numbers(6),
  )
})

t.test("mutating a payload after sending doesn't affect offline or retried deliveries", async (t) => {
  const { cluster, sim, mapper, sent } = await post(1, 2, oneAtATime, { offline_failsafe: true })
  const order = { id: 0 }
  void cluster.agent(0).stop()
  for (order.id of [1, 2]) mapper.push('/mail/send', order)
  for (order.id of [3, 4]) cluster.ask('/mail/send', order, { tags: ['new'] })
  const large = Buffer.alloc(100_000, 1)
  mapper.push('/mail/send', large, { tags: ['new'] })
  large.fill(2)
  await sim.run(100)
  cluster.agent(1).tag('new')
  await sim.run(100)
  t.strictSame(sent().slice(0, 4), [{ id: 1 }, { id: 2 }, { id: 3 }, { id: 4 }])
  t.ok(Buffer.alloc(100_000, 1).equals(sent()[4] as Buffer))
})

t.test('an action can reuse the same result object for every request', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const result = { id: 0 }
  Object.assign(cluster.mocks[0] as object, { echo: (id: number) => Object.assign(result, { id }) })
  const asked = [1, 2, 3].map((id) => cluster.ask('/mock/echo', id))
  await cluster.sim.run(100)
  t.strictSame(
    asked.flatMap(({ outcomes }) => Object.values(outcomes[0]?.results ?? {})),
    [{ id: 1 }, { id: 2 }, { id: 3 }],
  )
})

t.test('requests and pushes go to another agent if the first no longer serves the route', async (t) => {
  const { cluster, sim, mapper, mails } = await post(1, 2, oneAtATime)
  cluster.agent(0).register(new (class extends Actor {})(), 'mail')
  mapper.push('/mail/send', 1)
  cluster.ask('/mail/send', 2)
  await sim.run(100)
  t.equal(sorted(mails[1]?.sent ?? []), '1,2')
})

t.test("a mapper discards an agent's old routes and status when the agent's peer restarts", async (t) => {
  const { cluster, sim, mapper } = await post(1, 2, oneAtATime, { callbacks: { timeout: () => false } })
  sim.crash(0)
  sim.crash(1, { silent: true })
  sim.restart(1)
  await sim.run(3_000)
  new Agent(sim.restart(0), { status_proc: () => new Promise(() => undefined) }).register(new Mail(cluster.peer(0), 1))
  await sim.run(3_000)
  t.strictSame(
    mapper.agents().map(({ identity, status }) => [identity, status]),
    [[cluster.name(0), undefined]],
  )
})

t.test('reports a push that is dropped in transit, even if the mapper sees no disconnect', async (t) => {
  const { cluster, sim, mapper, sent, lost } = await post(12_000, 1)
  mapper.push('/mail/send', 'slow')
  await sim.run(10)
  const send = stub(getPeerPort(cluster.peer(1)), 'send').returns(0)
  mapper.push('/mail/send', 'dropped')
  await sim.run(10)
  send.restore()
  await sim.run(12_100)
  t.strictSame([sent(), facts(lost)], [['slow'], [['dropped', 'ERR_PEER_LOST', true]]])
})

t.test('a stalled mapper sends nothing to an agent that was killed during the stall', async (t) => {
  const { cluster, sim, mapper, sent, lost } = await post(1, 2)
  const asked: ReturnType<typeof cluster.ask>[] = []
  cluster.peer(2).after(1, () => {
    for (const i of numbers(20)) mapper.push('/mail/send', i, 'rr')
    asked.push(...numbers(2).map((i) => cluster.ask('/mock/echo', i, 'rr')))
  })
  sim.pause(2, 3_500)
  sim.crash(0)
  await sim.run(10_000)
  t.strictSame(facts(lost), [])
  t.equal(sorted(sent()), numbers(20).join())
  t.strictSame(
    asked.map(({ outcomes }) => outcomes[0]?.results),
    numbers(2).map((i) => ({ [cluster.name(1)]: i })),
  )
})

t.test("a mapper doesn't time out its agents after it has stalled for longer than agent_timeout", async (t) => {
  const timeout = stub()
  const { sim } = await post(1, 2, undefined, { callbacks: { timeout } })
  sim.pause(2, 20_000)
  await sim.run(25_000)
  t.equal(timeout.callCount, 0)
})

t.test("a peer that stops right after a burst still delivers its mapper's pushes", async (t) => {
  const { cluster, sim, mapper, sent, lost } = await post(1, 1, oneAtATime)
  for (const i of numbers(50)) mapper.push('/mail/send', i)
  await cluster.peer(1).stop()
  await sim.run(1_000)
  t.strictSame([sent(), lost], [numbers(50), []])
})
