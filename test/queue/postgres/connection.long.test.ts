import pg from 'pg'
import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { open } from '../../../lib/queue/postgres/open.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Relay } from '../../fixtures/relay.js'
import { until } from '../../fixtures/until.js'
import { disconnectRole, noPostgres, password, postgres, sql } from '../fixtures/postgres.js'
import { job, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const errorOf = (call: Promise<unknown>): Promise<{ message?: string } | undefined> =>
  call.then(
    () => undefined,
    (error: Error) => error,
  )
const refusal = { code: 'ERR_QUEUE', message: /read-only transaction/, maybeExecuted: false }

t.test('with a read-only PostgreSQL server', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  let roles = 0
  /**
   * Creates a role that can be made read-only. Its sessions keep the mode that they started with, which simulates
   * connections that still lead to a read-only server after a failover.
   */
  const newRole = async () => {
    const name = `role${++roles}`
    await sql(
      server.url,
      `create role ${name} login password '${password}'; grant create on database postgres to ${name}`,
    )
    const setReadOnly = async (isOn: boolean): Promise<void> => {
      await sql(server.url, `alter role ${name} set default_transaction_read_only = ${isOn}`)
      if (isOn) await disconnectRole(server.url, name)
    }
    return { name, url: server.url.replace('//telepathine:', `//${name}:`), setReadOnly }
  }
  const untilRefused = (write: () => Promise<unknown>) =>
    until(async () => refusal.message.test(String((await errorOf(write()))?.message)))

  for (const isBorrowed of [false, true]) {
    await t.test(`writes reject as not executed (${isBorrowed ? 'borrowed' : 'own'} connection pool)`, async (t) => {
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
      t.equal(await store.get('k'), 1, 'reads still work')

      const [before, beganAt] = [relay.connections, performance.now()]
      for (let n = 0; n < 200; n++) await errorOf(store.set('k', 2))
      const allowed = 2 * (2 + (performance.now() - beganAt) / 200)
      t.ok(relay.connections - before <= allowed, `${relay.connections - before} connections for 200 writes`)

      await role.setReadOnly(false)
      await until(async () => (await errorOf(store.set('k', 3))) === undefined)
      t.equal(await queue.lock('l', () => store.get('k')), 3, 'a new connection finds the primary')
    })
  }

  await t.test('all reads succeed, even while concurrent writes are rejected', async (t) => {
    const role = await newRole()
    const queue = await openQueue(role.url, { name: role.name })
    const peer = await new Telepathine(0).start().ready()
    const work = new Dispatcher(peer, { queue })
    t.teardown(() => peer.stop({ grace: 0 }).then(() => queue.close()))
    const store = queue.store<number>('s')
    await store.set('k', 1)
    work.serve('text', (length: number) => 'x'.repeat(length), { durable: true })
    const [waiting, done, large] = [
      await work.enqueue('j'),
      await work.enqueue('text', 1),
      await work.enqueue('text', 1e6),
    ]
    await errorOf(work.outcome(await work.enqueue('text', -1, { attempts: 1 })))
    await work.outcome(large)
    await work.schedule('tick', '0 3 1 1 *')
    const reads: Record<string, () => Promise<unknown>> = {
      get: () => store.get('k'),
      'a burst of gets': () => Promise.all(Array.from({ length: 2_500 }, (_, at) => store.get(`k${at}`))),
      keys: () => Promise.all([1, 2, 3].map(() => store.keys().next())),
      outcome: () => work.outcome(done),
      'a large outcome': async () => (await work.outcome<string>(large)).length,
      peek: () => Promise.all([work.peek(done), work.peek(waiting)]),
      has: () => work.has(waiting),
      progress: () => work.progress(waiting),
      job: () => work.job(waiting),
      jobs: () => work.jobs('j'),
      dead: () => work.dead('text'),
      finished: () => work.finished('text'),
      queues: () => work.queues(),
      overview: async () => (await work.overview()).map((it) => [it.name, it.waiting, it.dead]),
      schedules: () => work.schedules(),
    }
    const expected = new Map<string, unknown>()
    for (const [name, read] of Object.entries(reads)) expected.set(name, await read())
    await role.setReadOnly(true)
    await untilRefused(() => store.set('k', 2))

    for (const [name, read] of Object.entries(reads)) {
      const other = queue.store('other')
      const writes = [store.set('k', 2), other.set('k', 2), store.clear(), work.enqueue('j')].map(errorOf)
      t.strictSame(await read().catch(String), expected.get(name), name)
      t.match(await Promise.all(writes), [refusal, refusal, refusal, refusal])
    }
  })

  await t.test('watch() still reports new outcomes, even if reading them takes several statements', async (t) => {
    const role = await newRole()
    const engine = await open({ connectionString: role.url }, { name: role.name, keepMs: 60_000 })
    t.teardown(() => engine.close())
    const sizes = new Map<string, number | undefined>()
    for (const token of 'abcd') {
      await engine.add(job(token))
      await engine.watch(token, (outcome) => sizes.set(token, outcome?.length))
    }
    await role.setReadOnly(true)
    await untilRefused(() => engine.add(job('e')))
    await sql(
      server.url,
      `update telepathine_${role.name}.jobs set state = 'done', outcome = repeat('x', 600000)::bytea`,
    )
    await until(() => sizes.size === 4)
    t.strictSame(new Set(sizes.values()), new Set([600_000]))
  })
})
