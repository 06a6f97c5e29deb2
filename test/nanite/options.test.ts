import t from 'tap'
import { Agent, Mapper } from '../../lib/nanite/index.js'
import { parseAgentOptions, parseMapperOptions, parseRequestArguments } from '../../lib/nanite/options.js'
import { openQueue } from '../../lib/work/index.js'
import { Simulation } from '../../simulation/index.js'
import { Mock, SimulatedAgents } from './fixtures/simulated-agents.js'

t.test('accepts option names in both snake_case and camelCase', async (t) => {
  t.match(parseAgentOptions({ ping_time: 2, file_root: 'x', max_file_bytes: 5 }), {
    pingMs: 2_000,
    fileRoot: 'x',
    maxFileBytes: 5,
  })
  t.strictSame(parseAgentOptions({ pingTime: 2, fileRoot: 'x' }), parseAgentOptions({ ping_time: 2, file_root: 'x' }))
  t.match(parseAgentOptions({}), { pingMs: 15_000, tags: [], prefetch: 256, maxFileBytes: 64 * 1024 * 1024 })
  t.match(parseMapperOptions({}), {
    agentTimeoutMs: 15_000,
    offlineFailsafe: false,
    redeliveryMs: 10_000,
    timeoutMs: undefined,
  })
  t.match(parseMapperOptions({ timeout: 0 }), { timeoutMs: Infinity })
  t.throws(() => parseAgentOptions({ ping_time: 1, pingTime: 2 }), { code: 'ERR_OPTION', message: /specified twice/ })
})

t.test("a request's payload, options and callback are all optional", async (t) => {
  const callback = (): void => undefined
  const selector = (): void => undefined
  t.strictSame(parseRequestArguments([]), { payload: '', how: undefined, callback: undefined })
  t.strictSame(parseRequestArguments([callback]), { payload: '', how: undefined, callback })
  t.strictSame(parseRequestArguments([null, callback]), { payload: null, how: undefined, callback })
  t.strictSame(parseRequestArguments([1, 'all', callback]), { payload: 1, how: 'all', callback })
  t.strictSame(parseRequestArguments([1, selector, callback]), { payload: 1, how: selector, callback })
  t.strictSame(parseRequestArguments([1, undefined, callback]), { payload: 1, how: undefined, callback })
  t.strictSame(parseRequestArguments([1, { target: 'x' }, undefined]), {
    payload: 1,
    how: { target: 'x' },
    callback: undefined,
  })
})

const [peer] = new Simulation({ peers: 1 }).peers

const wrong: readonly object[] = [
  { ping_time: 0 },
  { ping_time: '1' },
  { ping_time: NaN },
  { pingTime: 1e9 },
  { status_proc: 5 },
  { tags: 'a' },
  { tags: [5] },
  { prefetch: 0 },
  { file_root: 5 },
  { file_root: '' },
  { max_file_bytes: -1 },
  { nonsense: 1 },
]
for (const options of wrong) {
  t.test(`an agent rejects the options ${JSON.stringify(options)}`, async (t) => {
    t.throws(() => new Agent(peer as never, options), { code: 'ERR_OPTION' })
  })
}

for (const options of [
  { agent_timeout: 0 },
  { offline_failsafe: 1 },
  { offline_redelivery_frequency: -1 },
  { timeout: -1 },
  { timeout: '5000' },
  { timeout: 1_800_000_000_000 },
  { callbacks: { register: 5 } },
  { callbacks: { other: () => undefined } },
  { callbacks: 5 },
  { persistent: 1 },
]) {
  t.test(`a mapper rejects the options ${JSON.stringify(options)}`, async (t) => {
    t.throws(() => new Mapper(peer as never, options as object), { code: 'ERR_OPTION' })
  })
}

for (const how of [
  'best',
  5,
  { selector: 'best' },
  { selector: 'constructor' },
  { target: 5 },
  { tags: 'a' },
  { tags: { some: [] } },
  { timeout: NaN },
  { intermediate_handler: 5 },
  { intermediate_handler: [] },
  { intermediate_handler: { a: 5 } },
  { nonsense: 1 },
]) {
  t.test(`request() rejects the options ${JSON.stringify(how)}`, async (t) => {
    const mapper = new Mapper(peer as never)
    t.throws(() => mapper.request('/a/b', '', how as 'rr'), { code: 'ERR_OPTION' })
    await mapper.stop()
  })
}

t.test('rejects an invalid peer, and a second agent on the same peer', async (t) => {
  for (const none of [undefined, null, {}, 'peer', 9000]) {
    t.throws(() => new Agent(none as never), { code: 'ERR_OPTION', message: /^peer must be a Telepathine, got / })
    t.throws(() => new Mapper(none as never), { code: 'ERR_OPTION', message: /^peer must be / })
  }
  const cluster = await SimulatedAgents.of(1)
  t.throws(() => new Agent(cluster.peer(0)), { code: 'ERR_BUSY' })
  await cluster.agent(0).stop()
  new Agent(cluster.peer(0)).register(new Mock())
  await cluster.sim.run(10_000)
  const { results } = await cluster.answer('/mock/list')
  t.strictSame(results, { [cluster.name(0)]: [1, 2, 3] }, 'another agent can start after a shutdown')
})

t.test('an agent rejects an invalid status_proc, tag, security policy or grace option', async (t) => {
  const {
    agents: [agent],
  } = await SimulatedAgents.of(1)
  t.throws(() => agent?.tag(5 as never), { code: 'ERR_OPTION' })
  t.throws(
    () => {
      if (agent) agent.status_proc = 5 as never
    },
    { code: 'ERR_OPTION' },
  )
  for (const none of [undefined, null, {}, 5]) {
    t.throws(() => agent?.register_security(none as never), { code: 'ERR_OPTION' })
  }
  t.throws(() => agent?.stop({ grace: -1 }), { code: 'ERR_OPTION' })
})

t.test('rejects arguments and options that a request or push would ignore, and sends nothing', async (t) => {
  const cluster = await SimulatedAgents.of(1, undefined, { queue: await openQueue('memory:') })
  const { mapper } = cluster
  const [route, target, callback] = ['/mock/list', cluster.name(0), (): undefined => undefined]
  const cases: [method: 'request' | 'push', args: unknown[], message: RegExp][] = [
    ['request', [callback, { timeout: 5 }], /extra argument, an object/],
    ['request', ['all', { timeout: 5 }, callback], /extra argument, an object/],
    ['push', ['all', callback], /extra argument, a function/],
    ['push', [{ target, selector: callback }], /selector has no effect with target/],
    ['push', [{ persistent: true, selector: 'all' }], /selector has no effect for a persistent request/],
    ['push', [{ persistent: true, selector: callback }], /selector has no effect for a persistent request/],
    ['request', [{ persistent: true, intermediate_handler: callback }], /intermediateHandler has no effect/],
    ['push', [async () => target], /result of a selector must be .*, got an instance of Promise/],
  ]
  for (const [method, args, message] of cases)
    t.throws(() => Reflect.apply(mapper[method], mapper, [route, '', ...args]), { code: 'ERR_OPTION', message })
  t.equal(mapper.pending, 0)
  t.equal(mapper.push(route, '', { target, selector: 'rr' }), true, 'a built-in selector agrees with the target')
})

t.test('null selects the default', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const none = null as never
  t.strictSame(parseAgentOptions({ ping_time: none, tags: none, file_root: none }), parseAgentOptions(none))
  t.strictSame(parseMapperOptions({ timeout: none, callbacks: none }), parseMapperOptions(none))
  t.equal(cluster.mapper.agents(none).length, 1)
  t.type(cluster.mapper.request('/mock/list', '', none, none), 'string')
  cluster.agent(0).status_proc = none
  t.equal(cluster.agent(0).status_proc, undefined)
})

t.test('stop() rejects a wrong argument before anything stops, and works as a signal listener', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const layers = [cluster.agent(0), cluster.mapper]
  for (const layer of layers)
    for (const options of [20_000, { graceMS: 20_000 }, { grace: '20000' }, { grace: Date.now() }, () => undefined])
      t.throws(() => layer.stop(options as never), { code: 'ERR_OPTION' })
  t.strictSame((await cluster.answer('/mock/list')).results, { [cluster.name(0)]: [1, 2, 3] })
  const stopped = layers.map((layer) => Reflect.apply(layer.stop, layer, ['SIGTERM', 15]) as Promise<void>)
  await Promise.all([...stopped, cluster.sim.run(5_000)])
  t.throws(() => cluster.mapper.push('/mock/list'), { code: 'ERR_STOPPED' })
})
