import t from 'tap'
import { Actor, Agent, Mapper, type Candidate, type Deliverable, type Job } from '../../lib/nanite/index.js'
import { Mock, SimulatedAgents } from './fixtures/simulated-agents.js'

const actions = ['list', 'echo', 'boom', 'yields', 'late', 'index', 'nothing']
const services = actions.map((action) => `/mock/${action}`)

t.test('an agent advertises only the exposed methods of its actors, as /prefix/method', async (t) => {
  class Foo extends Actor {
    static expose = ['bar']
    bar(): string {
      return 'bar'
    }

    hidden(): void {}
  }
  class RackWorker extends Actor {
    static expose = ['call']
    call(): void {}
  }
  const { agents, mapper, sim } = await SimulatedAgents.of(1)
  const [agent] = agents
  t.strictSame(mapper.agents()[0]?.services, services)
  agent?.register(new Foo()).register(new RackWorker()).register(new RackWorker(), 'rack')
  await sim.run(100)
  const found = [...services, '/foo/bar', '/rack_worker/call', '/rack/call']
  t.strictSame(mapper.agents()[0]?.services, found)
  t.strictSame(agent?.services, found)
  t.equal(mapper.request('/foo/hidden'), false)
})

t.test('request() returns a token, and calls back once with the results keyed by agent', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const { token, outcomes } = cluster.ask('/mock/list', 'x')
  t.match(token, /^[0-9a-f]{32}$/)
  t.strictSame(outcomes, [])
  await cluster.sim.run(40_000)
  t.equal(outcomes.length, 1)
  t.strictSame(outcomes[0]?.results, { [cluster.name(0)]: [1, 2, 3] })
  t.match(outcomes[0]?.job, { token, type: '/mock/list', missing: [], targets: [], completed: true })
  t.equal(cluster.mapper.pending, 0)
  t.strictSame(cluster.sim.violations, [])
})

t.test('the least_loaded selector chooses the agent whose current status value is lowest', async (t) => {
  const status = [0.5, 0.1, 2]
  const cluster = await SimulatedAgents.of(3, (i) => ({ status_proc: () => status[i], ping_time: 1 }))
  const asked = async (): Promise<string[]> => {
    const all = Array.from({ length: 20 }, () => cluster.ask('/mock/list'))
    await cluster.sim.run(100)
    return [...new Set(all.flatMap(({ outcomes }) => Object.keys(outcomes[0]?.results ?? {})))]
  }
  t.strictSame(await asked(), [cluster.name(1)])
  status[2] = 0.05
  await cluster.sim.run(1_100)
  t.strictSame(await asked(), [cluster.name(2)])
})

t.test('the least_loaded selector breaks ties by pending requests, and ranks statuses such as NaN last', async (t) => {
  const status: unknown[] = [3, 3, 3, NaN, undefined, 'text', null]
  const cluster = await SimulatedAgents.of(status.length, (i) => ({ status_proc: () => status[i] }))
  const asked = Array.from({ length: 9 }, () => cluster.ask('/mock/late', 50))
  await cluster.sim.run(100)
  const counts = new Map<string, number>()
  for (const { outcomes } of asked) {
    for (const name of Object.keys(outcomes[0]?.results ?? {})) counts.set(name, (counts.get(name) ?? 0) + 1)
  }
  t.strictSame(new Map([...counts].sort()), new Map([0, 1, 2].map((i) => [cluster.name(i), 3])))
})

t.test('the "all", "random" and "rr" selectors pick every agent, any agent and each agent in turn', async (t) => {
  const cluster = await SimulatedAgents.of(3)
  const names = [0, 1, 2].map((i) => cluster.name(i))
  const { outcomes } = cluster.ask('/mock/list', '', 'all')
  await cluster.sim.run(100)
  t.equal(outcomes.length, 1)
  t.strictSame(Object.keys(outcomes[0]?.results ?? {}).sort(), names)

  const random = Array.from({ length: 200 }, () => cluster.ask('/mock/list', '', 'random'))
  await cluster.sim.run(100)
  const reached = new Set(random.flatMap(({ outcomes }) => Object.keys(outcomes[0]?.results ?? {})))
  t.strictSame([...reached].sort(), names)

  const turns = async (type: string, count: number): Promise<string[]> => {
    const all = Array.from({ length: count }, () => cluster.ask(type, '', 'rr'))
    await cluster.sim.run(100)
    return all.flatMap(({ outcomes }) => Object.keys(outcomes[0]?.results ?? {}))
  }
  t.strictSame(await turns('/mock/list', 4), [...names, names[0]])
  t.strictSame(await turns('/mock/index', 3), names)
  t.strictSame(await turns('/mock/list', 2), names.slice(1))
})

t.test("a custom selector function receives each candidate agent's status, services and tags", async (t) => {
  const cluster = await SimulatedAgents.of(3, (i) => ({ tags: [`tag${i}`], status_proc: () => ({ free: 10 - i }) }))
  let seen: readonly Candidate[] = []
  const { results } = await cluster.answer('/mock/list', '', (candidates, type) => {
    t.equal(type, '/mock/list')
    seen = candidates
    return candidates.filter(({ status }) => (status as { free: number }).free === 9)
  })
  t.strictSame(Object.keys(results), [cluster.name(1)])
  t.match(
    seen,
    [0, 1, 2].map((i) => ({
      identity: cluster.name(i),
      status: { free: 10 - i },
      services,
      tags: [`tag${i}`],
      timestamp: Number,
      outstanding: 0,
    })),
  )
  const seconds = (cluster.sim.now() - (seen[0]?.timestamp ?? 0)) / 1_000
  t.ok(seconds >= 0 && seconds < 15)

  const two = await cluster.answer('/mock/list', '', () => [cluster.name(0), cluster.name(2), 'nobody'])
  t.strictSame(Object.keys(two.results).sort(), [cluster.name(0), cluster.name(2)])
  for (const none of [[], null, undefined, [undefined], 'nobody']) {
    const { token, outcomes } = cluster.ask('/mock/list', '', () => none as [])
    t.equal(token, false)
    await cluster.sim.run(100)
    t.strictSame(outcomes, [])
  }
  t.throws(
    () =>
      cluster.ask('/mock/list', '', () => {
        throw new Error('in the selector')
      }),
    { message: 'in the selector' },
  )
})

t.test('the target and tags options filter the agents, and request() returns false if none match', async (t) => {
  const cluster = await SimulatedAgents.of(3, (i) => ({ tags: i === 0 ? ['a'] : ['a', 'b'] }))
  for (const i of [2, 0, 1]) {
    const { results } = await cluster.answer('/mock/list', '', { target: cluster.name(i) })
    t.strictSame(Object.keys(results), [cluster.name(i)])
  }
  const by = async (tags: object | string[]): Promise<string[]> =>
    Object.keys((await cluster.answer('/mock/list', '', { tags, selector: 'all' })).results).sort()
  t.strictSame(await by(['b', 'c']), [cluster.name(1), cluster.name(2)])
  t.strictSame(await by({ all: ['a', 'b'] }), [cluster.name(1), cluster.name(2)])
  t.strictSame((await by({ any: ['a'] })).length, 3)
  for (const how of [{ target: '10.9.9.9:9000' }, { target: '' }, { tags: ['c'] }, { tags: { all: ['b', 'c'] } }]) {
    t.equal(cluster.ask('/mock/list', '', how).token, false, JSON.stringify(how))
  }
  t.equal(cluster.ask('/other/list', '', { target: cluster.name(0) }).token, false)
  cluster.agent(0).tag('c')
  await cluster.sim.run(100)
  t.strictSame(await by(['c']), [cluster.name(0)])
})

t.test('request() returns false and never calls back if no agent serves the route', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const { token, outcomes } = cluster.ask('/nobody/knows')
  t.equal(token, false)
  t.equal(cluster.mapper.push('/nobody/knows'), false)
  await cluster.sim.run(60_000)
  t.strictSame(outcomes, [])
  t.equal(cluster.mapper.pending, 0)
})

for (const silent of [false, true]) {
  t.test(`doesn't select an agent that is ${silent ? 'unresponsive' : 'killed'} until it returns`, async (t) => {
    const told: string[] = []
    const tell = (what: string) => (identity: string) => void told.push(`${what} ${identity}`)
    const callbacks = { register: tell('register'), unregister: tell('unregister'), timeout: tell('timeout') }
    const cluster = await SimulatedAgents.of(2, () => ({}), { callbacks })
    const [first, second] = [cluster.name(0), cluster.name(1)]
    t.strictSame(told.splice(0).sort(), [`register ${first}`, `register ${second}`])
    cluster.sim.crash(0, { silent })
    await cluster.sim.run(15_000)
    t.strictSame(told.splice(0), [`timeout ${first}`])
    t.strictSame(Object.keys((await cluster.answer('/mock/list', '', 'all')).results), [second])
    t.equal(cluster.ask('/mock/list', '', { target: first }).token, false)

    new Agent(cluster.sim.restart(0)).register(new Mock())
    await cluster.sim.run(3_000)
    t.strictSame(told.splice(0), [`register ${first}`])
    t.strictSame(Object.keys((await cluster.answer('/mock/list', '', 'all')).results).sort(), [first, second])
  })
}

t.test('reports an agent killed during a request as missing, and returns the other results', async (t) => {
  const cluster = await SimulatedAgents.of(3)
  const { outcomes } = cluster.ask('/mock/late', 2_000, 'all')
  await cluster.sim.run(100)
  cluster.sim.crash(1)
  await cluster.sim.run(10_000)
  t.equal(outcomes.length, 1)
  t.strictSame(outcomes[0]?.results, { [cluster.name(0)]: 'at last', [cluster.name(2)]: 'at last' })
  t.strictSame(outcomes[0]?.job.missing, [{ agent: cluster.name(1), reason: 'ERR_PEER_LOST' }])
})

t.test('reports an agent that times out as missing, and ignores its late response', async (t) => {
  const cluster = await SimulatedAgents.of(2)
  const began = cluster.sim.now()
  const { outcomes } = cluster.ask('/mock/late', 500, { selector: 'all', timeout: 300 })
  await cluster.sim.run(2_000)
  t.equal(outcomes.length, 1)
  t.strictSame(outcomes[0]?.results, {})
  t.strictSame(outcomes[0]?.job.missing.map(({ agent }) => agent).sort(), [cluster.name(0), cluster.name(1)])
  t.strictSame(
    outcomes[0]?.job.missing.map(({ reason }) => reason),
    ['ERR_TIMEOUT', 'ERR_TIMEOUT'],
  )
  const tookMs = (outcomes[0]?.atMs ?? 0) - began
  t.ok(tookMs >= 300 && tookMs < 310, `${tookMs} ms`)

  const long = cluster.ask('/mock/late', 1e9)
  await cluster.sim.run(30_100)
  t.match(long.outcomes[0]?.job.missing, [{ reason: 'ERR_TIMEOUT' }], '30 s unless said otherwise')
})

t.test('a push runs on the selected agents and returns no result', async (t) => {
  const cluster = await SimulatedAgents.of(3)
  t.equal(cluster.mapper.push('/mock/echo', 'pushed'), true)
  t.equal(cluster.mapper.push('/mock/boom', 'who cares'), true)
  await cluster.sim.run(1_000)
  t.strictSame(
    cluster.mocks.flatMap(({ seen }) => seen).map(({ payload }) => payload),
    ['pushed'],
  )
  t.equal(cluster.mapper.push('/mock/echo', 'to all', 'all'), true)
  await cluster.sim.run(1_000)
  t.equal(cluster.mocks.filter(({ seen }) => seen.some(({ payload }) => payload === 'to all')).length, 3)
  t.equal(cluster.mapper.pending, 0)
})

t.test('an exception in an action is reported in the result and to on_exception', async (t) => {
  const told: unknown[] = []
  class Careful extends Mock {
    static on_exception = (method: string, { payload }: Deliverable, error: Error): void => {
      told.push([method, payload, error.message])
    }
  }
  class Named extends Mock {
    static on_exception = 'oops'
    oops(method: string, deliverable: Deliverable, error: Error): never {
      told.push([this instanceof Named, method, deliverable.type, error.message])
      throw new Error('and again')
    }
  }
  const cluster = await SimulatedAgents.of(1)
  cluster.agent(0).register(new Careful()).register(new Named())
  await cluster.sim.run(100)
  const [name] = [cluster.name(0)]
  const { results, job } = await cluster.answer('/careful/boom', 'no such thing')
  t.strictSame(results, { [name]: 'Dispatch Error: no such thing' })
  t.match(job.errors[name], { name: 'RangeError', message: 'no such thing' })
  t.strictSame((await cluster.answer('/named/boom', 'more')).results, { [name]: 'Dispatch Error: more' })
  t.strictSame(told, [
    ['boom', 'no such thing', 'no such thing'],
    [true, 'boom', '/named/boom', 'more'],
  ])
  t.strictSame((await cluster.answer('/careful/list')).results, { [name]: [1, 2, 3] })
})

t.test('passes intermediate results to the handler for their key before the final result', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const told: unknown[][] = []
  const { results, job } = await cluster.answer('/mock/yields', '', {
    intermediate_handler: {
      testkey: (state: unknown, { type }: Job) => told.push(['testkey', state, type]),
      '*': (key: string, agent: string, state: unknown) => told.push([key, agent, state]),
    },
  })
  const [name] = [cluster.name(0)]
  t.strictSame(
    told,
    [0, 1, 2].flatMap((i) => [
      ['random', name, i],
      ['testkey', i, '/mock/yields'],
      ['defaultkey', name, i],
    ]),
  )
  t.strictSame(results, { [name]: 'done' })
  t.strictSame(job.intermediate_state[name], { random: [0, 1, 2], testkey: [0, 1, 2], defaultkey: [0, 1, 2] })
  t.equal(job.intermediateState, job.intermediate_state)
})

t.test('offline_failsafe holds a request until an agent can serve it', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  class Later extends Actor {
    static expose = ['run']
    run(payload: unknown): unknown {
      return payload
    }
  }
  const { token, outcomes } = cluster.ask('/later/run', 'kept', { offline_failsafe: true, timeout: 0 })
  t.equal(token, 'offline')
  t.equal(cluster.mapper.push('/later/run', 1, { offlineFailsafe: true }), 'offline')
  t.equal(cluster.mapper.push('/later/run', 1, { offlineFailsafe: false }), false)
  await cluster.sim.run(60_000)
  t.strictSame(outcomes, [])
  t.equal(cluster.mapper.pending, 2)
  cluster.agent(0).register(new Later())
  await cluster.sim.run(10_100)
  t.strictSame(
    outcomes.map(({ results }) => results),
    [{ [cluster.name(0)]: 'kept' }],
  )
  t.equal(cluster.mapper.pending, 0)

  const timed = cluster.ask('/never/run', '', { offline_failsafe: true, timeout: 5_000, target: 'x' })
  await cluster.sim.run(5_100)
  t.strictSame(timed.outcomes[0]?.job.missing, [{ agent: 'x', reason: 'ERR_TIMEOUT' }])
})

t.test('an offline_failsafe request is sent as soon as a matching agent joins', async (t) => {
  const mapperOptions = { offline_failsafe: true, offline_redelivery_frequency: 1_000 }
  const cluster = await SimulatedAgents.of(1, undefined, mapperOptions)
  const { token, outcomes } = cluster.ask('/mock/list', '', { tags: ['new'] })
  t.equal(token, 'offline')
  const peer = cluster.sim.add()
  new Agent(peer, { tags: ['new'] }).register(new Mock())
  await cluster.sim.run(3_000)
  t.strictSame(
    outcomes.map(({ results }) => results),
    [{ [peer.name]: [1, 2, 3] }],
  )
})

t.test('mappers on the same or different peers each receive their own results', async (t) => {
  const cluster = await SimulatedAgents.of(3)
  const others = [cluster.peer(3), cluster.peer(0), cluster.sim.add()]
  const mappers = [cluster.mapper, ...others.map((peer) => new Mapper(peer))]
  mappers.push(...Array.from({ length: 20 }, () => new Mapper(cluster.peer(3))))
  await cluster.sim.run(2_000)
  const ask = (i: number): ReturnType<SimulatedAgents['ask']> => cluster.ask('/mock/echo', i, 'random', mappers[i % 24])
  const asked = Array.from({ length: 240 }, (_, i) => ({ i, ...ask(i) }))
  await cluster.sim.run(1_000)
  for (const { i, token, outcomes } of asked) {
    t.equal(outcomes.length, 1)
    t.strictSame(Object.values(outcomes[0]?.results ?? {}), [i])
    t.equal(outcomes[0]?.job.token, token)
  }
  t.equal(new Set(asked.map(({ token }) => token)).size, 240)
  t.strictSame(cluster.sim.violations, [])
})

t.test('denies an unauthorized request without running the action', async (t) => {
  const cluster = await SimulatedAgents.of(2)
  const seen: unknown[] = []
  cluster.agent(0).register_security({
    authorize({ type, payload, from, token }) {
      seen.push({ type, payload, from, token })
      return payload !== 'forbidden'
    },
  })
  cluster.agent(1).registerSecurity(
    async () => {
      throw new Error('cannot tell')
    },
    { no: true },
  )
  const [first, second] = [cluster.name(0), cluster.name(1)]
  const denied = await cluster.answer('/mock/echo', 'forbidden', 'all')
  t.strictSame(denied.results, { [first]: 'Denied', [second]: { no: true } })
  t.strictSame(
    cluster.mocks.flatMap(({ seen }) => seen),
    [],
  )
  t.strictSame(seen, [{ type: '/mock/echo', payload: 'forbidden', from: cluster.name(2), token: denied.job.token }])
  t.strictSame((await cluster.answer('/mock/echo', 'fine', { target: first })).results, { [first]: 'fine' })
})

t.test('an agent that is shutting down finishes running requests and rejects new ones', async (t) => {
  const told: string[] = []
  const unregister = (identity: string): void => void told.push(identity)
  const cluster = await SimulatedAgents.of(2, undefined, { callbacks: { unregister } })
  const [first, second] = [cluster.name(0), cluster.name(1)]
  const running = cluster.ask('/mock/late', 2_000, { target: first })
  await cluster.sim.run(100)
  let isStopped = false
  void cluster
    .agent(0)
    .stop()
    .then(() => (isStopped = true))
  // This request is sent before the mapper has learned that the agent is shutting down.
  const surprised = cluster.ask('/mock/echo', 'new', { selector: () => first })
  await cluster.sim.run(1_000)
  t.strictSame(surprised.outcomes[0]?.job.missing, [{ agent: first, reason: 'ERR_DRAINING' }])
  t.strictSame(Object.keys((await cluster.answer('/mock/list', '', 'all')).results), [second])
  t.strictSame(told, [first])
  t.equal(isStopped, false)
  await cluster.sim.run(1_050)
  t.strictSame(running.outcomes[0]?.results, { [first]: 'at last' })
  t.equal(isStopped, true)
  t.strictSame(cluster.mocks[0]?.seen, [])
  t.strictSame(cluster.peer(0).keys(), [])
})

t.test('retries a request on another agent if the first one is shutting down', async (t) => {
  const cluster = await SimulatedAgents.of(2, (i) => ({ status_proc: () => i }))
  void cluster.agent(0).stop()
  const { outcomes } = cluster.ask('/mock/list')
  await cluster.sim.run(100)
  t.strictSame(outcomes[0]?.results, { [cluster.name(1)]: [1, 2, 3] })
})

t.test('request() returns before its callback is called', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const local = new Mapper(cluster.peer(0))
  for (const mapper of [cluster.mapper, local]) {
    // A common use: start the request, store its token, and poll for the result.
    const jobs = new Map<string, unknown>()
    for (let i = 0; i < 50; i++) {
      const token = mapper.request('/mock/echo', i, 'least_loaded', (results, { token: done }) => {
        t.equal(jobs.get(done), 'pending')
        jobs.set(done, Object.values(results)[0])
      })
      jobs.set(token as string, 'pending')
    }
    await cluster.sim.run(100)
    t.strictSame(
      [...jobs.values()],
      Array.from({ length: 50 }, (_, i) => i),
    )
  }
})

t.test('the same seed produces the same simulation trace', async (t) => {
  const run = async (): Promise<string> => {
    const cluster = await SimulatedAgents.of(3, undefined, undefined, { loss: 0.05 })
    for (let i = 0; i < 20; i++) cluster.ask('/mock/echo', i, i % 2 === 0 ? 'random' : 'least_loaded')
    await cluster.sim.run(2_000)
    return cluster.sim.trace
  }
  t.equal(await run(), await run())
})
