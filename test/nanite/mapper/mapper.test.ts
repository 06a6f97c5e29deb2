import t from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Agent, Mapper } from '../../../lib/nanite/index.js'
import { Simulation } from '../../../simulation/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Mock, SimulatedAgents } from '../fixtures/simulated-agents.js'
import { long } from '../../fixtures/long.js'

long('every request calls back once within its timeout while agents crash and restart under load', async (t) => {
  const agents = 20
  const seconds = 6
  const sim = new Simulation({ peers: agents + 2 })
  const begin = (i: number): void => void new Agent(sim.peers[i] as Telepathine, { ping_time: 1 }).register(new Mock())
  for (let i = 0; i < agents; i++) begin(i)
  const mappers = [agents, agents + 1].map((i) => new Mapper(sim.peers[i] as Telepathine, { timeout: 2_000 }))
  await sim.run(3_000)
  const outcomes: number[] = []
  const codes = new Map<string, number>()
  let answered = 0
  let latestMs = 0
  const ask = (i: number): void => {
    const n = outcomes.push(0) - 1
    const askedMs = sim.now()
    const selector = (['least_loaded', 'random', 'rr'] as const)[i % 3]
    const token = mappers[i % 2]?.request('/mock/echo', n, selector, (results, { missing }) => {
      outcomes[n] = (outcomes[n] ?? 0) + 1
      latestMs = Math.max(latestMs, sim.now() - askedMs)
      for (const result of Object.values(results)) if (result === n) answered++
      for (const { reason } of missing) codes.set(reason, (codes.get(reason) ?? 0) + 1)
    })
    if (token === false) t.fail('an agent is always available')
  }
  for (let second = 0; second < seconds; second++) {
    for (let ms = 0; ms < 1_000; ms += 10) {
      if (ms === 100) sim.crash(second % agents)
      if (ms === 600) {
        sim.restart(second % agents)
        begin(second % agents)
      }
      for (let i = 0; i < 10; i++) ask(i)
      await sim.run(10)
    }
  }
  await sim.run(3_000)
  t.equal(outcomes.length, seconds * 1_000)
  t.strictSame([...new Set(outcomes)], [1], 'each request has exactly one outcome')
  t.equal(answered + [...codes.values()].reduce((sum, count) => sum + count, 0), outcomes.length)
  t.ok(latestMs <= 2_010, `${latestMs} ms`)
  t.ok(answered > outcomes.length * 0.99, `${answered} responses, ${JSON.stringify([...codes])}`)
  t.comment(`${answered} of ${outcomes.length} got a response`, [...codes])
  for (const mapper of mappers) t.equal(mapper.pending, 0)
})

t.test('stop() calls the callbacks of all pending requests, and later requests throw', async (t) => {
  const cluster = await SimulatedAgents.of(1, undefined, { offline_failsafe: true })
  const running = cluster.ask('/mock/late', 5_000)
  const waiting = cluster.ask('/nobody/knows')
  await cluster.sim.run(100)
  let isStopped = false
  void cluster.mapper.stop({ grace: 1_000 }).then(() => (isStopped = true))
  await cluster.sim.run(900)
  t.strictSame(running.outcomes, [])
  await cluster.sim.run(200)
  t.ok(isStopped)
  t.strictSame(running.outcomes[0]?.job.missing, [{ agent: cluster.name(0), reason: 'ERR_STOPPED' }])
  t.strictSame(waiting.outcomes[0]?.job.missing, [{ agent: '', reason: 'ERR_STOPPED' }])
  t.throws(() => cluster.ask('/mock/list'), { code: 'ERR_STOPPED' })
  t.throws(() => cluster.mapper.push('/mock/list'), { code: 'ERR_STOPPED' })
  t.equal(cluster.mapper.pending, 0)

  const patient = new Mapper(cluster.peer(1))
  await cluster.sim.run(100)
  const late = cluster.ask('/mock/late', 500, {}, patient)
  void patient.stop({ grace: 60_000 })
  await cluster.sim.run(600)
  t.strictSame(late.outcomes[0]?.results, { [cluster.name(0)]: 'at last' })
})

t.test('an agent runs no more requests than its prefetch option allows, and the rest go to other agents', async (t) => {
  const cluster = await SimulatedAgents.of(2, (i) => ({ prefetch: 1, status_proc: () => i }))
  let running = 0
  let most = 0
  for (const [i, mock] of cluster.mocks.entries()) {
    mock.late = async (ms) => {
      most = Math.max(most, i === 0 ? ++running : 0)
      await new Promise<void>((resolve) => cluster.peer(i).after(ms, () => resolve()))
      if (i === 0) running--
      return i
    }
  }
  const asked = Array.from({ length: 1_030 }, () => cluster.ask('/mock/late', 1))
  await cluster.sim.run(10_000)
  const by = asked.map(({ outcomes }) => Object.values(outcomes[0]?.results ?? {})[0])
  t.equal(most, 1)
  t.equal(by.filter((i) => i === 0).length, 1_025, 'one runs, 1,024 wait')
  t.equal(by.filter((i) => i === 1).length, 5, 'the others go elsewhere')
})

t.test('payloads and results can be any serializable value', async (t) => {
  const cluster = await SimulatedAgents.of(1)
  const [name] = [cluster.name(0)]
  for (const value of [undefined, null, 0, '', [], { a: [1, { b: null }] }, 'x'.repeat(1_000_000), new Date(5)]) {
    t.strictSame((await cluster.answer('/mock/echo', value)).results, { [name]: value ?? (value === null ? null : '') })
  }
  t.strictSame((await cluster.answer('/mock/nothing')).results, { [name]: undefined })
  const { job } = await cluster.answer('/mock/echo', () => undefined, {})
  t.strictSame(job.missing, [{ agent: name, reason: 'ERR_VALUE' }])
})

t.test('an offline_failsafe request reports its timeout only through its callback', async (t) => {
  const cluster = await SimulatedAgents.of(0, undefined, { offline_failsafe: true, timeout: 300 })
  const short = cluster.ask('/nobody/knows')
  const usual = cluster.ask('/nobody/knows', '', { offline_failsafe: true }, new Mapper(cluster.peer(0)))
  await cluster.sim.run(310)
  t.strictSame(short.outcomes[0]?.job.missing, [{ agent: '', reason: 'ERR_TIMEOUT' }])
  t.strictSame(usual.outcomes, [])
  t.strictSame(await captureWarnings(() => cluster.sim.run(30_000)), [])
  t.strictSame(usual.outcomes[0]?.job.missing, [{ agent: '', reason: 'ERR_TIMEOUT' }])
})

t.test('supports a timeout and a grace period longer than the maximum setTimeout delay', async (t) => {
  const monthMs = 30 * 86_400_000
  const cluster = await SimulatedAgents.of(0, undefined, { offline_failsafe: true })
  const { clock } = getPeerPort(cluster.peer(0))
  // Long timers fire after a second, so that the simulation doesn't have to run for weeks.
  const after = clock.after.bind(clock)
  clock.after = (ms, run) => after(ms > 86_400_000 ? 1_000 : ms, run)
  const { outcomes } = cluster.ask('/nobody/knows', '', { timeout: monthMs })
  void cluster.mapper.stop({ grace: 2 * monthMs })
  await cluster.sim.run(1_500)
  t.strictSame(outcomes, [])
  await cluster.sim.run(1_000)
  t.strictSame(outcomes[0]?.job.missing, [{ agent: '', reason: 'ERR_TIMEOUT' }])
})

t.test('the least_loaded selector compares array statuses element by element', async (t) => {
  const cluster = await SimulatedAgents.of(2, (i) => ({ status_proc: () => [10 - i, 0] }))
  t.strictSame(Object.keys((await cluster.answer('/mock/list')).results), [cluster.name(1)])
})
