import t, { type Test } from 'tap'
import { schemaSql } from '../../lib/queue/postgres/schema.js'
import { functionsVersion, toDedupedArgument, toJobArgument } from '../../lib/queue/postgres/wire.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { deduped, groupContract, job, worker } from './fixtures/group-contract.js'
import { noPostgres, postgres, sql } from './fixtures/postgres.js'
import { after, failure, receiving, success, TestSchema } from './postgres/fixtures/engines.js'
import { groupedQueue } from './postgres/fixtures/grouped.js'

t.setTimeout(fileTimeoutMs)

/** Takes grouped jobs through every statement that changes a job's state. Rejects as soon as the index is wrong. */
async function changeEveryState(t: Test, schema: TestSchema): Promise<void> {
  const queue = groupedQueue(t, schema)
  const expect = async (token: string, state: string): Promise<void> => {
    await until(
      async () => (await schema.sql('select from @.jobs where token = $1 and state = $2', [token, state])).length > 0,
    )
    const faults = await queue.indexFaults()
    if (faults.length > 0) throw new Error(`the index is wrong: ${faults.join()}`)
  }
  const { engine: producer } = await queue.open()
  const call = (name: string, args: string) => schema.sql(`select from @.${name}_${functionsVersion}(${args})`)
  const sweep = () => call('sweep', '(extract(epoch from now()) * 1000)::bigint + 61000')
  for (const token of ['a0', 'a1', 'a2', 'a3', 'a4', 'a5']) await producer.add(job(token))
  await producer.deduping!.add(deduped('a6', 'x'))
  const { engine, consumer, got, last, crash } = await worker(queue, 7)
  await got(7).then(() => consumer.stop())
  await expect('a0', 'held')
  await producer.add(job('b0', after('a0')))
  await expect('b0', 'blocked')
  await producer.add(job('b1', { ...after('a1'), delayMs: 60_000 }))
  await sweep()
  await expect('b1', 'blocked')
  await engine.finish(last('a0'), success)
  await expect('b0', 'ready')
  await engine.bury(last('a1'), failure)
  await expect('b1', 'ready')
  await engine.requeue(last('a2'), 3_600_000, 'counted')
  await expect('a2', 'delayed')
  await producer.revive('a1')
  await expect('a1', 'ready')
  await schema.sql(`insert into @.links values ('a3', 'a2')`)
  await engine.control!.readiness(last('a3'), after('a2').after!)
  await expect('a2', 'delayed')
  await producer.deduping!.add(deduped('b2', 'x', { delayMs: 60_000 }))
  await producer.control!.cancel('a6', failure)
  await expect('a6', 'failed')
  await schema.sql(`update @.jobs set due = 0 where token = 'b2'`)
  await call('promote', `'{b2}', true, (extract(epoch from now()) * 1000)::bigint`)
  await expect('b2', 'blocked')
  const process = `'${engine.notices!.process}'`
  await call('reconcile', `${process}, ${process}, '{a5}'`)
  await expect('a4', 'ready')
  await crash()
  await expect('a5', 'ready')
}

t.test('job groups on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  // Tests call helper functions directly, and those depend on the search path of their callers.
  const newSchema = (): TestSchema => {
    const { name } = new TestSchema(server.url)
    return new TestSchema(`${server.url}?options=-csearch_path%3Dtelepathine_${name}`, name)
  }

  await t.test('passes the contract tests', (t) => groupContract(t, async (t) => groupedQueue(t, newSchema())))

  await t.test('every change of state reaches the group index, and each planted omission is found', async (t) => {
    await t.test('without an omission', (t) => t.resolves(changeEveryState(t, newSchema())))
    const calls = /(?<=then )(?:perform )?mirror(?:_all)?_\d+\(.*?\)/g
    const count = schemaSql('any').match(calls)?.length ?? 0
    t.ok(count > 10)
    for (let omitted = 0; omitted < count; omitted++) {
      await t.test(`omission ${omitted}`, async (t) => {
        const schema = newSchema()
        let at = 0
        const omit = (call: string): string => (at++ !== omitted ? call : call.startsWith('perform') ? 'null' : 'false')
        await sql(server.url, schemaSql(schema.name).replaceAll(calls, omit))
        await t.rejects(changeEveryState(t, schema), /the index is wrong/)
      })
    }
  })

  await t.test("a job keeps its group through a user's transaction, and a dropped one leaves no row", async (t) => {
    const schema = newSchema()
    const queue = groupedQueue(t, schema)
    const { engine } = await queue.open()
    await engine.groups!.setLimits('s', { groupConcurrency: 1 })
    await engine.add(job('-0', { service: 'other' }))
    const client = await schema.connect()
    t.teardown(() => client.end())
    const jobs = [job('a0', { isKeyed: true }), job('a0', { isKeyed: true }), job('a1', after('a0')), job('a2')]
    await client.query('begin')
    for (const each of [...jobs, deduped('b0', 'x'), deduped('a3', 'x')]) {
      const argument = 'id' in each ? toDedupedArgument(each) : toJobArgument(each)
      const args = JSON.stringify({ process: engine.notices!.process, jobs: [argument] })
      await client.query(`call enqueue_${functionsVersion}($1, null, null)`, [args])
    }
    await client.query('commit')
    const { got, finish } = await worker(queue, 10)
    for (const [at, label] of ['a0', 'a1', 'a2'].entries()) {
      await got(at + 1)
      t.strictSame(await queue.indexFaults(), [])
      await engine.control!.setRule('s', { isPaused: true })
      await finish(label)
      await until(async () => (await engine.find('a1'))?.state !== 'delayed')
      await engine.control!.setRule('s', { isPaused: false })
    }
    t.equal(await got(4), 'a0 a1 a2 a3')
    await finish('a3')
    t.strictSame(await schema.sql('select * from @.grouped'), [])
  })

  await t.test("a locked job doesn't hold up its group, and a full group's workers don't need the lock", async (t) => {
    const schema = newSchema()
    const queue = groupedQueue(t, schema)
    const { engine: producer } = await queue.open()
    await producer.groups!.setLimits('s', { groupConcurrency: 1 })
    for (const token of ['a0', 'a1', 'a2']) await producer.add(job(token))
    const client = await schema.connect()
    t.teardown(() => client.end())
    await client.query(`begin; select from jobs where token = 'a0' for update`)
    t.equal(await (await worker(queue, 1)).got(1), 'a1')
    await client.query(
      `rollback; begin; select pg_advisory_xact_lock('shares'::regclass::oid::integer, hashtext('\\x73'))`,
    )
    const wants = JSON.stringify([{ at: 0, service: '\\x73', count: 1 }])
    const events = () => schema.sql(`select it from take_${functionsVersion}(null, $1, true, 0) it`, [wants])
    t.strictSame(await events(), [{ it: ['limited', 0] }])
    await producer.add(job('b0'))
    t.strictSame(await events(), [{ it: ['limited', 0] }, { it: ['later', 0, 5] }])
  })

  for (const [limits, group] of [
    [{ concurrency: 1 }, '-'],
    [{ groupConcurrency: 1 }, 'a'],
  ] as const) {
    await t.test(`an unresponsive worker keeps a canceled job's slot for a limited time, in ${group}`, async (t) => {
      const schema = newSchema()
      const holder = await schema.open(t)
      await holder.engine.groups.setLimits('s', limits)
      await holder.engine.add(job(`${group}0`))
      const held = await receiving(holder.engine, 1)
      await until(() => held.length === 1)
      holder.cut()
      const { engine, got } = await worker(groupedQueue(t, schema), 1)
      await engine.control!.cancel(`${group}0`, failure)
      await engine.add(job(`${group}1`))
      t.equal(await got(0), '')
      await schema.sql('update @.vacating set expires = expires - 10000')
      t.equal(await got(1), `${group}1`)
    })
  }

  await t.test('the batch that finishes a job under a limit also claims the next one', async (t) => {
    const { engine } = await newSchema().open(t)
    await engine.groups.setLimits('s', { concurrency: 1 })
    for (const token of ['-0', '-1']) await engine.add(job(token))
    const received = await receiving(engine)
    await until(() => received.length === 1)
    await engine.finish(received[0]!, success)
    t.equal(received.length, 2)
  })
})
