import t, { type Test } from 'tap'
import type { Delivery, Engine, NewJob } from '../../lib/queue/engine.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres } from './fixtures/postgres.js'
import { failure, job, receiving, releasedEngine, success, TestSchema } from './postgres/fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const tokensOf = (received: readonly Delivery[]): string[] => received.map(({ token }) => token)
const begin = (engine: Engine, delivery: Delivery | undefined) => engine.control?.begin(delivery!)
/** Resolves once the engine has polled for jobs after this call. */
const looked = async (engine: Engine): Promise<void> => {
  for (const _ of [1, 2]) await engine.outcome('none')
}

t.test('quarantined jobs on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  const evict = (schema: TestSchema, engine: Engine) =>
    schema.sql('select from @.evict#($1, null)', [JSON.stringify({ process: engine.notices?.process, why: 'refused' })])
  const worker = async (t: Test, schema: TestSchema, concurrency = 10) => {
    const tap = await schema.open(t)
    const { engine } = tap
    const received: Delivery[] = []
    await Promise.all(['s', 'z'].map((name) => engine.consume(name, concurrency, (it) => received.push(it))))
    const got = (count: number): Promise<void> => until(() => received.length >= count).then(() => looked(engine))
    const die = () => (tap.cut(), evict(schema, engine))
    return { engine, received, got, die, cut: () => tap.cut() }
  }
  const afterCrashes = async (t: Test, jobs: readonly NewJob[], losses = 2) => {
    const schema = new TestSchema(server.url)
    const { engine: producer } = await schema.open(t)
    await Promise.all(jobs.map((each) => producer.add(each)))
    for (let lost = 0; lost < losses; lost++) {
      const { got, die } = await worker(t, schema, jobs.length)
      await got(jobs.length)
      await die()
    }
    return { schema, producer }
  }

  await t.test('each worker gets one quarantined job at a time, without delaying ordinary jobs', async (t) => {
    const { schema, producer } = await afterCrashes(t, [job('a'), job('b', { service: 'z', priority: 1 }), job('c')])
    const one = await worker(t, schema, 1)
    await one.got(1)
    await producer.add(job('ordinary'))
    await one.got(2)
    t.match(one.received, {
      length: 2,
      0: { token: 'b', attempt: 3, isQuarantined: true },
      1: { isQuarantined: false },
    })
    t.match(await producer.lists.survey(), [{ service: 's', waiting: 2, heads: { length: 1 } }])
    const other = await worker(t, schema)
    await other.got(1)
    t.strictSame(tokensOf(other.received), ['a'])
    await other.engine.finish(other.received[0]!, success)
    await other.got(2)
    t.strictSame(tokensOf(other.received), ['a', 'c'])
  })

  await t.test('only started jobs use up an attempt, and the job that started last is redelivered first', async (t) => {
    const { schema, producer } = await afterCrashes(t, [job('long', { priority: 5 }), job('guilty', { service: 'z' })])
    const early = await worker(t, schema)
    await early.got(1)
    await early.die()
    const [one, other] = [await worker(t, schema), await worker(t, schema)]
    await Promise.all([one.got(1), other.got(1)])
    t.match([...one.received, ...other.received], [{ attempt: 3 }, { attempt: 3 }])
    for (const { engine, received } of [one, other]) t.ok(await begin(engine, received[0]))
    for (const { cut } of [one, other]) cut()
    // Pretend that one process started both jobs, a minute apart.
    await schema.sql(`update @.jobs set holder = $1, due = due - 60000 * (token = 'long')::integer`, [
      one.engine.notices.process,
    ])
    await one.die()
    const next = await worker(t, schema)
    await next.got(1)
    t.match(next.received, { length: 1, 0: { token: 'guilty', attempt: 4 } })
    t.match(await producer.find('long'), { state: 'waiting', attempts: 3 })
  })

  await t.test('quarantined jobs respect pauses and rate limits', async (t) => {
    const { schema, producer } = await afterCrashes(t, [job('a'), job('b'), job('c', { service: 'z' })])
    await producer.control.setRule('s', { isPaused: true })
    const { engine, received, got } = await worker(t, schema)
    await got(1)
    await producer.control.setRule('s', { perSecond: 0.001 })
    await producer.control.setRule('s', { isPaused: false })
    for (const count of [1, 2]) {
      await got(count)
      await engine.finish(received[count - 1]!, success)
    }
    await looked(engine)
    t.strictSame(tokensOf(received), ['c', 'a'])
  })

  await t.test('a job is not quarantined after handler errors, a graceful shutdown or a single crash', async (t) => {
    const { schema } = await afterCrashes(t, [job('a'), job('b')], 1)
    const stopping = await worker(t, schema)
    await stopping.got(2)
    for (const delivery of stopping.received.slice()) await stopping.engine.requeue(delivery, 0, 'counted')
    await stopping.got(4)
    await stopping.engine.close()
    const { received, got } = await worker(t, schema)
    await got(2)
    t.match(received, [
      { attempt: 3, isQuarantined: false },
      { attempt: 3, isQuarantined: false },
    ])
  })

  await t.test("a job's lost-worker count is deleted when its outcome expires", async (t) => {
    const { schema } = await afterCrashes(t, [job('a')])
    const { engine, received, got } = await worker(t, schema)
    await got(1)
    await engine.finish(received[0]!, success)
    t.equal((await schema.sql('select from @.losses')).length, 1)
    await schema.sql('update @.jobs set due = 0')
    await until(async () => (await schema.sql('select from @.losses')).length === 0)
  })

  await t.test('the previous release runs a quarantined job, and a retry resets its lost-worker count', async (t) => {
    const { schema } = await afterCrashes(t, [job('a'), job('b')])
    const { open } = await releasedEngine()
    const theirs = await open({ connectionString: server.url }, { name: schema.name, keepMs: 60_000 })
    t.teardown(() => theirs.close())
    const taken = await receiving(theirs)
    for (const at of [0, 1]) {
      await until(() => taken.length > at)
      t.match(taken[at], { attempt: 3, isQuarantined: true })
      await theirs.bury(taken[at]!, failure)
    }
    for (const token of ['a', 'b']) t.ok(await theirs.revive(token))
    await until(() => taken.length === 4)
    await theirs.close()
    const lost = await worker(t, schema)
    await lost.got(2)
    await lost.die()
    const { received, got } = await worker(t, schema)
    await got(2)
    t.match(received, [{ attempt: 2, isQuarantined: false }, { isQuarantined: false }])
  })
})
