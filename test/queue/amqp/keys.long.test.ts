import { once } from 'node:events'
import t from 'tap'
import type { Delivery } from '../../../lib/queue/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { job } from '../fixtures/broker.js'
import { engine, receiving, receiveOne } from '../fixtures/consumers.js'
import { missing, rabbit } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

t.test('idempotency keys on RabbitMQ', { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())

  await t.test('keys are retained when the queue is reopened with a different keep option', async (t) => {
    const before = await engine(t, server.url, 'keep', 60_000)
    await before.add(job('nightly', 's', true))
    const first = await receiveOne(before, 's')
    await before.requeue(first, 0, 'counted')
    await before.close()
    const warned = once(process, 'warning')
    const after = await engine(t, server.url, 'keep', 90_000)
    t.match(await warned, [{ message: /RabbitMQ drops outcomes after 60s/ }])
    const second = await receiving(after, 's')
    await until(() => second.length > 0)
    t.equal(second[0]?.attempt, 2)
    await after.finish(second[0] as Delivery, Uint8Array.of(1))
    await after.add(job('nightly', 's', true))
    await after.add(job('other', 's'))
    await until(() => second.length > 1)
    t.equal(second[1]?.token, 'other', 'the key is still known')
  })

  for (const type of ['quorum', 'stream']) {
    await t.test(`keys survive a broker crash when the default queue type is ${type}`, async (t) => {
      await server.ctl('add_vhost', type, '--default-queue-type', type)
      await server.ctl('set_permissions', '-p', type, 'guest', '.*', '.*', '.*')
      const url = `${server.url}/${type}`
      const one = await engine(t, url, 'typed')
      const large = Buffer.alloc(600_000, 'large')
      await one.putBlob('large', large, false)
      await one.add(job('keyed', 's', true))
      await one.finish(await receiveOne(one, 's'), Uint8Array.of(1))
      await server.kill()
      await server.start()
      const other = await engine(t, url, 'typed')
      t.ok(large.equals((await other.blob('large')) ?? new Uint8Array(0)), 'a large value survives the crash')
      await other.add(job('keyed', 's', true))
      await other.add(job('other', 's'))
      t.equal((await receiveOne(other, 's')).token, 'other', 'the key is still known')
    })
  }

  await t.test('a job waits while the node that stores its key is down, without blocking later jobs', async (t) => {
    // Use fresh servers: in RabbitMQ 3.10, nodes that join a previously killed node return INTERNAL_ERROR for minutes.
    const first = await rabbit()
    const [second, third] = [await rabbit(first), await rabbit(first)]
    t.teardown(() => Promise.all([first, second, third].map((node) => node.remove())))
    const [staying, leaving] = [await engine(t, first.url, 'three'), await engine(t, third.url, 'three')]
    await leaving.add(job('waiting', 's', true))
    await leaving.requeue(await receiveOne(leaving, 's'), 0, 'uncounted')
    await leaving.close()
    await third.kill()
    const received = await receiving(staying, 's', 1)
    for (const token of ['one', 'two', 'three']) await staying.add(job(token, 's'))
    for (let count = 1; count <= 3; count++) {
      await until(() => received.length === count)
      const [delivery] = received.slice(-1)
      if (delivery !== undefined) await staying.finish(delivery, Uint8Array.of(1))
    }
    t.strictSame(
      received.map(({ token }) => token),
      ['one', 'two', 'three'],
    )
    await third.start()
    await until(() => received.length > 3)
    t.match(received[3], { token: 'waiting', attempt: 1 })
  })
})
