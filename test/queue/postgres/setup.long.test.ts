import { randomBytes } from 'node:crypto'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/postgres/open.js'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { noPostgres, postgres, sql } from '../fixtures/postgres.js'
import { asRole, createRoles, outdatedDumps, restoreDump } from './fixtures/dumps.js'
import { after, begin, job, openAs, receiving, releasedEngine, success, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const tokenOf = async (engine: Engine): Promise<number> => {
  const lock = await engine.locks?.lock({ name: 'l', signal: new AbortController().signal, lost: () => undefined })
  await lock?.release()
  return lock?.token ?? 0
}

/** Runs a job, and a second job that depends on it. */
async function runChain(producer: Engine, worker: Engine, service: string): Promise<void> {
  await producer.add(job(`${service} 1`, { service }))
  await producer.add(job(`${service} 2`, { service, ...after(`${service} 1`) }))
  await worker.consume(service, 2, (delivery) => void worker.finish(delivery, success))
  await until(async () => (await producer.outcome(`${service} 2`)) !== undefined)
}

const takeMigrationLockSql = `select pg_advisory_xact_lock(hashtext('telepathine'), hashtext('@'))`

async function countMigrationLockWaiters(schema: TestSchema): Promise<number> {
  return (await schema.sql(`select from pg_locks where locktype = 'advisory' and not granted`)).length
}

t.test('setting up and upgrading the schema', { skip: noPostgres ?? false }, async (t) => {
  const [server, released] = await Promise.all([postgres({ max_connections: 200 }), releasedEngine()])
  t.teardown(() => server.remove())
  await createRoles(server)
  /** Restores a dump, brings it up to the previous release, and opens it with that as a role that can't upgrade it. */
  const outdated = async (t: Test, version: string) => {
    const { schema } = await restoreDump(t, server, version)
    const [keeper, plain] = [asRole(schema, 'keeper'), asRole(schema, 'plain')]
    await sql(keeper.url, released.schemaSql(schema.name))
    return { schema, keeper, plain, old: await openAs(t, released.open, plain) }
  }

  for (const version of outdatedDumps) {
    await t.test(`ten processes upgrade a schema from ${version} while the previous release uses it`, async (t) => {
      const { schema, keeper, plain, old } = await outdated(t, version)
      const client = await begin(t, schema, `insert into @.inbox values (nextval('@.serials'), 'a', 's', '', 0, false)`)
      await old.consume('s', 10, (delivery) => void old.finish(delivery, success))
      const opening = Promise.all(Array.from({ length: 10 }, () => openAs(t, open, keeper)))
      const opened = new AbortController()
      void Promise.allSettled([opening]).then(() => opened.abort())
      for (let n = 0; !opened.signal.aborted; n++) await old.add(job(`load ${n}`))
      const engines = await opening
      await client.query('commit')
      await until(async () => (await engines[0]?.outcome('a')) !== undefined)
      await until(
        async () => (await schema.sql(`select from @.jobs where service = 's' and state <> 'done'`)).length === 0,
      )
      await runChain(engines[0] as Engine, old, 'to old')
      const present = await openAs(t, open, plain)
      await runChain(old, present, 'to new')
      t.ok((await tokenOf(old)) < (await tokenOf(present)))
    })
  }

  await t.test('an upgrade by a superuser keeps the owner and the privileges, and can be run twice', async (t) => {
    const { schema, keeper, plain, old } = await outdated(t, '1.2.0')
    for (const run of [1, 2]) await t.resolves(sql(schema.url, schemaSql(schema.name)), `run ${run}`)
    for (const [role, as] of Object.entries({ plain, keeper })) await runChain(old, await openAs(t, open, as), role)
    const owners = `select relowner::regrole::text as owner from pg_class where relnamespace = '@'::regnamespace
      union select proowner::regrole::text from pg_proc where pronamespace = '@'::regnamespace`
    t.strictSame(await schema.sql(owners), [{ owner: 'keeper' }])
    const forPublic = `select from pg_proc where pronamespace = '@'::regnamespace and prokind = 'f'
      and has_function_privilege('public', oid, 'execute')`
    t.strictSame(await schema.sql(forPublic), [], 'no other role gains a function')
  })

  await t.test('a role that can create tables but does not own the schema gets the upgrade instructions', async (t) => {
    const { schema, plain } = await outdated(t, '1.4.0')
    await schema.sql('grant create on schema @ to plain')
    await t.rejects(openAs(t, open, plain), { code: 'ERR_QUEUE', message: /must be owner.*"telepathine sql/ })
    t.strictSame(await schema.sql(`select to_regclass('@.takers') as it`), [{ it: null }])
  })

  await t.test('both releases can read large blobs from before and after an upgrade', async (t) => {
    const { schema } = await restoreDump(t, server, '1.2.0')
    const [keeper, plain] = [asRole(schema, 'keeper'), asRole(schema, 'plain')]
    const blob = randomBytes(2 ** 22 + 1)
    await keeper.sql(`insert into @.blobs values ('whole', null, $1)`, [blob])
    const old = await openAs(t, released.open, keeper)
    await openAs(t, open, keeper)
    const present = await openAs(t, open, plain)
    await present.putBlob('pieces', blob, false)
    for (const id of ['whole', 'pieces']) {
      for (const engine of [old, present]) t.ok(blob.equals((await engine.blob(id)) as Uint8Array), id)
      await old.dropBlob(id)
    }
    await until(async () => (await keeper.sql(`select from @.blobs where id ~ '^(whole|pieces)'`)).length === 0)
  })

  for (const isolation of ['read committed', 'serializable']) {
    for (const task of ['create', 'upgrade']) {
      await t.test(
        `processes that waited for each other to ${task} the schema all open it (${isolation})`,
        async (t) => {
          const schema =
            task === 'create' ? new TestSchema(await server.fresh()) : (await restoreDump(t, server, '1.4.0')).schema
          const database = new URL(schema.url).pathname.slice(1)
          await schema.sql(`alter database ${database} set default_transaction_isolation = '${isolation}'`)
          const blocker = await begin(t, schema, takeMigrationLockSql)
          const opening = Promise.allSettled([1, 2, 3].map(() => openAs(t, open, schema)))
          await until(async () => (await countMigrationLockWaiters(schema)) === 3)
          await blocker.query('commit')
          t.strictSame(
            (await opening).filter(({ status }) => status === 'rejected'),
            [],
          )
        },
      )
    }
  }

  await t.test("a role that cannot migrate waits for a migration tool's transaction to commit", async (t) => {
    const { schema, keeper, plain, old } = await outdated(t, '1.3.0')
    const tool = await begin(t, keeper, schemaSql(schema.name))
    const opening = openAs(t, open, plain)
    await until(async () => (await countMigrationLockWaiters(schema)) === 1)
    await tool.query('commit')
    await t.resolves(runChain(old, await opening, 'upgraded'))
  })

  await t.test('an upgrade that stays blocked is rejected, and leaves no session waiting on the server', async (t) => {
    const { schema, keeper, old } = await outdated(t, '1.3.0')
    const tool = await begin(t, keeper, schemaSql(schema.name))
    const message = /cannot be upgraded \(.*lock timeout\): another transaction/
    await Promise.all([
      t.rejects(openAs(t, open, keeper), { code: 'ERR_QUEUE', message }),
      runChain(old, old, 'during'),
    ])
    t.equal(await countMigrationLockWaiters(schema), 0)
    await tool.query('rollback')
    await runChain(old, await openAs(t, open, keeper), 'upgraded')
  })

  await t.test('an upgrade that loses a deadlock is retried', async (t) => {
    const { schema, keeper, old } = await outdated(t, '1.3.0')
    const blocker = await begin(t, schema, takeMigrationLockSql)
    const opening = openAs(t, open, keeper)
    await until(async () => (await countMigrationLockWaiters(schema)) === 1)
    // The tool holds a lock that the upgrade needs, and waits behind it for the migration lock. It never checks for
    // deadlocks itself, so the upgrade is the one that is rolled back.
    const tool = await begin(t, schema, `set local deadlock_timeout = '1h'; alter function @.step cost 5`)
    const locking = tool.query(schema.expand(takeMigrationLockSql))
    await until(async () => (await countMigrationLockWaiters(schema)) === 2)
    await blocker.query('commit')
    await locking
    await tool.query('commit')
    await t.resolves(runChain(old, await opening, 'upgraded'))
  })

  await t.test('the queue keeps working in running and new processes after its tables are truncated', async (t) => {
    const schema = new TestSchema(server.url)
    const engine = await openAs(t, open, schema)
    const tables = await schema.sql<{ it: string }>(`select '@.' || tablename it from pg_tables where schemaname = '@'`)
    const truncate = () => schema.sql(`truncate ${tables.map(({ it }) => it).join()} restart identity`)
    await engine.records.replace({ name: 'r', revision: 0, bytes: success }, [])
    const [before, changes] = [await tokenOf(engine), await engine.records.changes?.(undefined)]
    await truncate()
    await runChain(engine, engine, 'open')
    t.ok((await tokenOf(engine)) > before)
    t.equal((await engine.records.changes?.(changes?.mark))?.names, undefined, 'any record may have changed')
    await engine.close()
    await truncate()
    const reopened = await openAs(t, open, schema)
    await runChain(reopened, await openAs(t, released.open, schema), 'new')
  })

  /** Each function creates a schema with an unfinished job, and resolves to that job's token. */
  const sources = {
    'this release': async (t: Test) => {
      const schema = new TestSchema(server.url)
      const source = await openAs(t, open, schema)
      for (const token of ['a', 'b', 'c', 'first']) await source.add(job(token, { service: 'other' }))
      await source.values?.replace('entities/room/states', 'tea', 0, success)
      await source.close()
      return { schema, unfinished: 'first' }
    },
    'release 1.2.0': async (t: Test) => {
      const { schema, folder } = await restoreDump(t, server, '1.2.0')
      const tokens = JSON.parse(await readFile(join(folder, 'tokens.json'), 'utf8')) as { before: string }
      return { schema, unfinished: tokens.before }
    },
  }
  for (const [writer, write] of Object.entries(sources)) {
    await t.test(`dependencies and revisions written by ${writer} stay valid after a sequence reset`, async (t) => {
      const { schema, unfinished } = await write(t)
      const [entry] = await schema.sql<{ revision: string }>(`select revision from @.entries where key = 'tea'`)
      let revision = Number(entry?.revision)
      let engine: Engine | undefined
      // Reset the sequence twice: first while the queue is closed, then while a process has it open.
      for (const move of ['first', 'second']) {
        await schema.sql('alter sequence @.serials restart')
        engine ??= await openAs(t, open, schema)
        t.equal(await engine.add(job(`after ${move}`, after(unfinished))), 'stored')
        const next = (await engine.values?.replace('entities/room/states', 'tea', revision, success)) as number
        t.ok(next > revision)
        revision = next
        await until(async () => {
          const recent = `select from @.counters where name = 'serials' and value > $1::bigint - 2000`
          return (await schema.sql(recent, [next])).length > 0
        })
      }
      const received: Delivery[] = await receiving(engine as Engine)
      await engine?.add(job('free'))
      await until(() => received.length > 0)
      t.match(received, { length: 1, 0: { token: 'free' } })
    })
  }
})

t.test(
  'a standby is reported as read-only whatever its schema, and works once promoted',
  { skip: noPostgres ?? false },
  async (t) => {
    const server = await postgres()
    t.teardown(() => server.remove())
    await createRoles(server)
    const [current, outdated] = [await restoreDump(t, server, '1.9.0'), await restoreDump(t, server, '1.4.0')]
    await sql(current.schema.url, schemaSql(current.schema.name))
    const urls = [asRole(current.schema, 'plain').url, asRole(outdated.schema, 'keeper').url] as const
    await using queue = await openQueue(urls[0])
    await queue.store('s').set('k', 1)
    await writeFile(join(server.folder, 'standby.signal'), '')
    await server.restart()
    t.equal(await queue.store('s').get('k'), 1, 'an open queue can still read')
    const refusal = { code: 'ERR_QUEUE', message: /^PostgreSQL: [^:]* read-only transaction$/, maybeExecuted: false }
    for (const url of urls) await t.rejects(openQueue(url), refusal)
    await sql(server.url, 'select pg_promote()')
    for (const url of urls) await t.resolves(openQueue(url).then((opened) => opened.close()))
  },
)
