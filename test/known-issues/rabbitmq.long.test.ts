import amqp from 'amqplib'
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { job } from '../queue/fixtures/broker.js'
import { engine, receiving } from '../queue/fixtures/consumers.js'
import { missing, rabbit } from '../queue/fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

/** A delay that starts in the 1,024 ms delay queue. */
const shortDelayMs = 2_000
/** A delay that skips that queue, because less than 1,024 ms remains after the 4,096 ms queue. */
const longDelayMs = 5_000

t.test('known issue: A deleted RabbitMQ queue blocks retries', { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  // By default, the broker retries undeliverable messages only every three minutes.
  await server.ctl('eval', 'application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 1000).')
  const shop = await engine(t, server.url, 'shop')
  const add = (token: string, name: string, delayMs: number) => shop.add({ ...job(token, name), delayMs })
  const charges = await receiving(shop, 'charge')
  const hasArrived = (expected: string): boolean => charges.some(({ token }) => token === expected)
  // Create all queues first, so that the time this takes doesn't change which delay queues a job passes through.
  await Promise.all([add('setup', 'unserved', 60_000), shop.consumerCount('retired')])

  // The engine doesn't notice the deletion, so the result is the same as if the jobs had been delayed before it.
  const operator = await amqp.connect(server.url)
  await (await operator.createChannel()).deleteQueue('shop.work.retired')
  await operator.close()
  await Promise.all(Array.from({ length: 31 }, (_, index) => add(`retired ${index}`, 'retired', shortDelayMs)))
  await add('passing', 'charge', shortDelayMs)
  await t.resolves(
    until(() => hasArrived('passing')),
    "31 undeliverable jobs don't block other job names",
  )

  await add('retired 31', 'retired', shortDelayMs)
  await add('blocked', 'charge', shortDelayMs)
  await add('later', 'charge', longDelayMs)
  await until(() => hasArrived('later'))
  t.notOk(hasArrived('blocked'), 'behind 32 undeliverable jobs, a job is still missing when a later one arrives')

  const retired = await receiving(await engine(t, server.url, 'shop'), 'retired', 100)
  await t.resolves(
    until(() => hasArrived('blocked') && new Set(retired.map(({ token }) => token)).size === 32),
    'serving the retired name again releases all jobs',
  )
})
