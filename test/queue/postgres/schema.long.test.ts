import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import pg from 'pg'
import t, { type Test } from 'tap'
import * as presentCore from '../../../lib/index.js'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import * as presentWork from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { noPostgres, postgres, sql } from '../fixtures/postgres.js'
import { asRole, createRoles, grantToPlain, restoreDump } from './fixtures/dumps.js'
import { releasedEngine, TestSchema } from './fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const present = { ...presentCore, ...presentWork }
const lib = join(await releasedPackage(), 'dist/lib')
const old = {
  ...(await import(join(lib, 'index.js'))),
  ...(await import(join(lib, 'work/index.js'))),
} as typeof present

async function start(t: Test, release: typeof present, { url, name }: TestSchema) {
  const queue = await release.openQueue(url, { name })
  const peer = new release.Telepathine(0, () => queue.peers())
  const work = new release.Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await peer.stop()
    await queue.close()
  })
  await peer.start().joined()
  return { url, queue, work }
}

type Member = Awaited<ReturnType<typeof start>>

/** Checks that two processes can work together using deduplication, transactional enqueues, stores and locks. */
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

t.test('sharing a schema with the previous release', { skip: noPostgres ?? false }, async (t) => {
  const [server, released] = await Promise.all([postgres(), releasedEngine()])
  t.teardown(() => server.remove())
  await createRoles(server)
  const created = async (create: typeof schemaSql): Promise<TestSchema> => {
    const schema = new TestSchema(server.url)
    await sql(server.url, create(schema.name))
    await grantToPlain(schema)
    return schema
  }
  const upgraded = async (t: Test): Promise<TestSchema> => {
    const { schema } = await restoreDump(t, server, '1.2.0')
    await sql(schema.url, schemaSql(schema.name))
    return schema
  }

  for (const [origin, create] of Object.entries({
    'created by the previous release, and upgraded': async () => {
      const schema = await created(released.schemaSql)
      await sql(schema.url, schemaSql(schema.name))
      return schema
    },
    'created by this release': () => created(schemaSql),
    'upgraded from version 1': upgraded,
  })) {
    await t.test(`both releases interoperate under a role that cannot migrate (schema ${origin})`, async (t) => {
      const schema = await create(t)
      const plain = asRole(schema, 'plain')
      if (!origin.startsWith('created by the previous')) {
        await t.rejects(old.openQueue(plain.url, { name: plain.name }), /have its owner run.*telepathine sql/)
        await sql(schema.url, released.schemaSql(schema.name))
      }
      const warnings = await captureWarnings(async () => {
        const [ours, theirs] = [await start(t, present, plain), await start(t, old, plain)]
        await cooperate(t, ours, theirs, 'down')
        await cooperate(t, theirs, ours, 'up')
      })
      t.notMatch(warnings.join(), /schema|transaction/)
    })
  }

  await t.test('an upgrade makes a running process of the previous release remember failed jobs', async (t) => {
    const schema = await created(released.schemaSql)
    const { work } = await start(t, old, schema)
    await sql(schema.url, schemaSql(schema.name))
    const canceled = await work.enqueue('unserved')
    await work.cancel(canceled)
    await schema.sql('update @.jobs set due = 0')
    await until(async () => !(await work.has(canceled)))
    work.serve('dependent', () => 'ran', { durable: true })
    await t.rejects(work.outcome(await work.enqueue('dependent', '', { after: [canceled] })), { code: 'ERR_ABORTED' })
  })

  await t.test('both releases interoperate on stored data if the previous one started first', async (t) => {
    const { schema } = await restoreDump(t, server, previousRelease.version)
    const theirs = await start(t, old, asRole(schema, 'plain'))
    const ours = await start(t, present, asRole(schema, 'keeper'))
    await cooperate(t, ours, theirs, 'down')
    await cooperate(t, theirs, ours, 'up')
  })
})
