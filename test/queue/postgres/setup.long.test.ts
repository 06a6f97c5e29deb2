import { randomBytes } from 'node:crypto'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/postgres/own-pools.js'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import { functionsVersion } from '../../../lib/queue/postgres/wire.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { noPostgres, password, postgres, sql } from '../fixtures/postgres.js'
import { after, earlier, job, receiving, success, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const tokenOf = async (engine: Engine): Promise<number> => {
  const lock = await engine.locks?.lock({ name: 'l', signal: new AbortController().signal, lost: () => undefined })
  await lock?.release()
  return lock?.token ?? 0
}

t.test('setting up and upgrading the schema', { skip: noPostgres ?? false }, async (t) => {
  const [server, released] = await Promise.all([postgres(), earlier()])
  t.teardown(() => server.remove())
  const openAs = async (t: Test, release: typeof open, { name }: TestSchema, role = 'telepathine') => {
    const connectionString = server.url.replace('//telepathine:', `//${role}:`)
    const engine = await release({ connectionString }, { name, keepMs: 60_000 })
    t.teardown(() => engine.close())
    return engine
  }
  /** Runs a job, and a second job that depends on it. */
  const runChain = async (producer: Engine, worker: Engine, service: string): Promise<void> => {
    await producer.add(job(`${service} 1`, { service }))
    await producer.add(job(`${service} 2`, { service, ...after(`${service} 1`) }))
    await worker.consume(service, 2, (delivery) => void worker.finish(delivery, success))
    await until(async () => (await producer.outcome(`${service} 2`)) !== undefined)
  }

  await t.test('ten processes can upgrade the schema concurrently while release 1.2.0 is using it', async (t) => {
    const schema = new TestSchema(server.url)
    const old = await openAs(t, released.open, schema)
    const client = await schema.connect()
    t.teardown(() => client.end())
    await client.query(
      schema.expand(`begin; insert into @.inbox values (nextval('@.serials'), 'a', 's', '', 0, false)`),
    )
    await old.consume('s', 10, (delivery) => void old.finish(delivery, success))
    const opening = Promise.all(Array.from({ length: 10 }, () => openAs(t, open, schema)))
    const opened = new AbortController()
    void opening.finally(() => opened.abort())
    for (let n = 0; !opened.signal.aborted; n++) await old.add(job(`load ${n}`))
    const engines = await opening
    t.strictSame(new Set(engines.map(({ setup }) => setup.version)), new Set([functionsVersion]))
    await client.query('commit')
    await until(async () => (await engines[0]?.outcome('a')) !== undefined)
    await runChain(engines[0] as Engine, await openAs(t, released.open, schema), 'to old')
    await runChain(old, engines[1] as Engine, 'to new')
  })

  await t.test('both release 1.2.0 and the current release can read large blobs after an upgrade', async (t) => {
    const schema = new TestSchema(server.url)
    const [old, blob] = [await openAs(t, released.open, schema), randomBytes(2 ** 22 + 1)]
    await old.putBlob('whole', blob, false)
    const present = await openAs(t, open, schema)
    await present.putBlob('pieces', blob, false)
    for (const id of ['whole', 'pieces']) {
      for (const engine of [old, present]) t.ok(blob.equals((await engine.blob(id)) as Uint8Array), id)
      await old.dropBlob(id)
    }
    await until(async () => (await schema.sql('select from @.blobs')).length === 0)
  })

  await t.test('release 1.2.0 can use a schema that the current release created', async (t) => {
    const schema = new TestSchema(server.url)
    const present = await openAs(t, open, schema)
    const old = await openAs(t, released.open, schema)
    await runChain(present, old, 'to old')
    await runChain(old, present, 'to new')
    t.ok((await tokenOf(old)) < (await tokenOf(present)))
  })

  await t.test('an unprivileged role can use the schema before and after the owner upgrades it', async (t) => {
    const schema = new TestSchema(server.url)
    await schema.sql(`create role keeper login password '${password}'; create role plain login password '${password}';
      grant create on database postgres to keeper`)
    await (await openAs(t, released.open, schema, 'keeper')).close()
    const grants = [...released.schemaSql(schema.name).matchAll(/^-- +(grant .*)<role>;$/gm)]
    await schema.sql(`revoke all on all functions in schema @ from public;
      ${grants.map(([, grant]) => `${grant}plain;`).join('')}`)
    const url = server.url.replace('//telepathine:', '//plain:')
    const opening = async (): Promise<void> => (await openQueue(url, { name: schema.name })).close()
    t.match(await captureWarnings(opening), [new RegExp(`permission denied.*"telepathine sql ${schema.name}"`)])
    const before = await openAs(t, open, schema, 'plain')
    await runChain(before, before, 'before')

    for (const run of [1, 2]) await t.resolves(sql(server.url, schemaSql(schema.name)), `run ${run}`)
    t.strictSame(await captureWarnings(opening), [])
    for (const role of ['plain', 'keeper']) await runChain(before, await openAs(t, open, schema, role), role)
    const owners = `select relowner::regrole::text as owner from pg_class where relnamespace = '@'::regnamespace
      union select proowner::regrole::text from pg_proc where pronamespace = '@'::regnamespace`
    t.strictSame(await schema.sql(owners), [{ owner: 'keeper' }])
    const forPublic = `select from pg_proc where pronamespace = '@'::regnamespace and prokind = 'f'
      and has_function_privilege('public', oid, 'execute')`
    t.strictSame(await schema.sql(forPublic), [], 'no other role gains a function')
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

  for (const [writer, release] of Object.entries({ 'this release': open, '1.2.0': released.open })) {
    await t.test(`dependencies and revisions written by ${writer} stay valid after a sequence reset`, async (t) => {
      const schema = new TestSchema(server.url)
      const source = await openAs(t, release, schema)
      for (const token of ['a', 'b', 'c', 'first']) await source.add(job(token, { service: 'other' }))
      let revision = (await source.values.replace('g', 'k', 0, success)) as number
      await source.close()
      let engine: Engine | undefined
      // Reset the sequence twice: first while the queue is closed, then while a process has it open.
      for (const move of ['first', 'second']) {
        await schema.sql('alter sequence @.serials restart')
        engine ??= await openAs(t, open, schema)
        t.equal(await engine.add(job(`after ${move}`, after('first'))), 'stored')
        const next = (await engine.values?.replace('g', 'k', revision, success)) as number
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
