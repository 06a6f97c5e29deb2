import t from 'tap'
import { Agent, Mapper } from '../../../lib/nanite/index.js'
import { Simulation } from '../../../simulation/index.js'
import { Mock, SimulatedAgents } from '../fixtures/simulated-agents.js'

t.test('an agent that stops pinging is not chosen until it pings again, even if its peer is alive', async (t) => {
  let hang = false
  const told: string[] = []
  const callbacks = {
    register: (identity: string) => void told.push(`+${identity}`),
    timeout: (identity: string) => void told.push(`-${identity}`),
  }
  const status = (i: number) => (): unknown => (hang && i === 0 ? new Promise(() => undefined) : i)
  const agentOptions = (i: number) => ({ status_proc: status(i), ping_time: 1 })
  const cluster = await SimulatedAgents.of(2, agentOptions, { agent_timeout: 3, callbacks })
  const first = cluster.name(0)
  told.splice(0)
  hang = true
  await cluster.sim.run(4_000)
  t.strictSame(told, [])
  await cluster.sim.run(3_000)
  t.strictSame(told.splice(0), [`-${first}`])
  t.strictSame(
    cluster.mapper.agents().map(({ identity }) => identity),
    [cluster.name(1)],
  )
  hang = false
  await cluster.sim.run(2_000)
  t.strictSame(told, [`+${first}`])
})

t.test("doesn't time out an agent whose ping interval is longer than agent_timeout", async (t) => {
  const told: string[] = []
  const timeout = (identity: string): void => void told.push(identity)
  const cluster = await SimulatedAgents.of(1, () => ({ ping_time: 20 }), { agent_timeout: 1, callbacks: { timeout } })
  await cluster.sim.run(120_000)
  t.strictSame(told, [])
  t.equal(cluster.mapper.agents().length, 1)
})

t.test("doesn't select a crashed agent even if the timeout callback returns false", async (t) => {
  const cluster = await SimulatedAgents.of(1, undefined, { callbacks: { timeout: () => false } })
  cluster.sim.crash(0)
  await cluster.sim.run(5_000)
  t.strictSame(cluster.mapper.agents(), [])
  t.equal(cluster.mapper.request('/mock/list'), false)
})

t.test('an exception in a callback is emitted as a peer error and has no other effect', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const errors: unknown[] = []
  const [a, b] = sim.peers
  if (!a || !b) throw new Error('no peer')
  a.on('error', (error) => void errors.push(error))
  const mapper = new Mapper(a, {
    callbacks: {
      register: () => {
        throw new Error('in register')
      },
    },
  })
  new Agent(b).register(new Mock())
  await sim.run(2_000)
  t.equal(mapper.agents().length, 1)
  t.match(errors, [{ message: 'in register' }])
  mapper.request('/mock/list', '', 'all', () => {
    throw new Error('in the callback')
  })
  mapper.request('/mock/list', '', 'all', async () => Promise.reject(new Error('later in the callback')))
  mapper.request('/mock/yields', '', {
    intermediate_handler: {
      testkey: () => {
        throw new Error('in the handler')
      },
    },
  })
  await sim.run(100)
  t.strictSame(
    errors
      .slice(1)
      .map((error) => (error as Error).message)
      .sort(),
    ['in the callback', 'in the handler', 'in the handler', 'in the handler', 'later in the callback'],
  )
})

t.test('ignores a peer that publishes a malformed list of routes and tags', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const stranger = cluster.sim.add()
  const many = Array.from({ length: 20_000 }, (_, i) => `/s/${i}`)
  const good = { services: ['/mock/list'], tags: [], pingMs: 1_000, capacity: 100 }
  for (const advert of [
    5,
    null,
    'text',
    [],
    {},
    { ...good, services: 'all' },
    { ...good, tags: 5 },
    { ...good, pingMs: NaN },
    { ...good, capacity: undefined },
    { ...good, capacity: 0 },
    { ...good, capacity: '100' },
    { ...good, services: many },
    { ...good, tags: many },
  ]) {
    stranger.set('nanite:agent', good)
    await cluster.sim.run(3_000)
    t.equal(cluster.mapper.agents().length, 2)
    stranger.set('nanite:agent', advert)
    await cluster.sim.run(1_000)
    t.equal(cluster.mapper.agents().length, 1, JSON.stringify(advert).slice(0, 50))
  }
  stranger.set('nanite:agent', { ...good, services: [5, '/other/list', '__proto__'], tags: [null, 'tag'] })
  await cluster.sim.run(1_000)
  t.match(cluster.mapper.agents('/other/list'), [{ services: ['/other/list', '__proto__'], tags: ['tag'] }])
  // This peer advertises a route without serving it.
  const { job } = await cluster.answer('/other/list')
  t.strictSame(job.missing, [{ agent: stranger.name, reason: 'ERR_NO_WORKER' }])
})

t.test('reports an agent that sends a malformed response as missing', async (t) => {
  const cluster = await SimulatedAgents.of(0)
  const stranger = cluster.sim.add()
  const { Dispatcher } = await import('../../../lib/work/index.js')
  const answers: unknown[] = []
  new Dispatcher(stranger).serve('nanite', () => answers.shift())
  stranger.set('nanite:agent', { services: ['/mock/list'], tags: [], pingMs: 1_000, capacity: 100 })
  await cluster.sim.run(2_000)
  for (const answer of [undefined, 5, {}, [], [5, 6], [1, 2, 3]]) {
    answers.push(answer)
    const { results, job } = await cluster.answer('/mock/list')
    t.strictSame(results, {})
    t.strictSame(job.missing, [{ agent: stranger.name, reason: 'ERR_VALUE' }], JSON.stringify(answer))
  }
  async function* keys(): AsyncGenerator<unknown, unknown> {
    for (const key of ['__proto__', 'constructor', '*', '']) yield [key, key]
    return ['fine']
  }
  answers.push(keys())
  const { job } = await cluster.answer('/mock/list')
  const state = job.intermediate_state[stranger.name] ?? {}
  t.strictSame(
    Object.entries(state),
    ['__proto__', 'constructor', '*', ''].map((key) => [key, [key]]),
  )
  t.equal(({} as Record<string, unknown>)['0'], undefined)
})

t.test('an agent serves its routes again after its peer restarts', async (t) => {
  const cluster = await SimulatedAgents.of(2)
  let isStopped = false
  void cluster
    .peer(0)
    .stop()
    .then(() => (isStopped = true))
  await cluster.sim.run(2_000)
  t.ok(isStopped)
  t.equal(cluster.mapper.agents().length, 1)
  cluster.peer(0).start()
  await cluster.sim.run(3_000)
  t.equal(cluster.mapper.agents().length, 2)
  t.equal(Object.keys((await cluster.answer('/mock/list', '', 'all')).results).length, 2)
})

t.test('an agent that is stopped while its peer is down stays stopped when the peer restarts', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  void cluster.peer(0).stop()
  await cluster.sim.run(1_000)
  void cluster.agent(0).stop()
  await cluster.sim.run(1_000)
  cluster.peer(0).start()
  await cluster.sim.run(5_000)
  t.strictSame(cluster.mapper.agents(), [])
  t.strictSame(cluster.peer(0).keys(), [])
})

t.test('selecting one of 1,000 agents takes at most one pass over the list', async (t) => {
  const sim = new Simulation({ peers: 2 })
  const [peer] = sim.peers
  if (!peer) throw new Error('no peer')
  const { AgentRegistry } = await import('../../../lib/nanite/mapper/agent-registry.js')
  const { AgentSelector } = await import('../../../lib/nanite/mapper/selectors.js')
  const { getPeerPort } = await import('../../../lib/peer/port.js')
  const port = getPeerPort(peer)
  const handlers = { onRegistered: () => undefined, onUnregistered: () => undefined, onTimeout: () => true }
  const registry = new AgentRegistry(peer, port, 15_000, handlers)
  for (let i = 0; i < 1_000; i++) {
    const name = `10.1.${i >> 8}.${i & 255}:9000`
    registry.onPeerAlive(name)
    registry.onPublished(name, 'nanite:agent', {
      services: ['/mock/list', '/mock/other'],
      tags: [],
      pingMs: 1_000,
      capacity: 100,
    })
    registry.onPublished(name, 'nanite:status', 1 + ((i * 7_919) % 1_000))
  }
  const candidates = registry.candidates('/mock/list')
  t.equal(candidates.length, 1_000)
  t.equal(registry.candidates('/mock/list'), candidates, 'the list is not made again')
  let reads = 0
  const counted = new Proxy(candidates, {
    get(list, key) {
      if (key !== 'length') reads++
      return Reflect.get(list, key) as unknown
    },
  })
  const agentSelector = new AgentSelector(port.random)
  for (const [selector, wanted] of [
    ['least_loaded', 1_000],
    ['random', 1],
    ['rr', 1],
  ] as const) {
    reads = 0
    t.equal(agentSelector.choose(selector, '/mock/list', counted).length, 1)
    t.equal(reads, wanted, selector)
  }
})

t.test('the register callback can send a request to the agent that has just registered', async (t) => {
  const outcomes: unknown[] = []
  const callbacks = {
    register: (identity: string, mapper: Mapper) => {
      mapper.request('/mock/list', '', { target: identity }, (results) => void outcomes.push(results))
    },
  }
  const sim = new Simulation({ peers: 1 })
  await sim.run(100)
  const [peer] = sim.peers
  const mappers = [new Mapper(peer as never, { callbacks })]
  const agents = Array.from({ length: 5 }, () => {
    const agent = new Agent(sim.add())
    return agent.register(new Mock()).tag('late')
  })
  await sim.run(5_000)
  // A mapper that is created later finds the existing agents.
  mappers.push(new Mapper(peer as never, { callbacks }))
  await sim.run(1_000)
  t.strictSame(
    mappers.map((mapper) => mapper.agents().length),
    [5, 5],
  )
  const all = agents.map(({ identity }) => ({ [identity]: [1, 2, 3] }))
  const byName = (a: unknown, b: unknown): number => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1)
  t.strictSame(outcomes.sort(byName), [...all, ...all].sort(byName))
})

t.test('a stalled agent times out only after agent_timeout, regardless of when its next ping was due', async (t) => {
  const told: string[] = []
  const callbacks = { register: () => void told.push('register'), timeout: () => void told.push('timeout') }
  const { sim } = await SimulatedAgents.of(1, undefined, { callbacks })
  for (let ms = 10_000; ms <= 16_000; ms += 450) {
    await sim.run(ms)
    sim.pause(0, 10_000)
    await sim.run(10_000)
  }
  await sim.run(5_000)
  t.strictSame(told.splice(0), ['register'])
  sim.pause(0, 25_000)
  await sim.run(30_000)
  t.strictSame(told, ['timeout', 'register'])
})

t.test('agent_timeout is measured from when the agent stops responding', async (t) => {
  let timeouts = 0
  const { sim } = await SimulatedAgents.of(1, undefined, {
    agent_timeout: 6,
    callbacks: { timeout: () => void timeouts++ },
  })
  for (let round = 0; round < 8; round++) {
    await sim.run(5_130)
    sim.pause(0, 10_000)
    await sim.run(6_000)
    t.equal(timeouts, round)
    await sim.run(2_000)
    t.equal(timeouts, round + 1)
    await sim.run(2_000)
  }
})
