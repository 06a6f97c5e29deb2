import { once } from 'node:events'
import pg from 'pg'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Telepathine } from '../../../lib/index.js'
import { PgConnection } from '../../../lib/queue/postgres/connection.js'
import { Queue } from '../../../lib/queue/queue.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Relay } from '../../fixtures/relay.js'
import { freePorts } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { disconnectRole, noPgbouncer, password, pgbouncer, postgres, sql } from '../fixtures/postgres.js'
import { job, success, type Tapped, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 3

const options = { skip: noPgbouncer ?? false }
/** A connect timeout so long that an operation waiting for the server never times out during the test. */
const patient = '?connect_timeout=600'
const Counter = defineEntity('counter', { state: () => ({ n: 0 }), methods: { add: ({ state }) => ++state.n } })

function endOf(operation: Promise<unknown>): Promise<string> {
  const failed = ({ code, maybeExecuted }: { code: string; maybeExecuted?: boolean }): string =>
    code === 'ERR_QUEUE' ? (maybeExecuted === false ? 'unsent' : 'unknown') : code
  return operation.then(() => 'done', failed)
}

/**
 * Holds back the response to the next statement whose arguments contain `text`. Resolves to a function that fails that
 * statement.
 */
function holdAnswer(tapped: Tapped, text: string): Promise<(code?: string) => void> {
  return new Promise((resolve) => {
    tapped.intercept = async (args, send) => {
      if (!args.includes(text)) return send()
      tapped.intercept = undefined
      await send()
      const { promise, reject } = deferred()
      resolve((code) => reject(Object.assign(new Error('lost'), { code })))
      return promise
    }
  })
}

const restart = t.test('operations wait for a restarting server, but shutdown does not', options, async (t) => {
  const server = await postgres()
  // Set a short `query_wait_timeout`, or PgBouncer could hold a background statement past the queue's 5 s timeout,
  // which would fail the operations that are waiting for the server.
  const pooler = await pgbouncer(server, ['query_wait_timeout = 1'])
  t.teardown(() => pooler.remove().then(() => server.remove()))
  const sources = [server.url + patient, pooler.url + patient].flatMap((connectionString) => [
    connectionString,
    new pg.Pool({ connectionString, onConnect: () => undefined }).on('error', () => undefined),
  ])
  const users = await Promise.all(
    sources.map(async (source, at) => {
      const queue = await openQueue(source, { name: `q${at}` })
      const peer = await new Telepathine(0).start().ready()
      const work = new Dispatcher(peer, { queue })
      const counters = new Entities(work, Counter, { leaseMS: 600_000 })
      work.serve('idle', () => undefined, { durable: true })
      await counters.get('a').add()
      return { queue, peer, work, counters, store: queue.store<number>('s') }
    }),
  )
  const kill = async (): Promise<void> => {
    await server.kill()
    // Wait until PgBouncer has noticed the outage. It queues statements until its first login to the server fails, and
    // rejects them after that.
    const probe = () => sql(`${pooler.url}?query_timeout=200`, 'select').then(String, String)
    await until(async () => /failing|cannot/.test(await probe()))
  }

  await kill()
  const operations = users.flatMap(({ queue, work, counters, store }) => [
    work.enqueue('mail', 1),
    work.enqueue('mail', 'x'.repeat(2_000_000)),
    work.enqueue('mail', 3, { dedupe: 'id' }),
    work.pause('mail'),
    work.resume('mail'),
    work.dead('mail'),
    store.update('a', (n = 0) => n + 1),
    store.set('b', 1),
    queue.lock('l', () => undefined, { wait: 0 }),
    counters.get('a').add(),
  ])
  const ends = Promise.all(operations.map(endOf))
  await server.start()
  t.strictSame([...new Set(await ends)], ['done'])
  for (const { work, counters, store } of users) {
    t.match(await work.queues(), [{ name: 'mail', waiting: 3, isPaused: undefined }])
    t.strictSame([await store.get('a'), await counters.get('a').add()], [1, 3])
    await counters.stop()
  }

  await kill()
  const stops = users.map(async ({ queue, peer, work, store }) => {
    const controller = new AbortController()
    const locked = endOf(queue.lock('l', () => undefined, { signal: controller.signal }))
    const waiting = [store.set('b', 2), work.enqueue('mail', 4)].map(endOf)
    controller.abort()
    t.equal(await locked, 'ERR_ABORTED')
    await peer.stop({ grace: 600_000 })
    await queue.close()
    t.strictSame(await Promise.all(waiting), ['unsent', 'unsent'])
  })
  await Promise.all(stops)
})

const outage = t.test(
  'operations fail fast during a long outage, but wait for the server again in the next',
  options,
  async (t) => {
    const [server, relay] = await Promise.all([postgres(), Relay.open(t)])
    relay.target = server.port
    const queue = await openQueue(server.url.replace(`:${server.port}`, `:${relay.port}`))
    t.teardown(() => queue.close().then(() => server.remove()))
    const store = queue.store('s')
    await server.kill()
    t.equal(await endOf(store.get('a')), 'unsent')
    const before = relay.connections
    t.strictSame([await endOf(store.set('a', 1)), await endOf(queue.lock('l', () => 1))], ['unsent', 'unsent'])
    t.ok(relay.connections - before < 50, 'a wait makes a hundred tries')
    await server.start()
    await until(async () => (await endOf(store.get('a'))) === 'done')

    relay.target = await freePorts(1)
    relay.reset()
    const tries = relay.connections
    const read = endOf(store.get('a'))
    await until(() => relay.connections > tries + 5)
    relay.target = server.port
    t.equal(await read, 'done')
  },
)

t.test('failures while the PostgreSQL server stays up', options, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  for (const [why, code, behind] of [
    ['a lost connection', '57P01', 'done'],
    ['another failure', undefined, 'unsent'],
  ] as const) {
    await t.test(`after ${why}, an in-flight write is not retried, and queued writes are ${behind}`, async (t) => {
      const tapped = await new TestSchema(server.url).open(t)
      const { engine } = tapped
      const store = new Queue('', engine).store('s')
      const deduped = { id: 'id', replaces: true, attempts: 1, expiresAt: Infinity, blob: undefined }
      const writes: [text: string, write: (name: string) => Promise<unknown>][] = [
        ['plain', (name) => engine.add(job(`plain ${name}`))],
        ['deduped', (name) => engine.deduping.add({ ...job(name), ...deduped })],
        ['revision', (name) => engine.values.replace('g', name, 0, success)],
        ['is_change', (name) => store.set(name, 1)],
      ]
      for (const [text, write] of writes) {
        const held = holdAnswer(tapped, text)
        const first = endOf(write('first'))
        const fail = await held
        const others = Array.from({ length: 1_100 }, (_, n) => endOf(write(`other ${n}`)))
        setImmediate(fail, code)
        t.strictSame([await first, ...new Set(await Promise.all(others))], ['unknown', behind], text)
      }
      void holdAnswer(tapped, 'store').then((fail) => fail(code))
      t.equal(await endOf(store.update('first', () => 2)), behind, 'an update that has only read')
      void holdAnswer(tapped, 'is_change').then((fail) => fail(code))
      t.strictSame(await Promise.all([store.set('a', 1), store.get('a')].map(endOf)), ['unknown', behind])
    })
  }

  await t.test('a clear() that fails after deleting one page is reported as possibly executed', async (t) => {
    const tapped = await new TestSchema(server.url).open(t)
    const store = new Queue('', tapped.engine).store('s')
    await Promise.all(Array.from({ length: 1_001 }, (_, n) => store.set(`k${n}`, n)))
    tapped.intercept = (args, send) => send().finally(() => void (args.includes('clears') && tapped.engine.close()))
    t.equal(await endOf(store.clear()), 'unknown')
  })

  await t.test('a job whose large result cannot be read is reported as possibly executed', async (t) => {
    const tapped = await new TestSchema(server.url).open(t)
    const peer = await new Telepathine(0).start().ready()
    t.teardown(() => peer.stop({ grace: 0 }))
    const work = new Dispatcher(peer, { queue: new Queue('', tapped.engine) })
    work.serve('report', () => 'x'.repeat(2_000_000), { durable: true })
    tapped.intercept = (_, send, { text }) => (text.includes(`'blob'`) ? Promise.reject(new Error('lost')) : send())
    t.equal(await endOf(work.outcome(await work.enqueue('report', 1))), 'unknown')
  })

  // Wait for the other tests, because `captureWarnings` captures warnings from the whole process.
  await Promise.all([restart, outage])
  await t.test('a role that cannot read the system catalogs can open the queue and reconnect', async (t) => {
    const url = await server.fresh()
    await sql(url, `create role app login password '${password}'`)
    await sql(url, `grant create on database ${new URL(url).pathname.slice(1)} to app`)
    await sql(url, 'revoke select on pg_stat_activity, pg_settings from public')
    const warnings = await captureWarnings(async () => {
      for (const round of ['a new schema', 'without pg_proc']) {
        const queue = await openQueue(url.replace('//telepathine:', '//app:'))
        await disconnectRole(url, 'app')
        t.equal(await endOf(queue.store('s').update('a', () => round)), 'done', round)
        await queue.close()
        await sql(url, 'revoke select on pg_proc from public')
      }
    })
    t.match(
      { warnings, count: warnings.length },
      { warnings: [/not allowed to read pg_stat_activity, pg_settings/], count: 1 },
    )
  })

  await t.test('a pipelined connection closes without waiting for a pending response', async (t) => {
    const pool = new pg.Pool({ connectionString: server.url, pipeline: true })
    const connection = await PgConnection.open(pool, 5_000, '', () => undefined)
    const answer = t.rejects(connection.query('select pg_sleep(600)'), /terminated/)
    await Promise.all([once(pool, 'remove'), connection.close(), answer])
  })
})
