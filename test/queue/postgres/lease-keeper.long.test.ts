/** Tests what must keep working although the engine shares its thread with the application. */
import type { Worker } from 'node:worker_threads'
import pg from 'pg'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { ConnectionSlot } from '../../../lib/queue/postgres/connection-slots.js'
import { open } from '../../../lib/queue/postgres/open.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { failure, job, openAs, receiving, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const block = (ms: number): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

/** Runs statements that the server starts after `ms`, when this thread may be blocked. */
async function runLater(t: Test, schema: TestSchema, ms: number, text: string): Promise<() => Promise<unknown[]>> {
  const client = await schema.connect()
  t.teardown(() => client.end())
  const results = client.query(`select pg_sleep(${ms / 1_000}); ${schema.expand(text)}`)
  return async () => ((await results) as unknown as pg.QueryResult[]).at(-1)!.rows
}

t.test('an engine in the calling thread', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const openStore = async (t: Test, { url, name }: TestSchema) => {
    const queue = await openQueue(`${url}?application_name=${name}`, { name })
    t.teardown(() => queue.close())
    return queue.store('s')
  }

  await t.test('a new thread takes over the lease, with its locks and peers', async (t) => {
    const schema = new TestSchema(server.url)
    const workers: Worker[] = []
    const collect = (worker: Worker): number => workers.push(worker)
    process.on('worker', collect)
    t.teardown(() => void process.off('worker', collect))
    const engine = await openAs(t, open, schema)
    await engine.join('peer')
    const lost = sinon.spy()
    const lock = await engine.locks.lock({ name: 'l', signal: new AbortController().signal, lost })
    await workers.at(-1)?.terminate()
    const readLease = async () => (await schema.sql<{ expires: string; peers: string[] }>('table @.processes'))[0]!
    const { expires } = await readLease()
    await until(async () => Number((await readLease()).expires) > Number(expires) + 9_000)
    t.strictSame([(await readLease()).peers, lost.callCount], [['peer'], 0])
    await lock?.release()
    t.strictSame(await schema.sql('table @.locks'), [])
  })

  await t.test('a lock is released during a block, even if the work connection is busy', async (t) => {
    const schema = new TestSchema(server.url)
    const engine = await openAs(t, open, schema)
    const lock = await engine.locks.lock({ name: 'l', signal: new AbortController().signal, lost: () => undefined })
    const readLocks = await runLater(t, schema, 2_000, 'table @.locks')
    const pending = [engine.stores.get('s', 'k'), lock!.release()]
    await nextTurn()
    block(2_500)
    t.strictSame(await readLocks(), [])
    await Promise.all(pending)
  })

  await t.test("a canceled job's duplicate waits for a handler that blocks for longer than a lease", async (t) => {
    const schema = new TestSchema(server.url)
    const engine = await openAs(t, open, schema)
    const add = (token: string) =>
      engine.deduping.add({ ...job(token), id: 'x', replaces: false, attempts: 5, expiresAt: Infinity } as never)
    const received = await receiving(engine)
    await add('first')
    await until(() => received.length === 1)
    await add('second')
    await engine.control.cancel('first', failure)
    const sweep = `set search_path = @; select @.sweep#((extract(epoch from clock_timestamp()) * 1000)::bigint)`
    const readState = await runLater(t, schema, 12_000, `${sweep}; select state from jobs where token = 'second'`)
    block(12_500)
    t.strictSame(await readState(), [{ state: 'blocked' }])
    await engine.finish(received[0]!, failure)
    await until(() => received.length === 2)
  })

  for (const [isBorrowed, expected] of [
    [false, ['added']],
    [true, ['canceled', 'added']],
  ] as const) {
    await t.test(
      `a claim that is read after the lease has expired is ${isBorrowed ? 'kept' : 'ignored'}`,
      async (t) => {
        const schema = new TestSchema(server.url)
        // This engine keeps its lease in the calling thread, so a block has the same effect as a suspension.
        const [stalled, heir] = [await schema.open(t, 60_000, { isBorrowed }), await openAs(t, open, schema)]
        stalled.intercept = async (args, send) => {
          const response = await send()
          if (!args.includes('wants')) return response
          stalled.intercept = undefined
          await heir.control.cancel('canceled', failure)
          block(8_500)
          return response
        }
        await heir.add(job('canceled'))
        const [received, added] = await Promise.all([receiving(stalled.engine), stalled.engine.add(job('added'))])
        t.equal(added, 'stored', 'the rest of the response is still valid')
        await until(() => received.length >= expected.length)
        t.strictSame(
          received.map(({ token }) => token),
          expected,
        )
      },
    )
  }

  await t.test('a failed connection is replaced even if the other thread never frees the spare', async (t) => {
    const pool = new pg.Pool({ connectionString: server.url })
    const slot = new ConnectionSlot({ pool, isBorrowed: false, end: () => pool.end() }, BigInt64Array.of(1n))
    t.teardown(() => slot.close())
    const run = (text: string) => slot.use(5_000, ({ query }) => query(text), 30_000)
    await t.rejects(run('select 1 / 0'), /division by zero/)
    t.strictSame(await run("select 'works'"), [['works']])
  })

  await t.test('a statement in flight survives a block that outlasts its timeout', async (t) => {
    const store = await openStore(t, new TestSchema(server.url))
    const write = store.set('k', 1)
    for (const _ of [1, 2]) await nextTurn()
    block(5_500)
    await t.resolves(write)
  })

  await t.test('a write succeeds after a block during which the server closed the connection', async (t) => {
    const schema = new TestSchema(server.url)
    const store = await openStore(t, schema)
    const terminate = `select pg_terminate_backend(pid) from pg_stat_activity where application_name = '${schema.name}'`
    const readTerminated = await runLater(t, schema, 1_000, terminate)
    await store.get('k')
    block(2_500)
    await t.resolves(store.set('k', 1))
    t.equal((await readTerminated()).length, 2)
  })

  await t.test("the timeouts in pg.defaults don't apply, but those in the URL do", async (t) => {
    const { url, name } = new TestSchema(server.url)
    const before = { ...pg.defaults }
    t.teardown(() => void Object.assign(pg.defaults, before))
    Object.assign(pg.defaults, { query_timeout: 1, statement_timeout: 1 })
    await t.rejects(openQueue(`${url}?statement_timeout=2`, { name }), /statement timeout/)
    await t.resolves(openStore(t, new TestSchema(url, name)))
  })

  await t.test("the application's parser for text doesn't apply", async (t) => {
    const parser = pg.types.getTypeParser(pg.types.builtins.TEXT)
    t.teardown(() => pg.types.setTypeParser(pg.types.builtins.TEXT, parser))
    pg.types.setTypeParser(pg.types.builtins.TEXT, (text) => ({ text }))
    const store = await openStore(t, new TestSchema(server.url))
    await store.set('k', 1)
    t.equal(await store.get('k'), 1)
  })

  await t.test('advancing fake timers fails no write and no lock', async (t) => {
    const { url, name } = new TestSchema(server.url)
    await using queue = await openQueue(url, { name })
    const clock = sinon.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date', 'performance', 'hrtime'] })
    const write = queue.lock('l', async ({ signal }) => {
      const written = queue.store('s').set('k', 1)
      for (let turn = 0; turn < 20; turn++) await nextTurn().then(() => clock.tick(60_000))
      await written
      await queue.lock('checks the lease', () => undefined)
      return signal.aborted
    })
    t.equal(await write.finally(() => clock.restore()), false)
  })
})
