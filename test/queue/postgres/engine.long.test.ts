import t from 'tap'
import { open } from '../../../lib/queue/postgres/open.js'
import { openQueue, Queue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { contract } from '../fixtures/contract.js'
import { controlContract, type ForgetfulQueue } from '../fixtures/control-contract.js'
import { dedupeContract } from '../fixtures/dedupe-contract.js'
import { lockContract } from '../fixtures/lock-contract.js'
import { noPgbouncer, noPostgres, serverBy, sql } from '../fixtures/postgres.js'
import { valueContract } from '../fixtures/value-contract.js'

/**
 * The test variant, from the command line. By default, the engines connect directly and run in this thread, which is
 * much faster than using worker threads.
 * `pgbouncer` connects through PgBouncer, and `distant` through a proxy that adds latency. Both run each engine in a
 * worker thread, as in production.
 */
const [variant] = process.argv.slice(2)
const route = variant === 'pgbouncer' || variant === 'distant' ? variant : 'postgres'
const skip = (route === 'pgbouncer' ? noPgbouncer : noPostgres) ?? false

t.setTimeout(fileTimeoutMs)

t.test('a queue on PostgreSQL', { skip }, async (t) => {
  const server = await serverBy(route)
  t.teardown(() => server.remove())
  const { url } = server
  let queues = 0
  const newQueue = async (keepMs = 3_600_000): Promise<ForgetfulQueue> => {
    const name = `q-${++queues}`
    const openHere = async () => new Queue('postgres://', await open({ connectionString: url }, { name, keepMs }))
    return {
      open: route === 'postgres' ? openHere : () => openQueue(url, { name, keep: keepMs }),
      remove: async () => undefined,
      forget: async (token) => {
        await sql(url, `update "telepathine_${name}".jobs set due = 0 where token = $1`, [token])
      },
    }
  }
  const traits = { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }
  t.jobs = 4
  t.test('passes the contract tests for durable jobs', (t) => contract(t, newQueue, traits))
  t.test('passes the contract tests for cancellation, pausing, rate limits and dependencies', (t) =>
    controlContract(t, newQueue),
  )
  t.test('passes the contract tests for deduplication', async (t) => dedupeContract(t, await newQueue()))
  t.test('passes the contract tests for locks', async (t) => lockContract(t, (await newQueue()).open))
  t.test('passes the contract tests for key-value storage', async (t) => valueContract(t, (await newQueue()).open))
})
