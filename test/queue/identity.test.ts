import t from 'tap'
import { brokerIdentity } from '../../lib/queue/identity.js'

t.test('a RabbitMQ queue is identified by its name and virtual host, not by its address', async (t) => {
  const place = (url: string, name = 'q'): string => brokerIdentity(url, { name, keepMs: 1_000 })
  const same = ['amqp://a', 'amqps://user:password@b:5671/', 'amqp://c/%2f?heartbeat=5'].map((url) => place(url))
  t.equal(new Set(same).size, 1)
  t.equal(new Set([place('amqp://a'), place('amqp://a/shop'), place('amqp://a', 'other')]).size, 3)
})
