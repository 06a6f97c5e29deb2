import t, { type Test } from 'tap'
import type { Delivery } from '../../../../lib/queue/engine.js'
import { open } from '../../../../lib/queue/postgres/open.js'
import { schemaSql } from '../../../../lib/queue/postgres/schema.js'
import { functionsVersion } from '../../../../lib/queue/postgres/wire.js'
import { fileTimeoutMs } from '../../../fixtures/limits.js'
import { commitOf, releases } from '../../../fixtures/release.js'
import { until } from '../../../fixtures/until.js'
import { noPostgres, postgres, sql } from '../../fixtures/postgres.js'
import { asRole, createRoles, outdatedDumps, restoreDump } from '../fixtures/dumps.js'
import { after, begin, failure, job, openAs, releasedEngine, success, TestSchema } from '../fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const rejection = /no longer has the functions that this process calls: restart it with telepathine 2\.0\.0 or later/

const migrate = ({ url, name }: TestSchema): Promise<unknown> => sql(url, schemaSql(name))

/** Resolves to the names of the routines whose version isn't among the supported ones. */
async function oldRoutines(schema: TestSchema): Promise<string[]> {
  const rows = await schema.sql<{ name: string }>(`select proname as name from pg_proc
    where pronamespace = '@'::regnamespace and proname !~ '_(6|${functionsVersion})$' order by proname`)
  return rows.map(({ name }) => name)
}

const rejecting = [...['call', 'enqueue', 'place'].flatMap((name) => [2, 3, 4, 5].map((it) => `${name}_${it}`)), 'step']

t.test('replacing the functions of earlier releases', { skip: noPostgres ?? false }, async (t) => {
  const [server, released] = await Promise.all([postgres(), releasedEngine()])
  t.teardown(() => server.remove())
  await createRoles(server)
  const createdByPrevious = async (t: Test) => {
    const schema = new TestSchema(server.url)
    return { schema, old: await openAs(t, released.open, schema) }
  }

  await t.test('a new schema rejects old releases, so that they do not install their own functions', async (t) => {
    const schema = new TestSchema(server.url)
    await migrate(schema)
    t.strictSame(await oldRoutines(schema), rejecting)
    for (const name of rejecting) {
      const statement = name.startsWith('call')
        ? `call @.${name}('step', '{}', null, null)`
        : name.startsWith('enqueue')
          ? `call @.${name}('{}', null, null)`
          : `select @.${name}('{}', null)`
      await t.rejects(schema.sql(statement), { message: rejection }, name)
    }
  })

  for (const { version } of releases.slice(2)) {
    await t.test(`no unsupported code from release ${version} is left after an upgrade`, async (t) => {
      const { schema } = await restoreDump(t, server, version)
      await migrate(asRole(schema, 'keeper'))
      t.strictSame(await oldRoutines(schema), rejecting)
    })
  }

  await t.test('no unsupported code is left in a schema that was upgraded before', async (t) => {
    for (const version of outdatedDumps) {
      const { schema } = await restoreDump(t, server, version)
      await sql(schema.url, released.schemaSql(schema.name))
      await migrate(asRole(schema, 'keeper'))
      t.strictSame(await oldRoutines(schema), rejecting, version)
    }
  })

  for (const upgrades of [['2.0.0', 'this release'], ['this release']]) {
    await t.test(`release 1.9.0 fails loudly and changes nothing after ${upgrades.join(' and ')}`, async (t) => {
      const { open: openUnsupported } = await releasedEngine(commitOf('1.9.0'))
      const { schema } = await restoreDump(t, server, '1.9.0')
      const old = await openAs(t, openUnsupported, schema)
      await old.stores.change('s', 'k', { value: { bytes: success, expiresAt: Infinity } })
      if (upgrades.length > 1) await sql(schema.url, released.schemaSql(schema.name))
      await migrate(schema)
      const refusal = { code: 'ERR_QUEUE', message: rejection }
      await t.rejects(old.add(job('refused')), refusal)
      await t.rejects(old.stores.change('s', 'k', { value: { bytes: failure, expiresAt: Infinity } }), refusal)
      await t.rejects(openAs(t, openUnsupported, schema), refusal)
      const { stores } = await openAs(t, open, schema)
      t.same([...(await stores.get('s', 'k'))!.bytes], [...success])
    })
  }

  await t.test('the functions of the previous release are unchanged', async (t) => {
    const { schema } = await createdByPrevious(t)
    const list = () =>
      schema.sql(
        `select oid, prosrc from pg_proc where pronamespace = '@'::regnamespace and proname ~ '_6$' order by 1`,
      )
    const before = await list()
    await migrate(schema)
    t.strictSame(await list(), before)
  })

  await t.test('a statement of the previous release that is running during an upgrade succeeds', async (t) => {
    const { schema, old } = await createdByPrevious(t)
    await old.add(job('before'))
    const tool = await begin(t, schema, schemaSql(schema.name))
    const blocker = await begin(t, schema, 'select from @.fences for update')
    const adding = old.add(job('during'))
    await until(async () => (await schema.sql('select from pg_locks where not granted')).length > 0)
    await tool.query('commit')
    await blocker.query('commit')
    t.equal(await adding, 'stored')
  })

  await t.test('an upgrade locks no table of the previous release against writes', async (t) => {
    const { schema } = await createdByPrevious(t)
    const tables = await schema.sql<{ it: string }>(`select '@.' || tablename it from pg_tables where schemaname = '@'`)
    await begin(t, schema, `lock ${tables.map(({ it }) => it).join()} in row exclusive mode`)
    await t.resolves(openAs(t, open, schema))
  })

  await t.test("an upgrade keeps the user's objects, and does not wait for their locks", async (t) => {
    const { schema } = await restoreDump(t, server, '1.9.0')
    const own = ['restore()', 'sweep(bigint)', 'step(text)', 'take_4(text)', 'report_2(jsonb, bytea)']
    await schema.sql(`
      ${own.map((it) => `create function @.${it} returns integer language sql as 'select 1';`).join('')}
      create view public.through_v1 as select * from @.depths('{}', null);
      create view @.through_v4 as select * from @.depths_4('{}', null);
      create view @.waiting as select token from @.jobs where state = 'ready';
      create table public.notes (text text, is_swept boolean default @.sweep_items_4(0))`)
    const listOwn = () =>
      schema.sql(`select oid, prosrc, proowner, proacl from pg_proc where prosrc = 'select 1' order by oid`)
    const before = await listOwn()
    await begin(t, schema, 'lock public.through_v1, @.through_v4, public.notes in access share mode')

    await openAs(t, open, asRole(schema, 'keeper'))
    t.strictSame([before.length, await listOwn()], [own.length, before])
    t.ok((await schema.sql('select from @.waiting')).length > 0)
    for (const view of ['public.through_v1', '@.through_v4'])
      await t.rejects(schema.sql(`select from ${view}`), { message: rejection })
    t.equal(await (await openAs(t, open, asRole(schema, 'plain'))).add(job('a')), 'stored')
  })

  await t.test('jobs of the previous release are unchanged by an upgrade in every state, and then run', async (t) => {
    const { schema, old } = await createdByPrevious(t)
    const held: Delivery[] = []
    for (const token of ['done', 'dead', 'held']) await old.add(job(token))
    const consumer = await old.consume('s', 3, (delivery) => held.push(delivery))
    await until(() => held.length === 3)
    await consumer.stop()
    await old.finish(held[0]!, success)
    await old.bury(held[1]!, failure)
    for (const token of ['ready', 'failed']) await old.add(job(token))
    await old.control.cancel('failed', failure)
    await old.add(job('delayed', { delayMs: 3_600_000 }))
    await old.add(job('blocked', after('held')))
    // Postpone the periodic check of its dependency, which would change the row.
    await schema.sql(`update @.jobs set due = due + 3600000 where state = 'blocked'`)
    // A transaction has the job in the inbox, where no process can move it until the commit.
    const staging = `insert into @.inbox values (nextval('@.serials'), 'staged', 's', '', 10, false)`
    const client = await begin(t, schema, staging)
    const readJobs = () => schema.sql<{ token: string; state: string }>('select * from @.jobs order by token')
    const before = await readJobs()
    const states = ['blocked', 'dead', 'delayed', 'done', 'failed', 'held', 'ready']
    t.strictSame(
      before.map(({ token, state }) => [token, state]),
      states.map((state) => [state, state]),
    )

    const present = await openAs(t, open, schema)
    t.strictSame(await readJobs(), before)
    await client.query('commit')
    await old.finish(held[2]!, success)
    t.ok(await present.revive('dead'))
    await schema.sql(`update @.jobs set due = 0 where state = 'delayed'`)
    const ran: string[] = []
    await present.consume('s', 10, ({ token }) => ran.push(token))
    await until(() => ran.length === 5)
    t.strictSame(ran.toSorted(), ['blocked', 'dead', 'delayed', 'ready', 'staged'])
    t.same([...(await present.outcome('done'))!, ...(await present.outcome('failed'))!], [...success, ...failure])
  })
})
