import amqp from 'amqplib'
import t, { type Test } from 'tap'
import { open } from '../../../lib/queue/amqp/engine.js'
import type { Engine } from '../../../lib/queue/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { job } from '../fixtures/broker.js'
import { missing, rabbit } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

t.test('newly created RabbitMQ queues', { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  const engine = async (t: Test): Promise<Engine> => {
    // Use a long timeout, because the broker can be slow to start.
    const opened = await open(server.url, { name: 'new', keepMs: 60_000 }, 120_000)
    t.teardown(() => opened.close())
    return opened
  }
  /** Resolves when the job with the `expected` token is delivered. */
  const delivered = (engine: Engine, service: string, expected: string): Promise<void> =>
    new Promise((resolve, reject) => {
      engine.consume(service, 10, ({ token }) => token === expected && resolve()).catch(reject)
    })
  const crash = async (): Promise<void> => {
    await server.kill()
    await server.start()
  }

  await t.test('the consumer count includes other processes', async (t) => {
    const [producer, worker] = [await engine(t), await engine(t)]
    t.equal(await producer.consumerCount?.('counted'), 0)
    await producer.add(job('only', 'counted'))
    await delivered(worker, 'counted', 'only')
    t.equal(await producer.consumerCount?.('counted'), 1)
  })

  await t.test('a job survives a broker crash, even if another process has only just created its queue', async (t) => {
    const [maker, other] = [await engine(t), await engine(t)]
    const first = maker.add(job('first', 's'))
    await other.add(job('second', 's'))
    await crash()
    await first
    await t.resolves(delivered(await engine(t), 's', 'second'))
  })

  await t.test('a queue that a broker crash left unusable is recreated', async (t) => {
    const raw = await amqp.connect(server.url)
    raw.on('error', () => undefined)
    const options = { arguments: { 'x-queue-type': 'quorum', 'x-delivery-limit': 1_000_000_000 } }
    await (await raw.createChannel()).assertQueue('new.work.broken', options)
    await crash()
    const repairing = await engine(t)
    await repairing.add(job('third', 'broken'))
    await t.resolves(delivered(repairing, 'broken', 'third'))
  })
})
