/**
 * Runs the contract tests, which all queue engines share, against each broker. Each server is started only once. Server
 * failures are covered by each engine's own tests.
 */
import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import t from 'tap'
import { open } from '../../lib/queue/amqp/engine.js'
import { open as openJetStream } from '../../lib/queue/jetstream/engine.js'
import { openQueue, Queue } from '../../lib/work/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { onCallContract } from '../work/fixtures/on-call-contract.js'
import { scheduleContract } from '../work/fixtures/schedule-contract.js'
import { job } from './fixtures/broker.js'
import { contract, services } from './fixtures/contract.js'
import { controlContract } from './fixtures/control-contract.js'
import { lockContract } from './fixtures/lock-contract.js'
import { missing, nats, rabbit, type Server } from './fixtures/servers.js'
import { valueContract } from './fixtures/value-contract.js'
import type { TestQueue } from './fixtures/workshop.js'

t.setTimeout(fileTimeoutMs)
t.jobs = 2

/** All tests can share one queue, because each uses its own job names. */
function sharedQueue({ url }: Server): () => Promise<TestQueue> {
  return async () => ({ open: () => openQueue(url), remove: async () => undefined })
}

t.test('RabbitMQ passes the queue contract tests', { skip: missing('rabbitmq-server') ?? false }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  // Create all RabbitMQ queues up front: one takes 1.5 s, and creating many concurrently takes no longer.
  const first = await open(server.url, { name: 'telepathine', keepMs: 3_600_000 })
  const create = async (service: string): Promise<void> => (await first.consume(service, 1, () => undefined)).stop()
  await Promise.all([...services.map(create), first.add({ ...job('late', 'nobody'), delayMs: 600 })])
  await first.close()
  await contract(t, sharedQueue(server), { hasPriorities: false, countsAll: false, knowsJobs: false, isFaulty: false })
  await t.test('passes the contract tests for job inspection and cleanup', async (t) =>
    onCallContract(t, await openQueue(server.url, { name: 'operated' })),
  )
})

t.test('JetStream passes the queue contract tests', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())
  const traits = { hasPriorities: false, countsAll: false, knowsJobs: true, isFaulty: false }
  await t.test('passes the contract tests for durable jobs', (t) => contract(t, sharedQueue(server), traits))
  const nc = await connect({ servers: server.url })
  t.teardown(() => nc.close())
  const { streams } = await jetstreamManager(nc)
  // Simulates the expiry of a job's outcome, which normally takes a minute. It first waits for the job to be removed
  // from the job stream, which happens once a failure has been propagated to the dependent jobs.
  const forget = async (token: string): Promise<void> => {
    const filter = { subjects_filter: `telepathine.job.*.${token}` }
    await until(async () => (await streams.info('telepathine_jobs', filter)).state.subjects === undefined)
    await streams.purge('telepathine_outcomes', { filter: `telepathine.outcome.${token}` })
  }
  // Open the engine in this thread, because worker threads are slow to start.
  const settings = { name: 'telepathine', keepMs: 60_000 }
  const inProcess = async (): Promise<Queue> => new Queue(server.url, await openJetStream(server.url, settings))
  const queue = { open: inProcess, remove: async () => undefined, forget }
  await t.test('passes the contract tests for cancellation, pausing, rate limits and dependencies', (t) =>
    controlContract(t, async () => queue),
  )
  await t.test('queue.url omits the credentials, even if the password contains # and @', async (t) => {
    const opened = await openQueue(server.url.replace('//', '//user:a#b@c@'))
    t.teardown(() => opened.close())
    t.equal(opened.url, server.url)
  })
  await t.test('passes the contract tests for job inspection and cleanup', async (t) =>
    onCallContract(t, await openQueue(server.url, { name: 'operated' })),
  )
  await t.test('passes the contract tests for locks', (t) => lockContract(t, () => openQueue(server.url)))
  await t.test('passes the contract tests for key-value storage', (t) => valueContract(t, () => openQueue(server.url)))
  await t.test('passes the contract tests for schedules', (t) => scheduleContract(t, () => openQueue(server.url)))
})
