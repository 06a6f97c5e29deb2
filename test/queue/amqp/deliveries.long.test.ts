import amqp from 'amqplib'
import t from 'tap'
import { AMQPEngine } from '../../../lib/queue/amqp/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { Broker, job } from '../fixtures/broker.js'
import { engine, persistMs, receiveOne, receiving } from '../fixtures/consumers.js'
import { missing, rabbit } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

t.test("a worker that lost its channel does not overwrite the next worker's outcome", { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  const broker = new Broker(server.url)
  const first = new AMQPEngine(broker.connect, { name: 'twice', keepMs: 60_000 }, persistMs)
  t.teardown(() => first.close())
  await first.connected
  const second = await engine(t, server.url, 'twice', 60_000)
  await first.add(job('a', 's'))
  const lost = await receiveOne(first, 's')
  for (const [channel, queue] of broker.open) if (queue.startsWith('twice.work.')) await channel.close()
  await second.finish(await receiveOne(second, 's'), Uint8Array.of(2))
  await first.finish(lost, Uint8Array.of(1))
  t.strictSame([...((await second.outcome('a')) ?? [])], [2])
})

t.test("a worker gets its delayed jobs after an operator has deleted the job name's queue", { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  // By default, the broker retries undeliverable messages only every three minutes.
  await server.ctl('eval', 'application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 1000).')
  const worker = await engine(t, server.url, 'deleted')
  const received = await receiving(worker, 's')
  const operator = await amqp.connect(server.url)
  const channel = await operator.createChannel()
  await worker.add({ ...job('a', 's'), delayMs: 10_000 })
  await channel.deleteQueue('deleted.work.s')
  await operator.close()
  await t.resolves(until(() => received.length === 1))
})
