import { EventEmitter } from 'node:events'
import type { ChannelModel } from 'amqplib'
import t from 'tap'
import { errorMessage } from '../../../lib/common/thrown.js'
import { BrokerClient } from '../../../lib/queue/amqp/broker.js'
import { until } from '../../fixtures/until.js'

/** Creates a fake connection whose channels do nothing. */
function fakeModel(): EventEmitter & ChannelModel {
  const createChannel = async (): Promise<EventEmitter> => new EventEmitter()
  const methods = { createChannel, createConfirmChannel: createChannel, close: async () => undefined }
  return Object.assign(new EventEmitter(), methods) as unknown as EventEmitter & ChannelModel
}

t.test('while RabbitMQ is disconnected, errors say why the last reconnection attempt failed', async (t) => {
  let model = fakeModel()
  let obstacle: Error | undefined
  const broker = new BrokerClient({
    connect: () => (obstacle === undefined ? Promise.resolve((model = fakeModel())) : Promise.reject(obstacle)),
    retryTimeoutMs: 50,
    creationLockQueue: 'turn',
    prepare: async () => undefined,
    onReconnect: () => undefined,
  })
  t.teardown(() => broker.close())
  await broker.connect()
  const reaches = (expected: string): Promise<void> =>
    until(
      async () => (await broker.withRetry(() => Promise.reject(new Error('failed'))).catch(errorMessage)) === expected,
    )

  // Node.js reports an AggregateError when a host resolves to several addresses.
  obstacle = new AggregateError([new Error('connect ECONNREFUSED ::1:5672')], '')
  model.emit('close')
  await reaches('RabbitMQ: not connected; reconnecting failed: connect ECONNREFUSED ::1:5672')
  obstacle = new Error('ACCESS_REFUSED')
  await reaches('RabbitMQ: not connected; reconnecting failed: ACCESS_REFUSED')
  obstacle = undefined
  await reaches('RabbitMQ: failed')
  t.pass('the reason follows the outage')
})
