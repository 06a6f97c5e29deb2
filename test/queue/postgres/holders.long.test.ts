import t from 'tap'
import { HeldJobGroups, newProcessId } from '../../../lib/queue/postgres/holders.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import {
  begin,
  countClaimReads,
  job,
  openAs,
  receiving,
  releasedEngine,
  success,
  TestSchema,
} from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

t.test('job names share holders before a process runs out of IDs', async (t) => {
  const groups = new HeldJobGroups(newProcessId(), 10)
  const ids = new Set(Array.from({ length: 70_000 }, (_, name) => groups.getAvailable(String(name)).id))
  t.equal(ids.size, 10_001)
})

t.test('counting the held jobs of a name', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  await t.test("an old snapshot doesn't make a claim read the jobs that a worker ran for other names", async (t) => {
    const schema = new TestSchema(server.url)
    const { engine } = await schema.open(t)
    await engine.groups.setLimits('s', { concurrency: 2 })
    await begin(t, schema, 'set transaction isolation level repeatable read; select')
    await engine.add(job('first'))
    const held = await receiving(engine, 1)
    let done = 0
    await engine.consume('other', 200, (delivery) => void engine.finish(delivery, success).then(() => done++))
    await Promise.all(Array.from({ length: 3_000 }, (_, n) => engine.add(job(`other ${n}`, { service: 'other' }))))
    await until(() => done === 3_000 && held.length === 1)
    await Promise.all([engine.add(job('second')), engine.add(job('third'))])
    const { claimed, entries } = await countClaimReads(schema)
    t.equal(claimed, 1)
    t.ok(entries < 100, `${entries} index entries`)
  })

  await t.test('a new limit counts the jobs that both releases already hold', async (t) => {
    const schema = new TestSchema(server.url)
    const engines = [await openAs(t, (await releasedEngine()).open, schema), (await schema.open(t)).engine]
    const { engine: producer } = await schema.open(t)
    for (let n = 0; n < 10; n++) await producer.add(job(`j${n}`))
    const held = await Promise.all(engines.map((engine) => receiving(engine, 2)))
    await until(() => held.flat().length === 4)
    await producer.groups.setLimits('s', { concurrency: 5 })
    t.equal((await countClaimReads(schema)).claimed, 1)
    await engines[1]?.close()
    t.equal((await schema.sql('select from @.takers')).length, 1, 'a process that closes leaves no row')
  })
})
