import t from 'tap'
import { openQueue } from '../../../lib/work/index.js'
import { contract } from '../fixtures/contract.js'
import { controlContract } from '../fixtures/control-contract.js'
import { lockContract } from '../fixtures/lock-contract.js'
import { noPgbouncer, noPostgres, pgbouncer, postgres } from '../fixtures/postgres.js'
import { valueContract } from '../fixtures/value-contract.js'
import type { TestQueue } from '../fixtures/workshop.js'

/** The argument `pgbouncer` runs the contracts through the pooler. */
const isPooled = process.argv.includes('pgbouncer')

t.test('a queue on PostgreSQL', { skip: isPooled ? noPgbouncer : noPostgres }, async (t) => {
  const server = await postgres()
  const database = isPooled ? await pgbouncer(server) : server
  t.teardown(() => Promise.all([...new Set([database, server])].map((each) => each.remove())))
  let queues = 0
  const newQueue = async (keep = 3_600_000): Promise<TestQueue> => {
    const name = `q-${++queues}`
    return { open: () => openQueue(database.url, { name, keep }), remove: async () => undefined }
  }
  const traits = { hasPriorities: true, countsAll: true, knowsJobs: true, isFaulty: false }
  await t.test('does durable work', (t) => contract(t, newQueue, traits))
  await t.test('controls jobs', (t) => controlContract(t, () => newQueue(1_000)))
  await t.test('has locks', async (t) => lockContract(t, (await newQueue()).open))
  await t.test('has values', async (t) => valueContract(t, (await newQueue()).open))
})
