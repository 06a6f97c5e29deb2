import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import pg from 'pg'
import t, { type Test } from 'tap'
import * as presentCore from '../../../lib/index.js'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import { functionsVersion, type SchemaInfo } from '../../../lib/queue/postgres/wire.js'
import * as presentWork from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { releasedPackage } from '../../fixtures/release.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { noPostgres, password, postgres, sql } from '../fixtures/postgres.js'
import { earlier, firstWithStores, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const present = { ...presentCore, ...presentWork }
const lib = join(await releasedPackage(firstWithStores), 'dist/lib')
const old = {
  ...(await import(join(lib, 'index.js'))),
  ...(await import(join(lib, 'work/index.js'))),
} as typeof present

async function start(t: Test, release: typeof present, url: string, { name }: TestSchema) {
  const queue = await release.openQueue(url, { name })
  const peer = new release.Telepathine(0, () => queue.peers())
  const work = new release.Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await peer.stop()
    await queue.close()
  })
  await peer.start().joined()
  return { url, queue, work, version: (queue.engine.setup as SchemaInfo).version }
}

type Member = Awaited<ReturnType<typeof start>>

/**
 * Checks that two processes can work together using deduplication, transactional enqueues, stores and locks. This
 * covers the features that version 1 of the SQL functions lacks.
 */
async function cooperate(t: Test, producer: Member, worker: Member, name: string): Promise<void> {
  const { work, queue, url } = producer
  const deduped = await work.enqueue(name, 'a', { dedupe: 'id' })
  t.equal(await worker.work.enqueue(name, 'a', { dedupe: 'id' }), deduped)
  t.ok(await work.cancel(await work.enqueue(name, 'never')))
  const client = new pg.Client(url)
  await client.connect()
  await client.query('begin')
  const staged = await work.enqueue(name, randomBytes(600_000), { client, after: [deduped] })
  await client.query('commit').finally(() => client.end())
  worker.work.serve(name, (input: { length: number }) => input.length, { durable: true })
  t.equal(await work.outcome(staged, { timeout: 60_000 }), 600_000)

  await queue.store(name).set('k', 1)
  t.equal(await worker.queue.store<number>(name).update('k', (value = 0) => value + 1), 2)
  const tokenOf = (member: Member): Promise<number> => member.queue.lock(name, ({ token }) => token)
  t.ok((await tokenOf(producer)) < (await tokenOf(worker)))
}

t.test('sharing a schema with release 1.3.0', { skip: noPostgres ?? false }, async (t) => {
  const [server, first, second] = await Promise.all([postgres(), earlier(), earlier(firstWithStores)])
  t.teardown(() => server.remove())
  await sql(server.url, `create role plain login password '${password}'`)
  const plainUrl = server.url.replace('//telepathine:', '//plain:')
  /**
   * Creates a schema and applies the upgrades. The role `plain` is granted its privileges only once, before any
   * upgrade.
   */
  const migrated = async (create: typeof schemaSql, ...upgrades: (typeof schemaSql)[]): Promise<TestSchema> => {
    const schema = new TestSchema(server.url)
    const grants = [...create(schema.name).matchAll(/^-- +(grant .*)<role>;$/gm)].map(([, grant]) => `${grant}plain;`)
    await sql(server.url, create(schema.name))
    await schema.sql(`revoke all on all functions in schema @ from public; ${grants.join('')}`)
    for (const upgrade of upgrades) await sql(server.url, upgrade(schema.name))
    return schema
  }

  for (const [origin, version, migrate] of [
    ['from 1.3.0', 2, () => migrated(second.schemaSql)],
    ['from this release', functionsVersion, () => migrated(schemaSql)],
    ['upgraded from 1.2.0', functionsVersion, () => migrated(first.schemaSql, schemaSql)],
    ['upgraded and rolled back', functionsVersion, () => migrated(second.schemaSql, schemaSql, second.schemaSql)],
  ] as const) {
    await t.test(`both releases interoperate under a role that cannot migrate (schema ${origin})`, async (t) => {
      const schema = await migrate()
      const warnings = await captureWarnings(async () => {
        const [ours, theirs] = [await start(t, present, plainUrl, schema), await start(t, old, plainUrl, schema)]
        t.strictSame([ours.version, theirs.version], [version, 2])
        await cooperate(t, ours, theirs, 'down')
        await cooperate(t, theirs, ours, 'up')
      })
      t.notMatch(warnings.join(), /schema|transaction/)
    })
  }

  await t.test('the schema owner can upgrade it while a process on release 1.3.0 is running', async (t) => {
    const schema = new TestSchema(server.url)
    const [theirs, ours] = [await start(t, old, server.url, schema), await start(t, present, server.url, schema)]
    t.equal(ours.version, functionsVersion)
    await cooperate(t, ours, theirs, 'down')
    await cooperate(t, theirs, ours, 'up')
  })

  await t.test("the queue opens while a migration tool's transaction is still uncommitted", async (t) => {
    const schema = await migrated(second.schemaSql)
    const tool = await schema.connect()
    t.teardown(() => tool.end())
    await tool.query(`begin; ${schemaSql(schema.name)}`)
    t.equal((await schema.open(t)).engine.setup.version, 2)
  })
})
