import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { spy } from 'sinon'
import t, { type Test } from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { Actor, Agent, Mapper, type AgentOptions, type Job, type MapperOptions } from '../../../lib/nanite/index.js'
import { openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'

class Mock extends Actor {
  static expose = ['echo', 'boom', 'steps']

  echo(payload: unknown): unknown {
    return payload
  }

  boom(payload: string): never {
    throw new RangeError(payload)
  }

  *steps(): Generator<number, string> {
    yield 1
    return 'done'
  }
}

/** Creates a queue directory, and returns factories for mappers and agents that stop when the test ends. */
async function stage(t: Test) {
  const folder = await mkdtemp(join(tmpdir(), 'telepathine-nanite-'))
  const ends: (() => Promise<unknown>)[] = []
  t.teardown(async () => {
    for (const end of ends.toReversed()) await end()
    await rm(folder, { recursive: true, force: true })
  })
  const peer = async (seeds: readonly string[] = []) => {
    const queue = await openQueue(`file:${folder}`)
    const peer = await new Telepathine(0, [...seeds]).start().ready()
    ends.push(
      () => peer.stop(),
      () => queue.close(),
    )
    return { peer, queue }
  }
  return {
    /** Counts the requests waiting in the queue. */
    async stored() {
      const queue = await openQueue(`file:${folder}`)
      const depths = await queue.engine.depths().finally(() => queue.close())
      return depths.reduce((sum, { waiting }) => sum + waiting, 0)
    },
    /** Creates a mapper whose queue is closed, and collects its peer's errors. */
    async closed() {
      const { peer: own, queue } = await peer()
      const errors: unknown[] = []
      own.on('error', (error) => void errors.push(error))
      await queue.close()
      return { mapper: new Mapper(own, { queue, persistent: true }), errors }
    },
    async mapper(options: MapperOptions = {}) {
      const { peer: own, queue } = await peer()
      const mapper = new Mapper(own, { queue, ...options })
      ends.push(() => mapper.stop())
      return mapper
    },
    async agent(seed: string, options: AgentOptions = {}) {
      const { peer: own, queue } = await peer([seed])
      const agent = new Agent(own, { queue, ...options })
      agent.register(new Mock())
      ends.push(() => agent.stop({ grace: 0 }))
      return agent
    },
  }
}

/** Sends a request and resolves to the arguments of its callback. */
function outcome(mapper: Mapper, type: string, payload: unknown, options: object): Promise<[object, Job]> {
  return new Promise((resolve) => {
    mapper.request(type, payload, options, (results: object, job: Job) => resolve([results, job]))
  })
}

t.test('a persistent request waits in the queue for an agent, and calls back once', async (t) => {
  const { mapper: newMapper, agent: newAgent } = await stage(t)
  const mapper = await newMapper({ persistent: true })
  const [echoed, steps] = [outcome(mapper, '/mock/echo', { a: 1 }, {}), outcome(mapper, '/mock/steps', null, {})]
  t.equal(mapper.push('/mock/echo', 'pushed'), true)
  const agent = await newAgent(mapper.identity)
  const [results, job] = await echoed
  t.strictSame(results, { [agent.identity]: { a: 1 } })
  t.strictSame(job.missing, [])
  t.strictSame((await steps)[0], { [agent.identity]: 'done' })
  await until(() => mapper.pending === 0)
})

t.test('an exception in an action becomes the response to a queued request', async (t) => {
  const { mapper: newMapper, agent: newAgent } = await stage(t)
  const mapper = await newMapper()
  const agent = await newAgent(mapper.identity)
  const [results, job] = await outcome(mapper, '/mock/boom', 'no such thing', { persistent: true })
  t.strictSame(results, { [agent.identity]: 'Dispatch Error: no such thing' })
  t.match(job.errors[agent.identity], { name: 'RangeError' })
})

t.test('an offline_failsafe request stored in the queue still runs after its mapper has stopped', async (t) => {
  const { mapper: newMapper, agent: newAgent, stored } = await stage(t)
  const echo = spy(Mock.prototype, 'echo')
  t.teardown(() => echo.restore())
  const first = await newMapper()
  const stopped = new Promise<Job>((resolve) => {
    t.equal(
      first.request('/mock/echo', 'kept', { offline_failsafe: true }, (_, job) => resolve(job)),
      'offline',
    )
  })
  await until(async () => (await stored()) === 1)
  await first.stop()
  t.strictSame((await stopped).missing, [{ agent: '', reason: 'ERR_STOPPED' }])
  const second = await newMapper()
  const agent = await newAgent(second.identity)
  // The queue delivers requests in order, so the earlier request has run once this one gets its response.
  t.strictSame((await outcome(second, '/mock/echo', 'later', { persistent: true }))[0], { [agent.identity]: 'later' })
  t.strictSame(
    echo.args.map(([payload]) => payload),
    ['kept', 'later'],
  )
})

t.test("a persistent request can time out, requires a queue, and can't have a target or tags", async (t) => {
  const { mapper: newMapper } = await stage(t)
  const mapper = await newMapper()
  const [, job] = await outcome(mapper, '/mock/echo', 1, { persistent: true, timeout: 50 })
  t.strictSame(job.missing, [{ agent: '', reason: 'ERR_TIMEOUT' }])
  const persistent = { persistent: true }
  t.throws(() => mapper.request('/mock/echo', 1, { ...persistent, target: 'x' }), { code: 'ERR_OPTION' })
  t.throws(() => mapper.push('/mock/echo', 1, { ...persistent, tags: ['x'] }), { code: 'ERR_OPTION' })
  const peer = await new Telepathine(0).start().ready()
  t.teardown(() => peer.stop())
  const bare = new Mapper(peer)
  t.teardown(() => bare.stop())
  t.throws(() => bare.request('/mock/echo', 1, persistent), { code: 'ERR_OPTION', message: /openQueue/ })
})

t.test('a persistent push to a closed queue is reported as an error before stop() resolves', async (t) => {
  const { mapper, errors } = await (await stage(t)).closed()
  mapper.push('/mock/echo', 'unstored')
  await mapper.stop()
  t.match(errors, [{ code: 'ERR_QUEUE', type: '/mock/echo', payload: 'unstored' }])
})

t.test('an offline_failsafe request calls back when it times out, but stays in the queue', async (t) => {
  const { mapper: newMapper, stored } = await stage(t)
  const mapper = await newMapper({ offline_failsafe: true, timeout: 20 })
  const jobs: Job[] = []
  mapper.request('/mock/echo', 1, (_, job) => void jobs.push(job))
  await until(async () => jobs.length > 0 && (await stored()) === 1)
  t.strictSame(jobs[0]?.missing, [{ agent: '', reason: 'ERR_TIMEOUT' }])
})
