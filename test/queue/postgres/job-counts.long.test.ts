/**
 * Tests the queries that count and list jobs. Set the environment variable `JOBS=1000000` to check how many rows they
 * read from a larger queue.
 */
import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { onCallContract } from '../../work/fixtures/on-call-contract.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { TestSchema } from './fixtures/engines.js'

interface Plan {
  readonly 'Relation Name'?: string
  readonly 'Actual Rows': number
  readonly 'Actual Loops': number
  readonly 'Rows Removed by Filter'?: number
  readonly 'Shared Hit Blocks': number
  readonly 'Shared Read Blocks': number
  readonly Plans?: readonly Plan[]
}

function rowsOf(plan: Plan): number {
  const own = plan['Relation Name']
    ? (plan['Actual Rows'] + (plan['Rows Removed by Filter'] ?? 0)) * plan['Actual Loops']
    : 0
  return (plan.Plans ?? []).reduce((sum, each) => sum + rowsOf(each), own)
}

t.setTimeout(fileTimeoutMs)

t.test('counting and listing jobs on PostgreSQL', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres({ autovacuum: 'off' })
  t.teardown(() => server.remove())
  await t.test('the engine passes the contract tests for job inspection and cleanup', async (t) =>
    onCallContract(t, await openQueue(server.url)),
  )

  const fill = (schema: TestSchema, count: number, state: string, name: string) =>
    schema.sql(`insert into @.jobs (token, id, due, rank, state, service, bytes, outcome)
      select 't' || n, n, 4e12 + n / 8, 10, ${state}, (${name})::bytea, 'x', 'x' from generate_series(1, ${count}) n`)

  await t.test('each query reads a bounded number of rows, with both stale and fresh planner statistics', async (t) => {
    const schema = new TestSchema(server.url)
    const tapped = await schema.open(t)
    const { engine } = tapped
    const count = Number(process.env['JOBS'] ?? 80_000)
    await fill(schema, 3, "'done'", "'gone'")
    await schema.sql('vacuum analyze @.jobs')
    await schema.sql('delete from @.jobs')
    await fill(
      schema,
      count,
      "(array['ready', 'delayed', 'dead', 'done'])[n % 4 + 1]",
      "case when n <= 480 then 'few' else 'many' end",
    )
    const client = await schema.connect()
    t.teardown(() => client.end())
    const within = async <T>(what: string, most: number, read: () => Promise<T>): Promise<T> => {
      const texts: string[] = []
      tapped.intercept = (_, send, { text }) => (texts.push(text), send())
      const result = await read()
      let [rows, pages] = [0, 0]
      for (const text of texts.filter((each) => each.includes('found(it)'))) {
        const answers = await client.query(text.replace('select it::', 'explain (analyze, buffers, format json) $&'))
        const plan = ([answers].flat().at(-1)!.rows[0] as { 'QUERY PLAN': [{ Plan: Plan }] })['QUERY PLAN'][0].Plan
        rows += rowsOf(plan)
        pages += plan['Shared Hit Blocks'] + plan['Shared Read Blocks']
      }
      t.ok(rows > 0 && rows <= most, `${what}: ${rows} rows, ${pages} pages`)
      return result
    }
    for (const before of ['select 1', 'vacuum analyze @.jobs']) {
      await schema.sql(before)
      t.hasStrict(await within('survey', 35_000, () => engine.lists.survey()), [
        { service: 'few', waiting: 120, delayed: 120, dead: 120, heads: [4e12] },
        { service: 'many', waiting: 10_000, atLeast: ['waiting', 'delayed', 'dead'] },
      ])
      for (const name of ['few', 'many']) {
        await within(`dead of ${name}`, 41, () =>
          engine.lists.page(name, 'dead', 20, undefined, { isNewestFirst: true }),
        )
        const { jobs } = await within(`finished of ${name}`, 10_020, () => engine.history.page(name, 20, undefined))
        t.equal(jobs.length, name === 'few' ? 0 : 20)
      }
      t.match(await within('token', 1, () => engine.find('t2')), { state: 'dead', service: 'few' })
    }
  })

  await t.test('the job counts are complete even if the job names do not fit in one statement', async (t) => {
    const schema = new TestSchema(server.url)
    const { engine } = await schema.open(t)
    await fill(schema, 2_001, "(array['ready', 'dead'])[n % 2 + 1]", "'name' || n")
    const survey = await engine.lists.survey()
    t.equal(survey.filter(({ waiting, dead = 0 }) => waiting + dead === 1).length, 2_001)
  })

  await t.test('paging through finished jobs works for large outcomes stored in the same millisecond', async (t) => {
    const schema = new TestSchema(server.url)
    const { engine } = await schema.open(t)
    await fill(schema, 7, "'done'", "'s'")
    await schema.sql("update @.jobs set outcome = repeat('x', 400000)::bytea")
    const first = await engine.history.page('s', 5, undefined)
    const last = await engine.history.page('s', 5, first.next)
    t.equal([...first.jobs, ...last.jobs].map(({ token }) => token).join(''), 't7t6t5t4t3t2t1')
    t.equal(last.next, undefined)
  })
})
