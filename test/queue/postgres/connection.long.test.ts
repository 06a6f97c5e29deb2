import pg from 'pg'
import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { open } from '../../../lib/queue/postgres/own-pools.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileMs } from '../../fixtures/limits.js'
import { Relay } from '../../fixtures/relay.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, password, postgres, sql } from '../fixtures/postgres.js'
import { earlier, success, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileMs)

const errorOf = (call: Promise<unknown>): Promise<{ message?: string } | undefined> =>
  call.then(
    () => undefined,
    (error: Error) => error,
  )
const refusal = { code: 'ERR_QUEUE', message: /read-only transaction/, maybeExecuted: false }

t.test('a read-only server', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  let roles = 0
  /** A role whose sessions stay read-only or writable as they began, like those to an address that has moved. */
  const newRole = async () => {
    const name = `role${++roles}`
    await sql(
      server.url,
      `create role ${name} login password '${password}'; grant create on database postgres to ${name}`,
    )
    const setReadOnly = async (isOn: boolean): Promise<void> => {
      await sql(server.url, `alter role ${name} set default_transaction_read_only = ${isOn}`)
      if (isOn)
        await sql(server.url, `select pg_terminate_backend(pid, 5000) from pg_stat_activity where usename = '${name}'`)
    }
    return { name, url: server.url.replace('//telepathine:', `//${name}:`), setReadOnly }
  }
  const untilRefused = (write: () => Promise<unknown>) =>
    until(async () => refusal.message.test(String((await errorOf(write()))?.message)))

  for (const isBorrowed of [false, true]) {
    await t.test(
      `fails each kind of write as not executed, on ${isBorrowed ? 'borrowed' : 'own'} connections`,
      async (t) => {
        const [role, relay] = [await newRole(), await Relay.open(t)]
        relay.target = server.port
        const connectionString = role.url.replace(`:${server.port}/`, `:${relay.port}/`)
        const pool = new pg.Pool({ connectionString, ...(isBorrowed && { onConnect: () => undefined }) })
        const queue = await openQueue(pool, { name: role.name })
        const peer = await new Telepathine(0).start().ready()
        const work = new Dispatcher(peer, { queue })
        t.teardown(async () => {
          await peer.stop({ grace: 0 })
          await queue.close()
          await pool.end()
        })
        const store = queue.store<number>('s')
        await store.set('k', 1)
        const token = await work.enqueue('j')
        await work.schedule('tick', '0 3 1 1 *')
        await role.setReadOnly(true)
        await untilRefused(() => store.set('k', 2))

        const client = await new TestSchema(role.url).connect()
        await client.query('begin')
        const writes: Record<string, () => Promise<unknown>> = {
          set: () => store.set('k', 2),
          update: () => store.update('k', () => 2),
          delete: () => store.delete('k'),
          clear: () => store.clear(),
          lock: () => queue.lock('l', () => undefined),
          enqueue: () => work.enqueue('j'),
          'enqueue of a blob': () => work.enqueue('j', new Uint8Array(1 << 20)),
          'enqueue with dedupe': () => work.enqueue('j', 1, { dedupe: 'd' }),
          'enqueue with a client': () => work.enqueue('j', 1, { client }),
          cancel: () => work.cancel(token),
          pause: () => work.pause('j'),
          limit: () => work.limit('j', 1),
          schedule: () => work.schedule('tock', '0 3 1 1 *'),
          unschedule: () => work.unschedule('tick'),
          pauseSchedule: () => work.pauseSchedule('tick'),
          runSchedule: () => work.runSchedule('tick'),
        }
        for (const [name, write] of Object.entries(writes)) t.match(await errorOf(write()), refusal, name)
        await client.end()
        t.equal(await store.get('k'), 1, 'reads go on')

        const [before, beganAt] = [relay.connections, performance.now()]
        for (let n = 0; n < 200; n++) await errorOf(store.set('k', 2))
        const allowed = 2 * (2 + (performance.now() - beganAt) / 200)
        t.ok(relay.connections - before <= allowed, `${relay.connections - before} connections for 200 writes`)

        await role.setReadOnly(false)
        await until(async () => (await errorOf(store.set('k', 3))) === undefined)
        t.equal(await queue.lock('l', () => store.get('k')), 3, 'a new connection finds the primary')
      },
    )
  }

  await t.test('leaves no failed transaction open, on the schema of 1.2.0 with a strict isolation', async (t) => {
    const role = await newRole()
    const schema = `telepathine_${role.name}`
    await sql(
      server.url,
      `${(await earlier()).schemaSql(role.name)}; grant usage on schema ${schema} to ${role.name};
      grant all on all tables in schema ${schema} to ${role.name};
      grant all on all sequences in schema ${schema} to ${role.name};
      alter role ${role.name} set default_transaction_isolation = serializable`,
    )
    const engine = await open({ connectionString: role.url }, { name: role.name, keepMs: 60_000 })
    t.teardown(() => engine.close())
    t.equal(engine.setup.version, 1)
    const write = () => engine.values.replace('g', 'k', 0, success)
    await role.setReadOnly(true)
    await untilRefused(write)
    for (let n = 0; n < 5; n++) t.match(await errorOf(write()), refusal)
  })
})
