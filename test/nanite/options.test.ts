import t from 'tap'
import { Agent, Mapper } from '../../lib/nanite/index.js'
import { parseAgentOptions, parseMapperOptions, parseRequestArguments } from '../../lib/nanite/options.js'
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
