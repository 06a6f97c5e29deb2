import t from 'tap'
import { open } from '../../../lib/queue/postgres/own-pools.js'
import { openQueue, Queue } from '../../../lib/work/index.js'
import { contract } from '../fixtures/contract.js'
import { controlContract } from '../fixtures/control-contract.js'
import { lockContract } from '../fixtures/lock-contract.js'
import { noPgbouncer, noPostgres, pgbouncer, postgres } from '../fixtures/postgres.js'
import { valueContract } from '../fixtures/value-contract.js'
import type { TestQueue } from '../fixtures/workshop.js'

/**
 * The argument `pgbouncer` runs the contracts through the pooler, with a thread for each engine as in production.
 * Without it, the engines run in this thread, which saves most of the time.
 */
const isPooled = process.argv.includes('pgbouncer')

t.test('a queue on PostgreSQL', { skip: (isPooled ? noPgbouncer : noPostgres) ?? false }, async (t) => {
  const server = await postgres()
  const database = isPooled ? await pgbouncer(server) : server
  t.teardown(() => Promise.all([...new Set([database, server])].map((each) => each.remove())))
  const { url } = database
  let queues = 0
  const newQueue = async (keepMs = 3_600_000): Promise<TestQueue> => {
    const name = `q-${++queues}`
    const openHere = async () => new Queue('postgres://', await open({ connectionString: url }, { name, keepMs }))
    return { open: isPooled ? () => openQueue(url, { name, keep: keepMs }) : openHere, remove: async () => undefined }
  }
  const traits = { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }
  t.jobs = 4
  t.test('does durable work', (t) => contract(t, newQueue, traits))
  t.test('controls jobs', (t) => controlContract(t, () => newQueue(1_000)))
  t.test('has locks', async (t) => lockContract(t, (await newQueue()).open))
  t.test('has values', async (t) => valueContract(t, (await newQueue()).open))
})
