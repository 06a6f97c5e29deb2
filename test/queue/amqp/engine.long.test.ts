import { EventEmitter, once } from 'node:events'
import { createServer, type AddressInfo, type Socket } from 'node:net'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { ChannelModel, ConsumeMessage } from 'amqplib'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { AMQPEngine, open } from '../../../lib/queue/amqp/engine.js'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { Broker, job } from '../fixtures/broker.js'
import { persistMs, receiving } from '../fixtures/consumers.js'
import { missing, rabbit } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('rabbitmq-server') ?? false

/** Starts a server that accepts connections but never responds. */
async function silentServer(t: Test): Promise<{ url: string; next: () => Promise<Socket> }> {
  const server = createServer((socket) => void socket.on('error', () => undefined).resume())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const { port } = server.address() as AddressInfo
  return {
    url: `amqp://127.0.0.1:${port}`,
    next: async () => ((await once(server, 'connection')) as [Socket])[0],
  }
}

/** Retries an operation until it succeeds. */
async function succeeds(operation: () => Promise<unknown>): Promise<void> {
  await until(() =>
    operation().then(
      () => true,
      () => false,
    ),
  )
}

t.test('opening a queue fails if the broker does not respond', async (t) => {
  const { url, next } = await silentServer(t)
  const came = next()
  await t.rejects(open(url, { name: 'mute', keepMs: 60_000 }, 50), { code: 'ERR_QUEUE', message: /is not responding/ })
  const socket = await came
  if (!socket.closed) await once(socket, 'close')
  t.pass('the connection is closed')
})

t.test('opening a queue fails if the broker stops responding after the handshake', async (t) => {
  const model = Object.assign(new EventEmitter(), { createConfirmChannel: () => new Promise(() => undefined) })
  const signals: AbortSignal[] = []
  const engine = new AMQPEngine(
    async (signal) => {
      signals.push(signal)
      return model as unknown as ChannelModel
    },
    { name: 'mute', keepMs: 60_000 },
    20,
  )
  await t.rejects(engine.connected, { message: /is not responding/ })
  t.equal(signals[0]?.aborted, true)
  await engine.close()
})

t.test('closing an engine aborts its pending connection attempt', async (t) => {
  const { url, next } = await silentServer(t)
  const broker = new Broker(url)
  const engine = new AMQPEngine(broker.connect, { name: 'mute', keepMs: 60_000 })
  const socket = await next()
  const ended = t.rejects(engine.connected, { message: 'the queue was closed' })
  await engine.close()
  await ended
  if (!socket.closed) await once(socket, 'close')
})

t.test('rejects invalid URLs without leaking the password in the error', async (t) => {
  for (const url of ['amqp://user:hidden@host:99999', 'amqp://user:hidden%zz@host']) {
    const error = await open(url, { name: 'url', keepMs: 60_000 }).catch((error: Error) => error)
    t.match(error, { code: 'ERR_OPTION', message: /amqp:\/\/.*%40/ })
    t.notMatch((error as Error).message, 'hidden')
  }
})

t.test('the AMQP engine, connected to RabbitMQ', { skip }, async (t) => {
  const server = await rabbit()
  t.teardown(() => server.remove())
  const name = 'telepathine'
  const engine = async (t: Test, persistMs = 15_000): Promise<{ broker: Broker; engine: AMQPEngine }> => {
    const broker = new Broker(server.url)
    const engine = new AMQPEngine(broker.connect, { name, keepMs: 3_600_000 }, persistMs)
    t.teardown(() => engine.close())
    await engine.connected
    return { broker, engine }
  }
  // Create the RabbitMQ queues up front, because that takes longer than the timeout that some tests use.
  const { engine: first } = await engine(t)
  const created = first.consume('s', 1, () => undefined).then((consumer) => consumer.stop())
  await Promise.all([created, first.add({ ...job('late', 'nobody'), delayMs: 600 })])

  await t.test('concurrent readers each see all dead letters', async (t) => {
    const engines = await Promise.all([engine(t), engine(t)])
    const [one, two] = engines.map((each) => each.engine) as [AMQPEngine, AMQPEngine]
    const tokens = Array.from({ length: 20 }, (_, i) => `dead-${i}`)
    let buried = 0
    const consumer = await one.consume('s', 20, (delivery) => {
      void one.bury(delivery, new Uint8Array(1)).then(() => buried++)
    })
    await Promise.all(tokens.map((token) => one.add(job(token, 's'))))
    await until(() => buried === tokens.length)
    await consumer.stop()
    const seen = await Promise.all([one, two, one, two, two].map((each) => each.dead('s', 1_000)))
    for (const letters of seen) t.strictSame(new Set(letters.map(({ token }) => token)), new Set(tokens))
    const all = await Promise.all(tokens.map((token, i) => (i % 2 === 0 ? one : two).discard(token, new Uint8Array(1))))
    t.notOk(
      all.some(({ kind }) => kind === 'missing'),
      'each dead letter is found',
    )
    t.strictSame(await one.dead('s', 1_000), [])
  })

  await t.test('concurrent readers each get the whole blob', async (t) => {
    const [{ engine: one }, { engine: two }] = [await engine(t), await engine(t)]
    const bytes = Buffer.alloc(1_000_000, 'large')
    await one.putBlob('blob', bytes, false)
    const read = await Promise.all([one, two, one, two].map((each) => each.blob('blob')))
    for (const each of read) t.ok(each !== undefined && bytes.equals(each))
    await one.dropBlob('blob')
    t.equal(await two.blob('blob'), undefined)
  })

  await t.test('a job with an idempotency key is delivered even if the first lookup of the key fails', async (t) => {
    const { broker, engine: consuming } = await engine(t)
    const { now } = Date
    let aheadMs = 0
    Date.now = () => now() + aheadMs
    t.teardown(() => (Date.now = now))
    const received: Delivery[] = []
    const consumer = await consuming.consume('s', 1, (delivery) => void received.push(delivery))
    let failed = 0
    broker.isFailing = (what) => {
      if (what !== 'open' || failed > 0) return false
      failed++
      // Advance the clock past the engine's retry deadline, so that the failed operation is not retried.
      aheadMs += 60_000
      return true
    }
    await consuming.add(job('examined', 's', true))
    await until(() => received.length === 1)
    t.equal(failed, 1)
    await consuming.finish(received[0] as Delivery, new Uint8Array(1))
    await consumer.stop()
    t.equal(broker.consuming(`${name}.work.s`), undefined, 'the channel is closed')
  })

  await t.test('a consumer that fails to start leaves no channel open', async (t) => {
    const { broker, engine: consuming } = await engine(t)
    await consuming.outcome('none')
    const before = broker.open.size
    let failed = 0
    broker.isFailing = (what) => what === `${name}.work.s` && failed++ < 2
    const consumer = await consuming.consume('s', 1, () => undefined)
    t.equal(failed, 3)
    t.equal(broker.open.size, before + 1)
    await consumer.stop()
    t.equal(broker.open.size, before)
  })

  await t.test('reopens its job, outcome and publisher channels when they close', async (t) => {
    const { broker, engine: consuming } = await engine(t)
    const received: string[] = []
    const consumer = await consuming.consume('s', 5, (delivery) => {
      received.push(delivery.token)
      void consuming.finish(delivery, Buffer.from(delivery.token))
    })
    const seen: string[] = []
    for (const token of ['one', 'two', 'three']) await consuming.watch(token, (bytes) => seen.push(String(bytes)))
    for (const [at, end] of [
      () => broker.consuming(`${name}.work.s`),
      () => broker.consuming(`${name}.outcomes`),
      () => broker.publisher,
    ].entries()) {
      const token = ['one', 'two', 'three'][at] as string
      const channel = end()
      await channel?.close()
      await consuming.add(job(token, 's'))
      await until(() => received.includes(token) && seen.includes(token))
      t.not(end(), channel)
      t.ok(end())
    }
    await consumer.stop()
  })

  await t.test('runs only one of many concurrently added jobs with the same idempotency key', async (t) => {
    const [{ engine: one }, { engine: two }] = [await engine(t), await engine(t)]
    const received: string[] = []
    const finished: Promise<void>[] = []
    const consumers = await Promise.all(
      [one, two].map((each) =>
        each.consume('s', 20, (delivery) => {
          received.push(delivery.token)
          finished.push(each.finish(delivery, new Uint8Array(1)))
        }),
      ),
    )
    await Promise.all(Array.from({ length: 40 }, (_, i) => (i % 2 === 0 ? one : two).add(job('keyed', 's', true))))
    await one.add(job('last', 's'))
    await until(() => received.includes('last') && received.includes('keyed'))
    await Promise.all([...finished, ...consumers.map((consumer) => consumer.stop())])
    // Jobs are processed in order, so the remaining duplicates are checked before this job.
    await one.add(job('end', 's'))
    const consumer = await two.consume('s', 1, (delivery) => {
      received.push(delivery.token)
      finished.push(two.finish(delivery, new Uint8Array(1)))
    })
    await until(() => received.includes('end'))
    await Promise.all([...finished, consumer.stop()])
    t.strictSame(received.sort(), ['end', 'keyed', 'last'])
  })

  await t.test('returns the latest stored outcome, even if an earlier one is cached', async (t) => {
    const { broker, engine: one } = await engine(t)
    const consumer = await one.consume('s', 1, (delivery) => void one.bury(delivery, Uint8Array.of(1)))
    await one.add(job('replaced', 's'))
    let known: Uint8Array | undefined
    await until(async () => (known = await one.outcome('replaced')) !== undefined)
    await consumer.stop()
    const held: (() => void)[] = []
    broker.pass = (message, deliver) => {
      if (message?.fields.routingKey === `${name}.outcomes`) held.push(deliver)
      else deliver()
    }
    t.equal((await one.discard('replaced', Uint8Array.of(2))).kind, 'discarded')
    const asked = one.outcome('replaced')
    await until(() => held.length > 0)
    broker.pass = (_, deliver) => deliver()
    for (const deliver of held) deliver()
    t.strictSame([...(known ?? []), ...((await asked) ?? [])], [1, 2])
  })

  await t.test('listing dead letters does not keep the messages that it skips in memory', async (t) => {
    const { broker, engine: one } = await engine(t)
    const tokens = Array.from({ length: 30 }, (_, i) => `passed-${i}`)
    let buried = 0
    const consumer = await one.consume('s', 30, (delivery) => {
      void one.bury(delivery, new Uint8Array(1)).then(() => buried++)
    })
    await Promise.all(tokens.map((token) => one.add(job(token, 's'))))
    await until(() => buried === tokens.length)
    await consumer.stop()
    setFlagsFromString('--expose-gc')
    const collect = runInNewContext('gc') as () => void
    let came: WeakRef<ConsumeMessage>[] = []
    let kept = 0
    broker.pass = (message, deliver) => {
      const isMark = String(message?.properties.messageId).startsWith('mark ')
      if (message?.fields.routingKey !== `${name}.dead`) return deliver()
      if (!isMark) {
        came.push(new WeakRef(message))
        return deliver()
      }
      // Messages from the same network packet stay referenced until this event loop iteration ends.
      setImmediate(() => {
        collect()
        kept = came.filter((each) => each.deref() !== undefined).length
        deliver()
      })
    }
    t.strictSame(await one.dead('quick', 100), [])
    t.equal(came.length, tokens.length)
    t.ok(kept <= 5, `${kept} unwanted ones in memory`)
    came = []
    t.equal((await one.dead('s', 3)).length, 3)
    t.ok(came.length >= tokens.length)
    t.ok(kept >= 3 && kept <= 8, `${kept} in memory, 3 wanted`)
    broker.pass = (_, deliver) => deliver()
    for (const token of tokens) t.equal((await one.discard(token, new Uint8Array(1))).kind, 'discarded')
  })

  await t.test('keeps trying to reconnect after an attempt gets no response', async (t) => {
    const { broker, engine: patient } = await engine(t, 1_000)
    const { url, next } = await silentServer(t)
    const came = next()
    broker.url = url
    await broker.model?.close()
    await came
    broker.url = server.url
    await succeeds(() => patient.outcome('none'))
    t.ok(broker.publisher)
  })

  await t.test('adding a job fails if the broker never confirms it', async (t) => {
    const { broker, engine: asking } = await engine(t, 2_000)
    const { publisher } = broker
    t.ok(publisher)
    if (publisher !== undefined) publisher.publish = () => true
    await t.rejects(asking.add(job('unheard', 's')), { code: 'ERR_QUEUE', message: /is not responding/ })
  })

  await t.test("operations fail while the broker's disk is full, and succeed once it has space", async (t) => {
    const { engine: one } = await engine(t, 500)
    const received: string[] = []
    const finished: Promise<void>[] = []
    const consume = (): ReturnType<Engine['consume']> =>
      one.consume('s', 5, (delivery) => {
        received.push(delivery.token)
        finished.push(succeeds(() => one.finish(delivery, new Uint8Array(1))))
      })
    const consumer = await consume()
    await server.ctl('set_disk_free_limit', '1000000GB')
    let error: unknown
    await until(async () => {
      error = await one.add(job('full', 's')).then(
        () => undefined,
        (why: unknown) => why,
      )
      return error !== undefined
    })
    t.match(error, { code: 'ERR_QUEUE', message: /is not accepting messages: .*disk/ })
    await t.rejects(one.outcome('none'), { code: 'ERR_QUEUE' })
    await t.rejects(one.putBlob('full', new Uint8Array(1_000_000), false), { code: 'ERR_QUEUE' })
    await t.rejects(one.dead('s', 1), { code: 'ERR_QUEUE' })
    await consumer.stop()
    await server.ctl('set_disk_free_limit', '1MB')
    await succeeds(() => one.add(job('well', 's')))
    const again = await consume()
    await until(() => received.includes('well'))
    await Promise.all(finished)
    await again.stop()
  })

  await t.test('drops a duplicate job while the original is running, finished or a dead letter', async (t) => {
    const { engine: one } = await engine(t)
    const received = await receiving(one, 'known', 10)
    for (const [at, end] of (['finish', 'bury'] as const).entries()) {
      const keyed = (delayMs: number) => one.add({ ...job(`to ${end}`, 'known', true), delayMs })
      await keyed(600)
      await keyed(0)
      await until(() => received.length > 2 * at)
      t.equal(await keyed(0), 'dropped')
      // This job arrives after the delayed duplicate.
      await one.add({ ...job('later', 'known'), delayMs: 900 })
      await until(() => received.length > 2 * at + 1)
      await one[end](received[2 * at] as Delivery, new Uint8Array(1))
      t.equal(await keyed(0), 'dropped')
    }
    t.equal(await one.revive('to bury'), true)
    await until(() => received.length > 4)
    t.strictSame(
      received.map(({ token }) => token),
      ['to finish', 'later', 'to bury', 'later', 'to bury'],
    )
  })

  await t.test("renews a running job's idempotency key at least twice per retention period", async (t) => {
    const keepMs = 3_600_000
    // The connection needs real timers, so the test fires the renewal timer (the only long one) manually.
    const timers = sinon.spy(globalThis, 'setTimeout')
    const renewals = () => timers.getCalls().filter(({ args }) => args[1] > keepMs / 10)
    t.teardown(() => timers.restore())
    const { broker, engine: one } = await engine(t)
    const received = await receiving(one, 'renewed', 1)
    await one.add(job('renewed', 'renewed', true))
    await until(() => received.length === 1)
    const channel = await broker.model?.createChannel()
    for (let times = 0; times < 3; times++) {
      // Delete the key, so that it exists later only if the renewal recreates it.
      await channel?.deleteQueue(`${name}.key.renewed`)
      const { args, returnValue: timer } = renewals()[times]
      const [renew, afterMs] = args
      t.ok(afterMs <= keepMs / 2)
      clearTimeout(timer)
      renew()
      await until(() => renewals().length > times + 1)
      t.equal(await one.add(job('renewed', 'renewed', true)), 'dropped')
    }
  })

  await t.test('an idempotency key expires after the retention period, even if duplicates keep arriving', async (t) => {
    const keepMs = 1_500
    const brief = new AMQPEngine(new Broker(server.url).connect, { name: 'brief', keepMs })
    t.teardown(() => brief.close())
    await brief.connected
    const received = await receiving(brief, 's', 10)
    await brief.add(job('k', 's', true))
    // Wait for a delayed job, so that part of the retention period (`keep`) elapses before job `k` finishes.
    await brief.add({ ...job('later', 's'), delayMs: 600 })
    await until(() => received.length === 2)
    const settledAt = performance.now()
    await brief.finish(received.find(({ token }) => token === 'k') as Delivery, new Uint8Array(1))
    await until(async () => (await brief.add(job('k', 's', true))) === 'stored')
    // Check only the lower bound, which holds even if this process stalls.
    t.ok(performance.now() - settledAt >= keepMs, 'not earlier')
    await until(() => received.length === 3)
    t.equal(received[2]?.token, 'k')
  })

  await t.test('the retention period of an idempotency key starts when its job succeeds or fails', async (t) => {
    const { broker, engine: one } = await engine(t)
    const received: Delivery[] = []
    const tokens = (): string[] => received.map(({ token }) => token)
    // Consume one job at a time, so that the jobs arrive in the order in which they were added.
    const consumer = await one.consume('s', 1, (delivery) => void received.push(delivery))
    for (const [at, end] of (['finish', 'bury'] as const).entries()) {
      await one.add(job(end, 's', true))
      await until(() => received.length === 2 * at + 1)
      const channel = await broker.model?.createChannel()
      // Simulate the expiry of the key.
      await channel?.deleteQueue(`${name}.key.${end}`)
      await one[end](received[2 * at] as Delivery, new Uint8Array(1))
      await one.add(job(end, 's', true))
      await one.add(job(`after ${end}`, 's'))
      await until(() => received.length === 2 * at + 2)
      await one.finish(received[2 * at + 1] as Delivery, new Uint8Array(1))
    }
    t.strictSame(tokens(), ['finish', 'after finish', 'bury', 'after bury'])
    t.equal((await one.discard('bury', new Uint8Array(1))).kind, 'discarded')
    await consumer.stop()
  })

  await t.test('a job that is redelivered several times before it starts uses up at most one attempt', async (t) => {
    const broker = new Broker(server.url)
    const one = new AMQPEngine(broker.connect, { name: 'idle', keepMs: 60_000 }, persistMs)
    t.teardown(() => one.close())
    await one.connected
    const received: Delivery[] = []
    await one.consume('s', 1, (delivery) => void received.push(delivery))
    await one.add(job('patient', 's'))
    // Drop the connection after each delivery, before the job is started (by a call to `isCurrent`).
    for (let times = 1; times <= 4; times++) {
      await until(() => received.length === times)
      await broker.model?.close()
    }
    await until(() => received.length === 5)
    t.ok((received[4] as Delivery).attempt <= 2, 'four returns are treated as one attempt')
  })

  await t.test("a consumer's concurrency may exceed the AMQP prefetch limit", async (t) => {
    const { engine: one } = await engine(t)
    const received = await receiving(one, 's', 1_000_000)
    await one.add(job('one of many', 's'))
    await until(() => received.length > 0)
    t.equal(received[0]?.token, 'one of many')
  })
})
