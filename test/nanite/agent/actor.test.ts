import t from 'tap'
import { Actor, isActor, isActorClass, type Exposed } from '../../../lib/nanite/index.js'
import { Mock, SimulatedAgents } from '../fixtures/simulated-agents.js'

class Caller extends Actor {
  static expose: Exposed<Caller> = ['ask', 'nobody', 'tell']

  ask(payload: number): Promise<unknown> {
    return new Promise((resolve) => this.request('/mock/echo', payload + 1, 'all', (results) => resolve(results)))
  }

  nobody(): Promise<unknown> {
    return new Promise((resolve) => t.equal(this.request('/nobody/knows', resolve), false))
  }

  tell(payload: unknown): unknown {
    return this.push('/mock/echo', payload)
  }
}

t.test('an action can send requests to other actors', async (t) => {
  const cluster = await SimulatedAgents.of(2)
  cluster.agent(0).register(new Caller())
  // Reading `mapper` creates it. Do that before the request, because a new mapper needs time to discover the agents.
  t.equal(cluster.agent(0).mapper, cluster.agent(0).mapper)
  await cluster.sim.run(100)
  const { results } = await cluster.answer('/caller/ask', 41)
  t.strictSame(results, { [cluster.name(0)]: { [cluster.name(0)]: 42, [cluster.name(1)]: 42 } })
  t.strictSame((await cluster.answer('/caller/nobody')).results, { [cluster.name(0)]: null })
  t.strictSame((await cluster.answer('/caller/tell', 'pushed')).results, { [cluster.name(0)]: true })
  await cluster.sim.run(100)
  t.ok(cluster.mocks.some(({ seen }) => seen.some(({ payload }) => payload === 'pushed')))
})

t.test('a request sent by an action inherits the deadline of the request that triggered the action', async (t) => {
  const cluster = await SimulatedAgents.of(2)
  const ended: unknown[] = []
  class Nested extends Actor {
    static expose: Exposed<Nested> = ['run']
    run(): Promise<unknown> {
      return new Promise((resolve) => {
        const how = { target: cluster.name(1), timeout: 60_000 }
        this.request('/mock/late', 10_000, how, (_, job) => {
          ended.push(job?.missing)
          resolve('too late')
        })
      })
    }
  }
  cluster.agent(0).register(new Nested())
  await cluster.sim.run(100)
  const { job } = await cluster.answer('/nested/run', '', { timeout: 500 })
  await cluster.sim.run(100)
  t.strictSame(job.missing, [{ agent: cluster.name(0), reason: 'ERR_TIMEOUT' }])
  t.match(ended, [[{ agent: cluster.name(1), reason: /ERR_(TIMEOUT|ABORTED)/ }]])
})

t.test('an actor without an agent cannot send requests', async (t) => {
  t.throws(() => new Caller().request('/mock/list'), { code: 'ERR_STOPPED', message: /^Caller must be registered/ })
  t.throws(() => new Caller().push('/mock/list'), { code: 'ERR_STOPPED' })
})

t.test('isActor and isActorClass recognize actors and actor classes', async (t) => {
  t.ok(isActor(new Mock()))
  t.ok(isActorClass(Mock))
  for (const none of [Mock, {}, null, undefined, 'Mock', () => undefined]) t.notOk(isActor(none))
  for (const none of [Actor, new Mock(), Date, {}, null, () => undefined]) t.notOk(isActorClass(none))
})
