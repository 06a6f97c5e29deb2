import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { job } from '../fixtures/broker.js'
import { engine, receiving, receiveOne } from '../fixtures/consumers.js'
import { missing, rabbit } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

t.test('queues with a RabbitMQ delivery-limit policy', { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  await server.ctl('set_policy', 'limit', '^limited', '{"delivery-limit": 1}', '--apply-to', 'queues')

  await t.test('listing dead letters repeatedly does not make RabbitMQ drop them', async (t) => {
    const reader = await engine(t, server.url, 'limited')
    await reader.add(job('dead', 's'))
    await reader.bury(await receiveOne(reader, 's'), Uint8Array.of(1))
    for (let read = 1; read <= 5; read++) {
      t.strictSame(
        (await reader.dead('s', 10)).map(({ token }) => token),
        ['dead'],
        `read ${read}`,
      )
    }
    t.equal(await reader.revive('dead'), true)
  })

  await t.test('a job is redelivered after each lost worker, and each loss uses up an attempt', async (t) => {
    await (await engine(t, server.url, 'limited')).add(job('unlucky', 'lost'))
    for (let attempt = 1; attempt <= 4; attempt++) {
      const worker = await engine(t, server.url, 'limited')
      const received = await receiving(worker, 'lost')
      await until(() => received.length > 0)
      t.equal(received[0]?.attempt, attempt)
      await worker.close()
    }
  })
})
