import { spawnSync } from 'node:child_process'
import { EventEmitter, once } from 'node:events'
import { jetstreamManager } from '@nats-io/jetstream'
import { connect, headers, type NatsConnection } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { JetStreamEngine, open } from '../../../lib/queue/jetstream/engine.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { runTicks } from '../../work/fixtures/ticks.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('nats-server') ?? false

/** Suspends a process with SIGSTOP, and waits for the signal to take effect. */
function halt(pid: number): Promise<void> {
  process.kill(pid, 'SIGSTOP')
  const state = (): string => spawnSync('ps', ['-o', 'state=', '-p', String(pid)], { encoding: 'utf8' }).stdout
  return until(() => state().startsWith('T'))
}

t.test('schedules on JetStream', { skip }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())

  t.test('a schedule creates exactly one job per second while processes join and leave', async (t) => {
    const result = await runTicks(() => openQueue(server.url), 60, 1)
    t.match(result, { missing: 0, doubled: 0 })
    t.ok(result.processes > 1)
  })

  t.test('enqueues the jobs that a crashed process recorded in a schedule but did not enqueue', async (t) => {
    const engine = await open(server.url, { name: 'left', keepMs: 60_000 })
    t.teardown(() => engine.close())
    const revision = await engine.records?.replace({ name: 'r', revision: 0, bytes: Uint8Array.of(1) }, [])
    const nc = await connect({ servers: server.url })
    t.teardown(() => nc.close())
    const job = { token: 'j', service: 's', bytes: 'Ag==', delayMs: 0, priority: 0, isKeyed: true }
    const subject = `left.schedule.${Buffer.from('r').toString('base64url')}`
    nc.publish(subject, JSON.stringify({ version: 1, id: 'dead', bytes: 'AQ==', jobs: [job] }))
    await nc.flush()
    const taken: Delivery[] = []
    await engine.consume('s', 5, (delivery) => taken.push(delivery))
    await until(async () => {
      t.match(await engine.records?.all(), [{ name: 'r', bytes: Uint8Array.of(1) }])
      return taken.length > 0
    })
    t.strictSame(
      taken.map(({ token, bytes }) => [token, [...bytes]]),
      [['j', [2]]],
    )
    const [record] = (await engine.records?.all()) ?? []
    t.ok((record?.revision ?? 0) > (revision ?? 0))
    const removed = { name: 'r', revision: record?.revision ?? 0, bytes: undefined }
    t.equal(await engine.records?.replace({ ...removed, revision: 1 }, []), undefined, 'the revision is old')
    t.ok(await engine.records?.replace(removed, []))
    t.strictSame(await engine.records?.all(), [])
    t.ok(await engine.records?.replace({ name: 'r', revision: 0, bytes: Uint8Array.of(3) }, []), 'it is stored again')
  })
})

t.test('the JetStream engine', { skip }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())
  const job = (token: string) => ({
    token,
    service: 's',
    bytes: new Uint8Array(10),
    delayMs: 0,
    priority: 0,
    isKeyed: false,
  })
  const engine = async (t: Test, name: string): Promise<Engine> => {
    const opened = await open(server.url, { name, keepMs: 60_000 })
    t.teardown(() => opened.close())
    return opened
  }
  /** Opens a raw NATS connection to the server. */
  const plain = async (t: Test): Promise<NatsConnection> => {
    const nc = await connect({ servers: server.url, maxReconnectAttempts: -1, reconnectTimeWait: 50 })
    t.teardown(() => nc.close())
    return nc
  }

  const received = (engine: Engine): Promise<Delivery> => new Promise((resolve) => void engine.consume('s', 1, resolve))
  const [dead, done] = [Uint8Array.of(1), Uint8Array.of(2)]
  /**
   * Simulates an engine that crashed after dead-lettering a job but before acknowledging it. Resolves to a function
   * that sends the missing `+ACK` or `-NAK`.
   */
  const halfBuried = async (t: Test, name: string): Promise<(how: string) => void> => {
    const nc = await plain(t)
    let reply = ''
    const lossy = new Proxy(nc, {
      get: (_, key) => {
        const value: unknown = Reflect.get(nc, key)
        if (typeof value !== 'function') return value
        return (...args: unknown[]) => {
          if (key !== 'publish' || String(args[1]) !== '+ACK') return value.apply(nc, args) as unknown
          reply = String(args[0])
          return undefined
        }
      },
    })
    const lost = new JetStreamEngine(lossy, await jetstreamManager(nc), headers, { name, keepMs: 60_000 })
    await lost.prepare(1)
    await lost.add(job('dying'))
    await lost.bury(await received(lost), dead)
    const others = await plain(t)
    await lost.close()
    return (how) => others.publish(reply, how)
  }

  await t.test('a dead letter can be retried even if its original message was never acknowledged', async (t) => {
    const send = await halfBuried(t, 'again')
    const other = await engine(t, 'again')
    const arrivals = new EventEmitter()
    await other.consume('s', 1, (delivery) =>
      arrivals.emit(delivery.isPossibleRedelivery ? 'copy' : 'revived', delivery),
    )
    send('-NAK')
    const [copy] = (await once(arrivals, 'copy')) as [Delivery]
    t.strictSame(await other.outcome('dying'), Buffer.from(dead))
    await other.finish(copy, dead)
    const revived = once(arrivals, 'revived') as Promise<[Delivery]>
    t.equal(await other.revive('dying'), true)
    t.equal(await other.outcome('dying'), undefined)
    t.equal((await revived)[0].attempt, 1)
  })

  for (const [how, name] of [
    ['-NAK', 'is redelivered'],
    ['+ACK', 'is finally acknowledged'],
  ] as const) {
    await t.test(`a dead letter can be retried before its original message ${name}`, async (t) => {
      const send = await halfBuried(t, `early${how.slice(1)}`)
      const other = await engine(t, `early${how.slice(1)}`)
      t.equal(await other.revive('dying'), true)
      send(how)
      const delivery = await received(other)
      t.strictSame([delivery.attempt, delivery.isPossibleRedelivery], [1, false])
      await other.finish(delivery, done)
      t.strictSame(await other.outcome('dying'), Buffer.from(done))
      t.match(await other.depths(), [{ waiting: 0, dead: 0 }])
    })
  }

  await t.test("a dead letter's old outcome is cleared even if the process closes while retrying it", async (t) => {
    const nc = await plain(t)
    const jsm = await jetstreamManager(nc)
    const interrupted = new JetStreamEngine(nc, jsm, headers, { name: 'interrupted', keepMs: 60_000 })
    await interrupted.prepare(1)
    await interrupted.add(job('dying'))
    await interrupted.bury(await received(interrupted), dead)
    const remove = jsm.streams.deleteMessage.bind(jsm.streams)
    jsm.streams.deleteMessage = async (stream, seq) => {
      if (stream === 'interrupted_dead') await interrupted.close()
      return remove(stream, seq)
    }
    await t.rejects(interrupted.revive('dying'), { code: 'ERR_QUEUE' })
    const other = await engine(t, 'interrupted')
    t.equal((await received(other)).token, 'dying')
    t.equal(await other.outcome('dying'), undefined)
  })

  await t.test('a new consumer counts the running jobs of a stopped consumer against its concurrency', async (t) => {
    const paused = await engine(t, 'paused')
    const arrivals = new EventEmitter()
    const next = async (): Promise<Delivery> => (await once(arrivals, 'job'))[0] as Delivery
    const consume = () => paused.consume('s', 1, (delivery) => arrivals.emit('job', delivery))
    const consumer = await consume()
    const [running] = await Promise.all([next(), paused.add(job('long'))])
    await consumer.stop()
    await consume()
    for (const token of ['second', 'third']) await paused.add(job(token))
    t.equal((await received(await engine(t, 'paused'))).token, 'second')
    const [third] = await Promise.all([next(), paused.finish(running, done)])
    t.equal(third.token, 'third', 'the slot of the finished job is free again')
  })

  await t.test('a job requeued after its consumer stopped keeps its attempt count', async (t) => {
    const returning = await engine(t, 'returned')
    const taken: Delivery[] = []
    await returning.add(job('back'))
    for (let round = 0; round < 20; round++) {
      const consumer = await returning.consume('s', 5, (delivery) => taken.push(delivery))
      await until(() => taken.length > round)
      await consumer.stop()
      await returning.requeue(taken[round] as Delivery, 0, 'uncounted')
      // These round trips give the server time to process the requeue while there is no consumer.
      for (let i = 0; i < round; i++) await returning.outcome('back')
    }
    const counts = taken.slice(1).map(({ attempt, isPossibleRedelivery }) => [attempt, isPossibleRedelivery])
    t.strictSame(
      counts,
      Array.from({ length: 19 }, () => [1, true]),
    )
  })

  await t.test('retrying a dead letter deletes its old outcome', async (t) => {
    const nc = await plain(t)
    const reviving = await engine(t, 'stale')
    await reviving.add(job('dying'))
    await reviving.bury(await received(reviving), dead)
    await nc.request('stale.outcome.dying', done)
    await reviving.revive('dying')
    t.equal(await reviving.outcome('dying'), undefined)
  })

  await t.test('isCurrent() is false for a redelivered job once it has been removed from the stream', async (t) => {
    const nc = await plain(t)
    const [first, second] = [await engine(t, 'copies'), await engine(t, 'copies')]
    await first.add(job('twice'))
    await received(first)
    const arrivals = new EventEmitter()
    await second.consume('s', 1, (delivery) => arrivals.emit('copy', delivery))
    void first.close()
    const [copy] = (await once(arrivals, 'copy')) as [Delivery]
    t.strictSame([copy.isPossibleRedelivery, await second.isCurrent(copy)], [true, true])
    await (await jetstreamManager(nc)).streams.purge('copies_jobs')
    t.equal(await second.isCurrent(copy), false)
    await second.finish(copy, done)
    t.equal(await second.outcome('twice'), undefined)
  })

  await t.test('a redelivered job is not passed to the consumer until its requeue count has been read', async (t) => {
    const nc = await plain(t)
    const [first, second] = [await engine(t, 'held'), await engine(t, 'held')]
    await first.add(job('again'))
    await new Promise((resolve) => void first.consume('s', 1, resolve))
    // Replace the stream of requeue counts with a subscriber that responds with errors at first.
    await (await jetstreamManager(nc)).streams.delete('held_hops')
    const answer = headers(500, 'nothing')
    let asked = 0
    let aheadMs = 0
    nc.subscribe('$JS.API.DIRECT.GET.held_hops.>', {
      callback: (_, message) => {
        asked++
        // Advance the clock, so that the engine's request times out.
        aheadMs += 60_000
        message.respond(undefined, { headers: asked > 2 ? headers(404, 'none') : answer })
      },
    })
    await nc.flush()
    const { now } = Date
    t.teardown(() => (Date.now = now))
    Date.now = () => now() + aheadMs
    await first.close()
    const { token, isPossibleRedelivery } = await received(second)
    t.strictSame({ token, isPossibleRedelivery, asked }, { token: 'again', isPossibleRedelivery: true, asked: 3 })
  })

  await t.test('leases are republished after a server crash', async (t) => {
    const nc = await plain(t)
    const holder = await engine(t, 'forgotten')
    await holder.join('peer')
    await holder.add(job('mine'))
    const delivery = await received(holder)
    const jsm = await jetstreamManager(nc, { timeout: 500 })
    const lease = `forgotten.lease.${Buffer.from('peer').toString('base64url')}.>`
    const published = async (): Promise<string> => {
      const found = await jsm.streams.getMessage('forgotten_leases', { last_by_subj: lease }).catch(() => null)
      return found === null ? '' : Buffer.from(found.data).toString()
    }
    await until(async () => (await published()).startsWith('$JS.ACK.'))
    const before = await published()
    await server.kill()
    await server.start()
    await until(async () => (await published()) !== '')
    t.equal(await published(), before)
    await holder.finish(delivery, new Uint8Array(1))
    const later = await engine(t, 'forgotten')
    t.strictSame(await later.outcome('mine'), Buffer.alloc(1))
  })

  await t.test('redelivers all jobs of a lost peer, even if its lease spans several messages', async (t) => {
    const [nc, lostNc] = [await plain(t), await plain(t)]
    const settings = { name: 'many', keepMs: 60_000 }
    const lost = new JetStreamEngine(lostNc, await jetstreamManager(lostNc), headers, settings)
    t.teardown(() => lost.close())
    await lost.prepare(1)
    await lost.join('peer')
    const count = 1_001
    await Promise.all(Array.from({ length: count }, (_, at) => lost.add(job(`many-${at}`))))
    const pieces = nc.subscribe(`many.lease.${Buffer.from('peer').toString('base64url')}.>`)
    await nc.flush()
    await lost.consume('s', count, () => undefined)
    const held = new Map<string, number>()
    for await (const { subject, data } of pieces) {
      held.set(subject.slice(-2), Buffer.from(data).toString().split('\n').length)
      if (held.get('.0') === 1_000 && held.get('.1') === 1) break
    }
    const other = await engine(t, 'many')
    const acknowledgements = nc.subscribe('$JS.ACK.many_jobs.>')
    await nc.flush()
    await lostNc.close()
    other.lost('peer')
    const back = new Set<string>()
    for await (const { subject, data } of acknowledgements) {
      if (Buffer.from(data).toString() === '-NAK' && back.add(subject).size === count) break
    }
  })

  await t.test('keeps reconnecting while the server temporarily rejects its credentials', async (t) => {
    const guest = await open(server.url.replace('//', '//u:p:%40@'), { name: 'guest', keepMs: 60_000 })
    t.teardown(() => guest.close())
    const url = { servers: server.url, user: 'u', pass: 'p:@', maxReconnectAttempts: -1, reconnectTimeWait: 1_500 }
    const other = await connect(url)
    await server.kill()
    await server.start(['--user', 'somebody', '--pass', 'else'])
    // Wait for this second client to give up, which it does after two rejected logins. The engine reconnects more
    // often, so by then it has also been rejected at least twice.
    await other.closed()
    await server.kill()
    await server.start(['--user', 'u', '--pass', 'p:@'])
    t.teardown(async () => {
      await server.kill()
      await server.start()
    })
    await guest.add(job('after'))
    t.equal((await received(guest)).token, 'after')
  })

  await t.test(
    'requeue counts are kept beyond the maximum job delay, and outcomes beyond the ack timeout',
    async (t) => {
      const nc = await plain(t)
      const delaying = await open(server.url, { name: 'kept', keepMs: 1_000 })
      t.teardown(() => delaying.close())
      const jsm = await jetstreamManager(nc)
      const { config } = await jsm.streams.info('kept_hops')
      t.ok(config.max_age > 366 * 86_400_000 * 1e6, 'the longest delay is a year')
      const outcomes = await jsm.streams.info('kept_outcomes')
      t.ok(outcomes.config.max_age > 10_000 * 1e6, 'a job that is not acknowledged is delivered again after 10 s')
      await delaying.add({ ...job('late'), delayMs: 50 })
      const delivery = await received(delaying)
      t.equal(delivery.attempt, 1)
      await delaying.finish(delivery, done)
      const hops = async (): Promise<number> => (await jsm.streams.info('kept_hops')).state.messages
      await until(async () => (await hops()) === 0)
    },
  )

  await t.test('reports a lost connection, unless the engine itself was closed', async (t) => {
    const lost: string[] = []
    const [first, second] = await Promise.all(
      ['first', 'second'].map(async (name) => {
        const nc = await plain(t)
        const engine = new JetStreamEngine(nc, await jetstreamManager(nc), headers, { name, keepMs: 60_000 })
        t.teardown(() => engine.close())
        engine.onLost(({ message }) => lost.push(`${name}: ${message}`))
        return { nc, engine }
      }),
    )
    await first?.engine.close()
    await second?.nc.close()
    t.strictSame(lost, ['second: gave up on the connection to JetStream'])
  })

  await t.test('rejects invalid URLs without leaking the password in the error', async (t) => {
    const host = server.url.slice('nats://'.length)
    for (const what of [`${host}?replicas=2.5`, `${host}?replicas=6`, `%zz:p@${host}`, `:p@${host}`, 'u:p@', '']) {
      await t.rejects(open(`nats://${what}`, { name: 'x', keepMs: 60_000 }), { code: 'ERR_OPTION' }, what)
    }
    await t.rejects(open('nats://u:se@cret@127.0.0.1:1', { name: 'x', keepMs: 60_000 }), {
      code: 'ERR_QUEUE',
      message: /JetStream at nats:\/\/127\.0\.0\.1:1 cannot/,
    })
  })

  await t.test('close() finishes even if the server is unresponsive, and the running job is redelivered', async (t) => {
    const [closing, other] = [await engine(t, 'still'), await engine(t, 'still')]
    await closing.add(job('held'))
    const delivery = await received(closing)
    await halt(server.pid)
    t.teardown(() => process.kill(server.pid, 'SIGCONT'))
    const requeue = t.rejects(closing.requeue(delivery, 0, 'uncounted'), { code: 'ERR_QUEUE' })
    await closing.close()
    await requeue
    process.kill(server.pid, 'SIGCONT')
    t.equal((await received(other)).token, 'held')
  })

  await t.test('the dead letter count stays correct after a discard, a failed retry and a crash', async (t) => {
    const counting = await engine(t, 'counted')
    const bury = (): Promise<void> =>
      new Promise((resolve) => {
        let buried = 0
        void counting.consume('s', 5, (delivery) => {
          void counting.bury(delivery, new Uint8Array(1)).then(() => ++buried % 5 === 0 && resolve())
        })
      })
    const burying = bury()
    const count = async (): Promise<unknown> => (await counting.depths()).map(({ service, dead }) => [service, dead])
    for (let i = 0; i < 5; i++) await counting.add(job(`dead-${i}`))
    await counting.add({ ...job('other'), service: 'other' })
    await burying
    t.strictSame(await count(), [
      ['s', 5],
      ['other', 0],
    ])
    await counting.discard('dead-0', new Uint8Array(1))
    t.strictSame(await count(), [
      ['s', 4],
      ['other', 0],
    ])
    t.equal(await counting.revive('dead-1'), true)
    await until(async () => (await counting.dead('s', 9)).at(-1)?.token === 'dead-1')
    t.strictSame(
      await count(),
      [
        ['s', 4],
        ['other', 0],
      ],
      'a job that is buried again counts once',
    )
    await server.kill()
    await server.start()
    // After a crash, NATS 2.9 restores the discarded dead letter. Wait for the engine to remove it again after
    // reconnecting.
    await until(async () => (await counting.dead('s', 9)).every(({ token }) => token !== 'dead-0'))
    t.strictSame(
      await count(),
      [
        ['s', 4],
        ['other', 0],
      ],
      'discarded ones are not counted after crash recovery',
    )
  })
})
