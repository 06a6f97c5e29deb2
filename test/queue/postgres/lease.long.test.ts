import pg from 'pg'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { job, success, TestSchema } from './fixtures/engines.js'

t.test('process leases', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  t.jobs = 3

  t.test('process and entity leases are renewed while another statement waits for a row lock', async (t) => {
    const schema = new TestSchema(server.url)
    const { engine } = await schema.open(t)
    // Connect up front, because the blocked statement below waits for the row lock for only 3 s.
    const [client, admin] = [await schema.connect(), await schema.connect()]
    const ask = async (text: string) => (await admin.query<{ expires: string }>(schema.expand(text))).rows
    t.teardown(() => Promise.all([client.end(), admin.end()]))
    await client.query(schema.expand(`begin; select from @.counters where name = 'lock token' for update`))
    let ended = 0
    const request = { name: 'l', signal: new AbortController().signal, lost: () => undefined }
    const stuck = engine.locks.lock(request).finally(() => ended++)
    const waiting = `select from pg_stat_activity where wait_event_type = 'Lock' and strpos(query, '@"') > 0`
    await until(async () => (await ask(waiting)).length === 1)
    const expiry = async () => (await ask('select expires from @.processes'))[0]?.expires
    const before = Number(await expiry())
    await engine.directory.announce('peer')
    t.ok(await engine.values.replace('entities/t/leases', 'id', 0, success))
    t.ok(await engine.values.get('entities/t/leases', 'id'))
    t.strictSame([Number(await expiry()) > before, ended], [true, 0])
    await client.query('rollback')
    await stuck
  })

  t.test('a process that stops reading a response does not keep its row locks', async (t) => {
    const schema = new TestSchema(server.url)
    const tap = await schema.open(t)
    await Promise.all([1, 2, 3, 4].map((n) => tap.engine.add(job(`j${n}`, { bytes: Buffer.alloc(250_000) }))))
    // Use a Unix socket, whose buffers are as small as those of a real network connection.
    const silent = new pg.Client({ connectionString: `${server.url}?host=${server.folder}/..` })
    await silent.on('error', () => undefined).connect()
    const { stream } = silent.connection
    t.teardown(() => void stream.destroy())
    const [sent, released] = [deferred(), deferred()]
    tap.intercept = async (args, send, statement) => {
      if (!args.includes('wants')) return send()
      stream.pause()
      silent.query(statement).catch(() => undefined)
      sent.resolve()
      return released.promise.then(() => Promise.reject(new Error('silent')))
    }
    await tap.engine.consume('s', 4, () => undefined)
    await sent.promise
    await until(
      async () => (await schema.sql(`select from pg_stat_activity where wait_event = 'ClientWrite'`)).length > 0,
    )
    t.equal((await schema.sql(`select from @.jobs, @.fences where state = 'held' for update nowait`)).length, 4)
    tap.intercept = undefined
    released.resolve()
  })

  t.test('evicting a dead process releases its jobs, even if its row in the processes table is gone', async (t) => {
    const schema = new TestSchema(server.url)
    const [gone, heir] = await schema.pair(t)
    const taken = deferred<unknown>()
    await gone.engine.add(job('a'))
    await gone.engine.consume('s', 1, taken.resolve)
    await taken.promise
    gone.cut()
    const again = deferred<unknown>()
    await heir.engine.consume('s', 1, again.resolve)
    await schema.sql('delete from @.processes where id = $1', [gone.engine.notices.process])
    await schema.sql('select @.evict#($1, null)', [{ process: gone.engine.notices.process, why: 'expired' }])
    t.match(await again.promise, { token: 'a', attempt: 2 })
  })
})
