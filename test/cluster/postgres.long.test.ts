/**
 * Short tests against a real PostgreSQL server. The long ones, and those that use PgBouncer, are in
 * `postgres.deep.test.ts`.
 */
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher, openQueue } from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { chaos } from '../queue/fixtures/chaos.js'
import { noPostgres, postgres, sql } from '../queue/fixtures/postgres.js'
import { runRounds } from '../queue/fixtures/rounds.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2
const options = { skip: noPostgres ?? false }

t.test('each job has exactly one outcome despite worker crashes and database restarts', options, async (t) => {
  for await (const { stored, violations } of chaos('postgres', 1, 1)) {
    t.ok(stored > 0)
    t.strictSame(violations, [])
  }
})

t.test('only one process at a time holds a lock, despite database restarts', options, async (t) => {
  const result = await runRounds({ engine: 'postgres', rounds: 40, faults: ['restart'], longMs: 1_000 })
  t.strictSame(result.violations, [])
  t.match(result, { overlaps: 0, refused: 0 })
})

t.test('peers configured with only a database URL and a network key form one cluster per queue', options, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const join = async (name: string) => {
    const queue = await openQueue(server.url, { name })
    const peer = new Telepathine(0, () => queue.peers(), { address: 'auto', network: 'the key of this test' })
    const work = new Dispatcher(peer, { queue })
    await peer.start().ready()
    const leave = async (): Promise<void> => {
      await work.stop({ grace: 0 })
      await queue.close()
      await peer.stop()
    }
    t.teardown(leave)
    return { queue, peer, leave }
  }
  const [first, second, third, other] = await Promise.all([join('app'), join('app'), join('app'), join('other')])
  const app = [first, second, third]
  await until(() => app.every(({ peer }) => peer.livePeers().length === 2))
  t.match(first.peer.name, /^127\.0\.0\.1:/, 'the source of the route to the database')
  await until(async () => (await first.queue.peers()).length === 3)
  t.strictSame((await first.queue.peers()).toSorted(), app.map(({ peer }) => peer.name).toSorted())
  t.strictSame(other.peer.livePeers(), [])
  await third.leave()
  t.notOk((await first.queue.peers()).includes(third.peer.name), 'a closed queue lists its peer no longer')
})

/** Returns the total number of rows in all user tables. */
async function rowsIn(url: string): Promise<number> {
  const tables = await sql<{ name: string }>(url, 'SELECT relid::regclass::text AS name FROM pg_stat_user_tables')
  const counts = tables.map(({ name }) => `(SELECT count(*) FROM ${name})`)
  const [row] = await sql<{ rows: string }>(url, `SELECT ${counts.join(' + ')} AS rows`)
  return Number(row?.rows)
}

t.test('all rows for finished jobs and locks are deleted after the retention period', options, async (t) => {
  const server = await postgres()
  const queue = await openQueue(server.url, { keep: 1_000 })
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop({ grace: 0 })
    await queue.close()
    await peer.stop()
    await server.remove()
  })
  work.serve('echo', (input) => input, { durable: true, concurrency: 64 })
  let count = 0
  /** Runs each kind of operation that leaves rows in the database. */
  const round = async (): Promise<void> => {
    const id = `round ${++count}`
    const plain = await Promise.all(
      Array.from({ length: 100 }, (_, i) => work.enqueue('echo', i, { key: `${id} ${i}` })),
    )
    const large = await work.enqueue('echo', new Uint8Array(count % 10 === 1 ? 1_500_000 : 1))
    const last = await work.enqueue('echo', id, { after: [...plain.slice(-3), large] })
    await work.cancel(await work.enqueue('echo', id, { delay: 60_000 }))
    await queue.lock(id, () => undefined)
    await until(async () => (await work.peek(last)) !== undefined || !(await work.has(last)))
  }
  // A few rows always remain: those for the process, the job controls (such as pauses and rate limits) and the queue's
  // identity.
  const maxRest = 10
  for (let i = 0; i < 20; i++) await round()
  const before = count
  t.ok((await rowsIn(server.url)) > maxRest)
  // Rows must also be deleted under load. Without cleanup, twenty rounds would leave 2,000 outcomes.
  const load = async (): Promise<boolean> => (await round(), (await rowsIn(server.url)) < (count - before) * 100)
  await t.resolves(until(load), 'under load')
  await t.resolves(
    until(async () => (await rowsIn(server.url)) <= maxRest + count),
    'at rest, except for the failure of one canceled job per round',
  )
  const isEmpty = async (): Promise<boolean> => {
    await sql(server.url, 'update telepathine.failures set due = 0')
    return (await rowsIn(server.url)) <= maxRest
  }
  await t.resolves(until(isEmpty), 'once the failures have expired too')
})
