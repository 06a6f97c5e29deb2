import { inspect } from 'node:util'
import pg from 'pg'
import t from 'tap'
import { getPoolConfig, isPool, poolUrl, redactUrl } from '../../../lib/queue/postgres/address.js'
import { getConnectTimeoutMs } from '../../../lib/queue/postgres/connection.js'
import { openQueue } from '../../../lib/work/index.js'

t.test('redactUrl() removes the credentials and the query string', async (t) => {
  for (const [url, shown] of [
    ['postgres://me:secret@db:5432/app', 'postgres://db:5432/app'],
    ['postgresql://me:se@cr:et@[::1]/app?sslmode=verify-full', 'postgresql://[::1]/app'],
    ['postgres://db/app?user=me@example.com&password=secret', 'postgres://db/app'],
    ['postgres://db?password=se@cret', 'postgres://db'],
    ['postgres://me:secret@/app?host=/run/postgresql', 'postgres:///app'],
    ['postgres://', 'postgres://'],
  ] as const) {
    t.equal(redactUrl(url), shown)
  }
})

t.test('rejects a malformed URL without leaking its password', async (t) => {
  const passwords = ['secret/1', '1/secret', '1?secret', '1#secret', 'a@secret/1']
  const others = ['postgres:me:secret@db', 'postgress://me:secret@db', ' postgres://me:secret@db', 'password=secret']
  for (const url of [...passwords.map((it) => `postgres://me:${it}@db/app`), 'postgres://me:secret@a,b/c', ...others]) {
    const error = await openQueue(url).catch((thrown: unknown) => thrown)
    t.match(error, { code: 'ERR_OPTION', message: /^queue url must be / }, url)
    t.notMatch(inspect(error), /secret/)
  }
})

t.test("getPoolConfig() copies a pool's password and TLS key, and applies pg.defaults", async (t) => {
  const pool = new pg.Pool({ host: 'db', database: 'app', password: 'secret', ssl: { key: 'key', ca: 'ca' }, max: 50 })
  t.match(getPoolConfig(pool), { host: 'db', password: 'secret', ssl: { key: 'key', ca: 'ca' }, max: undefined })
  t.equal(poolUrl(pool), 'postgres://db/app')
  const { ssl } = pg.defaults
  pg.defaults.ssl = true
  try {
    t.match(getPoolConfig(new pg.Pool({ host: 'db' })), { ssl: true })
  } finally {
    pg.defaults.ssl = ssl
  }
})

t.test('getPoolConfig() keeps socket and authentication settings, but drops query_timeout', async (t) => {
  const copied = { keepAlive: true, keepAliveInitialDelayMillis: 7, scramMaxIterations: 1e6 }
  t.match(getPoolConfig(new pg.Pool({ ...copied, query_timeout: 1 })), { ...copied, query_timeout: undefined })
})

t.test('the connect timeout comes from the pool, URL or environment, and is always finite', async (t) => {
  const limits = (variable: string): number[] => {
    process.env['PGCONNECT_TIMEOUT'] = variable
    const ofUrls = [0, 2, 1e9].map((seconds) => ({ connectionString: `postgres://db?connect_timeout=${seconds}` }))
    const found = [{}, { connectionTimeoutMillis: 9 }, ...ofUrls].map(getConnectTimeoutMs)
    delete process.env['PGCONNECT_TIMEOUT']
    return found
  }
  for (const low of ['', '0', '1', 'soon']) t.strictSame(limits(low), [5_000, 9, 5_000, 2_000, 2 ** 31 - 1])
  t.strictSame(limits('30'), [30_000, 9, 30_000, 2_000, 2 ** 31 - 1])
})

t.test("getPoolConfig() returns undefined if the pool's options contain functions", async (t) => {
  class Other extends pg.Client {}
  for (const options of [
    { password: () => 'token' },
    { stream: () => t.fail('connected') },
    { ssl: { checkServerIdentity: () => undefined } },
    { onConnect: () => undefined },
    { Client: Other },
  ]) {
    t.equal(getPoolConfig(new pg.Pool(options as pg.PoolConfig)), undefined, Object.keys(options).join())
  }
})

t.test('rejects a pg Client passed instead of a Pool', async (t) => {
  t.strictSame([new pg.Pool(), new pg.Client(), {}, null].map(isPool), [true, false, false, false])
  await t.rejects(openQueue(new pg.Client() as never), {
    code: 'ERR_OPTION',
    message: /or a pg Pool, got an object/,
  })
})
