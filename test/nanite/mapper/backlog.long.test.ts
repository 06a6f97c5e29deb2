import t from 'tap'
import { Agent, Mapper } from '../../../lib/nanite/index.js'
import { facts, Mail, numbers, post, sorted } from '../fixtures/mail.js'

t.test("runs every push in order when a burst exceeds the agent's capacity", async (t) => {
  const { sim, mapper, sent, lost } = await post(1, 1, () => ({ prefetch: 64 }))
  for (const i of numbers(1_500)) mapper.push('/mail/send', i)
  await sim.run(500)
  t.equal(sent().join(), numbers(1_500).join())
  t.strictSame([lost, mapper.pending], [[], 0])
})

t.test('runs every push in order even while requests time out and the agent stalls', async (t) => {
  const { sim, mapper, sent, lost } = await post(300, 1, () => ({ prefetch: 1 }))
  let unanswered = 0
  for (const i of numbers(60)) {
    mapper.push('/mail/send', i)
    for (const _ of numbers(3)) {
      mapper.request(
        '/mail/send',
        -1,
        { timeout: 1 },
        (results) => void (unanswered += Number(!Object.keys(results ?? {}).length)),
      )
    }
    if (i % 10 === 9) sim.pause(0, 1_200)
    await sim.run(400)
  }
  await sim.run(60_000)
  t.ok(unanswered > 100, `${unanswered} requests got no response`)
  t.equal(
    sent()
      .filter((i) => i !== -1)
      .join(),
    numbers(60).join(),
  )
  t.strictSame(lost, [])
})

t.test('no push is lost when two mappers overload the same agent', async (t) => {
  const { cluster, sim, mapper, sent, lost } = await post(1, 1, () => ({ prefetch: 64 }))
  const other = new Mapper(cluster.peer(1))
  for (const i of numbers(700)) {
    mapper.push('/mail/send', 2 * i, 'all')
    other.push('/mail/send', 2 * i + 1, { target: cluster.name(0) })
  }
  await sim.run(1_000)
  t.equal(sorted(sent()), numbers(1_400).join())
  t.strictSame(lost, [])
})

t.test("every offline_failsafe request gets a response, even if they exceed the agent's capacity", async (t) => {
  const { cluster, sim, mapper } = await post(1, 1, () => ({ prefetch: 64 }), { offline_failsafe: true })
  let answered = 0
  for (const i of numbers(1_200)) {
    mapper.request('/late/send', i, (results) => void (answered += Object.keys(results).length))
  }
  cluster.agent(0).register(new Mail(cluster.peer(0), 1), 'late')
  await sim.run(1_000)
  t.equal(answered, 1_200)
})

t.test('stop() sends pushes that are waiting for capacity, and reports those that have no agent', async (t) => {
  const { sim, mapper, sent, lost } = await post(1, 1, () => ({ prefetch: 64 }), { offline_failsafe: true })
  for (const i of numbers(1_200)) mapper.push('/mail/send', i)
  mapper.push('/no/agent', 'offline')
  await mapper.stop()
  t.strictSame(facts(lost), [['offline', 'ERR_STOPPED', false]])
  await sim.run(500)
  t.equal(sent().length, 1_200)
})

t.test("a backlog of pushes is shared with a new agent, and doesn't block other routes", async (t) => {
  const { cluster, sim, mapper, mails, sent } = await post(100, 2, () => ({ prefetch: 16 }))
  for (const i of numbers(1_200)) mapper.push('/mail/send', i, { tags: ['mail'], offline_failsafe: true })
  cluster.agent(0).tag('mail')
  await sim.run(50)
  mapper.push('/mock/echo', 'other')
  await sim.run(20)
  t.equal(cluster.mocks[1]?.seen.length, 1)
  cluster.agent(1).tag('mail')
  await sim.run(7_000)
  t.equal(sent().length, 1_200)
  t.equal(mails[1]?.sent.length, 160)
})

t.test('a mapper rejects a push while 100,000 are pending', async (t) => {
  const { mapper } = await post(1, 1)
  for (const i of numbers(100_000)) mapper.push('/mail/send', i)
  t.throws(() => mapper.push('/mail/send'), { code: 'ERR_OVERLOAD', message: /mapper\.pending/ })
})

for (const isBack of [true, false]) {
  t.test(`a dead agent's backlog ${isBack ? 'runs after its restart' : 'is reported as lost'}`, async (t) => {
    const { cluster, sim, mapper, lost } = await post(5_000, 1, () => ({ prefetch: 1 }), { agent_timeout: 5 })
    for (const i of numbers(1_030)) mapper.push('/mail/send', i)
    await sim.run(100)
    sim.crash(0)
    await sim.run(2_000)
    const peer = sim.restart(0)
    const mail = new Mail(cluster.peer(0), 1)
    if (isBack) new Agent(peer).register(mail)
    await sim.run(5_000)
    const backlog = numbers(1_030).slice(1_025)
    const unrun = lost.filter(({ maybeExecuted }) => !maybeExecuted).map(({ payload }) => payload)
    t.strictSame([mail.sent, unrun], isBack ? [backlog, []] : [[], backlog])
    t.equal(mapper.pending, 0)
  })
}
