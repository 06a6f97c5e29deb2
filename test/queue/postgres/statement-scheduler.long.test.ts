import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { open } from '../../../lib/queue/postgres/open.js'
import type { Delivery } from '../../../lib/queue/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Relay } from '../../fixtures/relay.js'
import { until } from '../../fixtures/until.js'
import { disconnectRole, noPgbouncer, noPostgres, password, pgbouncer, postgres, sql } from '../fixtures/postgres.js'
import { job, receiving, success, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 5

const backends = `select pid from pg_stat_activity where strpos(query, '/* telepathine') = 1`

for (const route of ['directly', 'through PgBouncer']) {
  t.test(`add() rejects if its replication wait is cancelled (${route})`, { skip: noPgbouncer ?? false }, async (t) => {
    const server = await postgres()
    const database = route === 'directly' ? server : await pgbouncer(server)
    const engine = await open({ connectionString: database.url }, { name: 'q', keepMs: 60_000 })
    t.teardown(async () => {
      await engine.close()
      for (const each of new Set([database, server])) await each.remove()
    })
    const alter = async (how: string): Promise<void> => {
      await sql(server.url, `alter system ${how}`)
      await sql(server.url, 'select pg_reload_conf()')
    }
    const waiters = async (): Promise<number[]> =>
      (await sql<{ pid: number }>(server.url, `${backends} and wait_event = 'SyncRep'`)).map(({ pid }) => pid)
    await alter(`set client_min_messages = error`)
    await alter(`set synchronous_standby_names = 'standby'`)
    await until(async () => (await waiters()).length > 0)

    // Add the job twice. The second try finds the row from the first, and must fail too, because that row hasn't been
    // replicated.
    for (const attempt of ['first', 'second']) {
      let result: unknown
      void engine.add(job('k', { isKeyed: true })).then(
        (added) => (result = added),
        (error: unknown) => (result = error),
      )
      await until(async () => {
        await sql(server.url, 'select pg_cancel_backend(pid) from unnest($1::integer[]) pid', [await waiters()])
        return result !== undefined
      })
      t.match(result, { code: 'ERR_QUEUE', message: /standby was cancelled/ }, `${attempt} try`)
    }

    await until(async () => (await waiters()).length === 2)
    const abandoned = await waiters()
    await t.resolves(
      until(async () => !(await waiters()).some((pid) => abandoned.includes(pid))),
      'abandoned ones end',
    )
    await alter('reset synchronous_standby_names')
    await until(async () => (await engine.add(job('k', { isKeyed: true })).catch(() => undefined)) !== undefined)
  })
}

t.test('with a limit of three connections', { skip: noPostgres ?? false }, async (t) => {
  const [server, relay] = await Promise.all([postgres(), Relay.open(t)])
  relay.target = server.port
  const admin = await new TestSchema(server.url).connect()
  await admin.query(`create role few login password '${password}' connection limit 3`)
  await admin.query('grant create on database postgres to few')
  const connectionString = `postgres://few:${password}@127.0.0.1:${relay.port}/postgres`
  const engine = await open({ connectionString }, { name: 'q', keepMs: 60_000 })
  t.teardown(() => Promise.all([engine.close(), admin.end()]).then(() => server.remove()))
  const pids = async (): Promise<number[]> => (await admin.query<{ pid: number }>(backends)).rows.map(({ pid }) => pid)
  const lease = (key: string) => engine.values.replace('entities/t/leases', key, 0, success)

  await t.test('the engine replaces silently dropped connections, and terminates their sessions', async (t) => {
    await Promise.all([engine.add(job('a')), engine.depths(), engine.values.get('g', 'k')])
    const forgotten = await pids()
    relay.forget()
    const added = engine.add(job('lost')).catch((error: unknown) => error)
    // This write may succeed or fail, depending on whether a background lease renewal has already detected the dead
    // connection.
    t.match(await lease('first').then(String, String), /^\d+$|stopped responding/)
    t.ok(await lease('second'))
    t.match(await added, { code: 'ERR_QUEUE', message: /no response/ })
    t.equal(await engine.add(job('next')), 'stored')
    t.strictSame([forgotten.length, (await pids()).filter((pid) => forgotten.includes(pid))], [2, []])
  })

  await t.test('a slow write of an entity lease succeeds, and is not mistaken for a dead connection', async (t) => {
    await admin.query(`create function slow() returns trigger language plpgsql
      as $$begin perform pg_sleep(2); return null; end$$;
      create trigger slow after insert on telepathine_q.entries execute function slow()`)
    const before = relay.connections
    t.ok(await lease('slow'))
    await until(async () => relay.connections > before && (await pids()).length === 2)
  })
})

t.test(
  'the engine recovers if dead connections exhaust the connection limit',
  { skip: noPostgres ?? false },
  async (t) => {
    const [server, relay] = await Promise.all([postgres(), Relay.open(t)])
    relay.target = server.port
    await sql(server.url, `create role few login password '${password}' connection limit 2`)
    await sql(server.url, 'grant create on database postgres to few')
    const connectionString = `postgres://few:${password}@127.0.0.1:${relay.port}/postgres`
    const engine = await open({ connectionString }, { name: 'q', keepMs: 60_000 })
    t.teardown(() => engine.close().then(() => server.remove()))
    relay.forget()
    await t.rejects(engine.add(job('a')), { code: 'ERR_QUEUE' })
    await t.resolves(until(() => engine.add(job('b')).then(Boolean, () => sleep(250, false))))
  },
)

t.test('during a database failure', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  await sql(server.url, `create role app login password '${password}'; grant create on database postgres to app`)
  const schema = new TestSchema(server.url)
  const connectionString = server.url.replace('//telepathine:', '//app:')
  const engine = await open({ connectionString }, { name: schema.name, keepMs: 60_000 })
  t.teardown(() => engine.close().then(() => server.remove()))
  const received = await receiving(engine, 1_000)
  const full = `create function @.full() returns trigger language plpgsql as $$begin raise disk_full; end$$;
    create trigger is_full before insert on @.jobs execute function @.full();
    create trigger is_full before insert on @.entries execute function @.full();
    create trigger is_full before insert on @.blobs execute function @.full()`
  const changeRole = (change: string) => () =>
    schema.sql(`alter role app ${change}`).then(() => disconnectRole(schema.url, 'app'))
  const resetRole = (change: string) => () => schema.sql(`alter role app ${change}`)

  const faults: [name: string, message: RegExp, begin: () => unknown, end: () => unknown][] = [
    ['down', /ECONNREFUSED|terminated|ECONNRESET|EPIPE/, () => server.kill(), () => server.start()],
    ['read-only', /read-only|terminat/, changeRole('set default_transaction_read_only = on'), resetRole('reset all')],
    ['full', /disk_full/, () => schema.sql(full), () => schema.sql('drop function @.full cascade')],
    ['out of connections', /too many|terminat/, changeRole('connection limit 0'), resetRole('connection limit -1')],
    ['silent', /no response within 5 s|timeout/, () => server.pause(), () => server.resume()],
  ]
  for (const [name, message, begin, end] of faults) {
    await t.test(`rejects with ERR_QUEUE while the database is ${name}, and recovers afterwards`, async (t) => {
      const deliveryOf = (token: string) => received.find((delivery) => delivery.token === token)
      await engine.add(job(name))
      await until(() => deliveryOf(name) !== undefined)
      await begin()
      const calls = [
        engine.add(job(`${name} meanwhile`)),
        engine.values.replace('g', name, 0, success),
        ...Array.from({ length: 20 }, () => engine.putBlob('b', success, true)),
      ]
      const errors = await Promise.all(calls.map((call) => call.catch((error: unknown) => error)))
      t.match(
        errors,
        errors.map(() => ({ code: 'ERR_QUEUE', message })),
      )
      await end()
      // Insert the job directly, to check that the engine recovers without any call to it.
      await schema.sql(`insert into @.inbox values (nextval('@.serials'), $1, 's', '', 0, false)`, [`${name} later`])
      await until(() => deliveryOf(`${name} later`) !== undefined)
      await engine.finish(deliveryOf(name) as Delivery, success)
      t.strictSame(await schema.sql('select state, turn from @.jobs where token = $1', [name]), [
        { state: 'done', turn: 1 },
      ])
    })
  }
})
