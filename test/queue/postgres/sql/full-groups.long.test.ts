import t, { type Test } from 'tap'
import { pick, seededRandom } from '../../../../lib/common/pure/random.js'
import type { Delivery, NewJob } from '../../../../lib/queue/engine.js'
import { nowMs } from '../../../../lib/queue/postgres/sql/define.js'
import { fileTimeoutMs } from '../../../fixtures/limits.js'
import { until } from '../../../fixtures/until.js'
import { noPostgres, postgres } from '../../fixtures/postgres.js'
import { countClaimReads, failure, job, openAs, releasedEngine, success, TestSchema } from '../fixtures/engines.js'

t.setTimeout(fileTimeoutMs)

const groupId = (number: number): string => String(number).padStart(5, '0')
/** Keeps the stored ranges from expiring, so that a missing opening can't go unnoticed. */
const extendRangesSql = `update @.full_ranges set expires = ${nowMs} + 1000`

/** Starts a worker that holds one job in each group with an even number. Each has two more waiting, by priority. */
async function crowded(t: Test, schema: TestSchema, groups: number) {
  const tapped = await schema.open(t)
  const { engine } = tapped
  let added = 0
  const newJob = (group: number, more?: Partial<NewJob>) =>
    job(`${group} ${added++}`, { group: groupId(group), ...more })
  await engine.groups.setLimits('s', { groupConcurrency: 1 })
  for (const priority of [3, 3, 0])
    await Promise.all(Array.from({ length: groups }, (_, at) => engine.add(newJob(2 * at, { priority }))))
  const held = new Set<Delivery>()
  const consumer = await engine.consume('s', 10 * groups, (delivery) => held.add(delivery))
  await until(async () => held.size === groups && (await schema.sql('select from @.full_ranges')).length > 0)
  return { tapped, engine, consumer, held, newJob }
}

/** Resolves to the number of groups that have a ready job and a free slot, or that exceed their limit. */
async function countUnsettled(schema: TestSchema, limit: number): Promise<number> {
  const held = "count(*) filter (where state = 'held')"
  const groups = `select from @.grouped group by grp having ${held} > $1 or ${held} < $1 and bool_or(state = 'ready')`
  return (await schema.sql(groups, [limit])).length
}

t.test('claims among many full groups', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())

  await t.test('a claim reads no more index entries with ten times as many full groups', async (t) => {
    const reads: number[] = []
    for (const groups of [200, 2_000]) {
      const schema = new TestSchema(server.url)
      const { engine, consumer, newJob } = await crowded(t, schema, groups)
      await consumer.stop()
      await engine.add(newJob(groups + 1))
      // The first claims store the ranges, and let the server mark the dead index entries.
      for (const _ of [1, 2]) await countClaimReads(schema, extendRangesSql)
      await engine.add(newJob(groups + 51))
      const { claimed, entries } = await countClaimReads(schema, extendRangesSql)
      t.equal(claimed, 1)
      reads.push(entries)
    }
    t.ok(reads[1]! < 2 * reads[0]! && reads[0]! < 200, reads.join(' and '))
  })

  await t.test('every change that lets a group start a job is noticed within a stored range', async (t) => {
    const schema = new TestSchema(server.url)
    const { tapped, engine, held, newJob } = await crowded(t, schema, 120)
    const admin = await schema.connect()
    t.teardown(() => admin.end())
    tapped.intercept = (args, send) =>
      args.includes('wants') ? admin.query(schema.expand(extendRangesSql)).then(send) : send()
    const random = seededRandom(1)
    const end = (act: (delivery: Delivery) => Promise<unknown>) => () => {
      const delivery = pick(random, [...held])!
      held.delete(delivery)
      return act(delivery)
    }
    const anyJob = (more?: Partial<NewJob>) => newJob(random.below(240), more)
    const changes = [
      () => engine.add(anyJob()),
      () => engine.add(anyJob({ priority: 3 })),
      () => engine.add(anyJob({ delayMs: 1 })),
      () => {
        const each = anyJob()
        return engine.deduping.add({
          ...each,
          id: each.token,
          replaces: true,
          attempts: 5,
          expiresAt: Infinity,
        } as never)
      },
      end((delivery) => engine.finish(delivery, success)),
      end((delivery) => engine.bury(delivery, failure)),
      end((delivery) => engine.requeue(delivery, 3_600_000, 'counted')),
      end((delivery) => engine.control.cancel(delivery.token, failure).then(() => engine.finish(delivery, failure))),
    ]
    for (let round = 0; round < 12; round++) {
      for (const change of changes) {
        await change()
        await until(async () => (await countUnsettled(schema, 1)) === 0)
      }
    }
    tapped.intercept = undefined
    await engine.groups.setLimits('s', { groupConcurrency: 2 })
    await t.resolves(
      until(async () => (await countUnsettled(schema, 2)) === 0),
      'a higher limit applies',
    )
  })

  await t.test('no range is stored while a process on the previous release has the queue open', async (t) => {
    const schema = new TestSchema(server.url)
    const { held, newJob } = await crowded(t, schema, 120)
    const old = await openAs(t, (await releasedEngine()).open, schema)
    await old.add(newJob(101))
    await until(() => held.size === 121)
    await schema.sql('delete from @.full_ranges')
    await countClaimReads(schema)
    t.strictSame(await schema.sql('table @.full_ranges'), [])
  })

  await t.test('a claim reads an opening only once if its group has jobs of another priority', async (t) => {
    const schema = new TestSchema(server.url)
    const { engine, consumer, newJob } = await crowded(t, schema, 120)
    await consumer.stop()
    await Promise.all(Array.from({ length: 1_000 }, (_, at) => engine.add(newJob(0, { group: `00100-${at}` }))))
    for (const _ of [1, 2]) await countClaimReads(schema, extendRangesSql)
    const { claimed, entries } = await countClaimReads(schema, extendRangesSql)
    t.equal(claimed, 10)
    t.ok(entries < 500, `${entries} index entries`)
  })

  await t.test('expired hints are removed', async (t) => {
    const schema = new TestSchema(server.url)
    const { engine, consumer, newJob } = await crowded(t, schema, 120)
    await consumer.stop()
    await engine.add(newJob(101))
    const countHints = async () =>
      (await schema.sql('select from @.openings union all select from @.full_ranges')).length
    t.ok((await countHints()) > 1)
    await schema.sql('update @.full_ranges set expires = expires - 60000')
    await t.resolves(until(async () => (await countHints()) === 0))
  })
})
