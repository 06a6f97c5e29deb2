import type pg from 'pg'
import t, { type Test } from 'tap'
import type { DedupedJob, Delivery, Engine } from '../../../lib/queue/engine.js'
import { createTransactions } from '../../../lib/queue/postgres/transactions.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { failure, job, receiving, releasedEngine, success, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

function deduped(token: string, more: Partial<DedupedJob> = {}): DedupedJob {
  const bytes = Buffer.from(token)
  return { ...job(token), bytes, id: 'id', replaces: false, attempts: 5, expiresAt: Infinity, blob: undefined, ...more }
}

const inputsOf = (deliveries: readonly Delivery[]): string[] =>
  deliveries.map(({ bytes }) => Buffer.from(bytes).toString())

t.test('job deduplication on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const [server, released] = await Promise.all([postgres(), releasedEngine()])
  t.teardown(() => server.remove())

  const setUp = async (t: Test) => {
    const schema = new TestSchema(server.url)
    const tapped = await schema.open(t)
    const { engine } = tapped
    const transactions = createTransactions(engine, engine.setup, 3_600_000)
    const begin = async (): Promise<pg.Client> => {
      const client = await schema.connect()
      t.teardown(() => client.end())
      await client.query('begin')
      return client
    }
    const stage = async (client: pg.Client, added: DedupedJob) =>
      (await transactions.add(client, added, undefined)).token
    return { schema, tapped, engine, begin, stage }
  }
  /** Waits for a probe job to be delivered. Any earlier job that isn't blocked has been delivered by then. */
  const passed = async (engine: Engine, received: Delivery[]): Promise<void> => {
    const token = `probe ${Math.random()}`
    await engine.add(job(token))
    await until(() => received.some((it) => it.token === token))
    const [probe] = received.splice(
      received.findIndex((it) => it.token === token),
      1,
    )
    await engine.finish(probe as Delivery, success)
  }

  for (const end of ['commit', 'rollback']) {
    await t.test(`a transaction blocks only the jobs whose dedupe ids it uses, until its ${end}`, async (t) => {
      const { engine, tapped, begin, stage } = await setUp(t)
      await engine.deduping.add(deduped('old', { delayMs: 1 }))
      await engine.deduping.add(deduped('doomed', { id: 'doomed' }))
      const client = await begin()
      t.equal(await stage(client, deduped('new', { replaces: true })), 'old')
      t.equal(await stage(client, deduped('unused', { id: 'doomed' })), 'doomed')
      t.equal(await stage(client, deduped('staged', { id: 'fresh' })), 'staged')
      const later = engine.deduping.add(deduped('later', { id: 'fresh' }))
      const cancelled = engine.control.cancel('doomed', failure)
      t.equal(await engine.deduping.add(deduped('free', { id: 'free', service: 'other' })), 'free')
      t.ok(await engine.control.cancel('free', failure))
      t.notOk(await engine.revive('old'))
      const received = await receiving(engine)
      await passed(engine, received)
      t.strictSame(received, [])
      // Wait until the engine has backed off from retrying the blocked operations.
      await until(async () => {
        const before = tapped.statements
        await client.query('select pg_sleep(0.2)')
        return tapped.statements - before < 10
      })
      await engine.control.setRule('s', { isPaused: true })
      await client.query(end)
      t.equal(await later, end === 'commit' ? 'staged' : 'later')
      t.ok(await cancelled)
      await engine.control.setRule('s', { isPaused: false })
      await until(() => received.length === 2)
      t.strictSame(inputsOf(received).sort(), end === 'commit' ? ['new', 'staged'] : ['later', 'old'])
    })
  }

  await t.test('two transactions that add the same new dedupe id take turns, and get the same job token', async (t) => {
    const { schema, begin, stage } = await setUp(t)
    const [one, other] = [await begin(), await begin()]
    await stage(one, deduped('one'))
    const waiting = stage(other, deduped('other'))
    await until(async () => (await schema.sql('select from pg_locks where not granted')).length > 0)
    await one.query('commit')
    t.equal(await waiting, 'one')
  })

  await t.test('enqueuing a duplicate does not lock the original job if a worker has just taken it', async (t) => {
    const { schema, engine, begin, stage } = await setUp(t)
    await engine.deduping.add(deduped('taken'))
    const [worker, client] = [await begin(), await begin()]
    await worker.query(schema.expand(`update @.jobs set state = 'held', holder = gen_random_uuid()`))
    const waiting = stage(client, deduped('successor'))
    await until(async () => (await schema.sql('select from pg_locks where not granted')).length > 0)
    await worker.query('commit')
    t.equal(await waiting, 'successor')
    t.equal((await schema.sql('select from @.jobs for update skip locked')).length, 1)
  })

  for (const isNew of [true, false]) {
    await t.test(`a job can finish during a transaction that ${isNew ? 'adds' : 'locks'} its duplicate`, async (t) => {
      const { engine, tapped, begin, stage } = await setUp(t)
      const received = await receiving(engine)
      await engine.deduping.add(deduped('first'))
      await until(() => received.length === 1)
      if (!isNew) await engine.deduping.add(deduped('second'))
      const client = await begin()
      t.equal(await stage(client, deduped(isNew ? 'second' : 'third')), 'second')
      await engine.finish(received[0] as Delivery, success)
      await until(async () => {
        const before = tapped.statements
        await client.query('select pg_sleep(0.2)')
        return tapped.statements - before < 10
      })
      t.equal(received.length, 1)
      await client.query('commit')
      await until(() => received.length === 2)
    })
  }

  await t.test("the duplicate of a cancelled job waits as long as that job's worker renews its lease", async (t) => {
    const { schema, engine } = await setUp(t)
    const holder = await schema.open(t)
    const held = await receiving(holder.engine, 1)
    await holder.engine.deduping.add(deduped('first'))
    await until(() => held.length === 1)
    await engine.deduping.add(deduped('second'))
    await engine.control.cancel('first', failure)
    const leaseOf = async () => (await schema.sql(`select expires from @.jobs where token = 'first'`))[0]?.['expires']
    const [lease, received] = [await leaseOf(), await receiving(engine)]
    await until(async () => Number(await leaseOf()) > Number(lease))
    await passed(engine, received)
    t.strictSame(received, [])
    await holder.engine.close()
    // Simulate the expiry of the cancelled job's lease.
    await schema.sql(`update @.jobs set expires = expires - 10000 where token = 'first';
      update @.jobs set due = due - 10000 where token = 'second'`)
    await until(() => received.length === 1)
  })

  await t.test('a worker on the previous release starts a duplicate job only after the running one', async (t) => {
    const schema = new TestSchema(server.url)
    const old = await released.open({ connectionString: server.url }, { name: schema.name, keepMs: 60_000 })
    t.teardown(() => old.close())
    const { engine } = await schema.open(t)
    const received = await receiving(old)
    await engine.deduping.add(deduped('0'))
    const endings = [
      (it: Delivery) => old.finish(it, success),
      (it: Delivery) => old.bury(it, failure),
      (it: Delivery) => old.control?.cancel(it.token, failure).then(() => old.finish(it, success)),
    ]
    // Close the current engine, so that the other one has to unblock each waiting duplicate without help.
    await engine.close()
    for (const [at, end] of endings.entries()) {
      await until(() => received.length === at + 1)
      const producer = (await schema.open(t)).engine
      await producer.deduping.add(deduped(`${at + 1}`))
      await producer.close()
      await passed(old, received)
      t.equal(received.length, at + 1)
      await end(received[at] as Delivery)
    }
    await until(() => received.length === 4)
  })

  await t.test('removes unused blobs, and the dedupe ids of jobs that have ended', async (t) => {
    const { schema, engine } = await setUp(t)
    for (const blob of ['first', 'unused', 'last']) {
      await engine.putBlob(blob, Uint8Array.of(1), false)
      await engine.deduping.add(deduped(blob, { blob, replaces: blob === 'last' }))
    }
    await engine.deduping.add(deduped('ended', { id: 'ended' }))
    await engine.control.cancel('ended', failure)
    await schema.sql('update @.dedupes set due = 0')
    const left = () => schema.sql<{ id: string }>('select id from @.blobs union all select id from @.dedupes')
    await until(async () => (await left()).length === 2)
    t.strictSame(await left(), [{ id: 'last' }, { id: 'id' }])
  })
})
