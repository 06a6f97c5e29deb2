import { jetstreamManager } from '@nats-io/jetstream'
import { connect, headers, type Msg } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { Delivery } from '../../../lib/queue/engine.js'
import { JetStreamEngine } from '../../../lib/queue/jetstream/engine.js'
import { encodeOutcome } from '../../../lib/work/jobs/job.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { job } from '../fixtures/broker.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const result = { format: 0, bytes: new Uint8Array(1), blob: undefined } as const
const done = encodeOutcome({ isDone: true, peer: 'p', attempt: 1, result })

t.test('JetStream consumers', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())
  const opened = async (t: Test, name: string, peer: string) => {
    const nc = await connect({ servers: server.url })
    const jsm = await jetstreamManager(nc)
    const engine = new JetStreamEngine(nc, jsm, headers, { name, keepMs: 60_000 })
    t.teardown(() => engine.close())
    await engine.prepare(1)
    await engine.join(peer)
    const taken: Delivery[] = []
    const consume = () => engine.consume('s', 8, (delivery) => taken.push(delivery))
    const count = async (kind: string): Promise<number> => (await jsm.streams.info(`${name}_${kind}`)).state.messages
    return { nc, engine, taken, consume, count }
  }

  t.test('when a process is lost, only the jobs that it had started use up an attempt', async (t) => {
    const [lost, heir] = [await opened(t, 'lost', 'a'), await opened(t, 'lost', 'b')]
    await heir.engine.control.setRule('s', { perSecond: 1_000 })
    for (const token of ['begun', 'resumed', 'parked']) await heir.engine.add(job(token, 's'))
    await lost.consume()
    await until(() => lost.taken.length === 3)
    const [, resumed, parked] = lost.taken as [Delivery, Delivery, Delivery]
    await lost.engine.control.park(resumed)
    t.equal(await lost.engine.control.begin(resumed), true)
    await lost.engine.control.setRule('s', { perSecond: 0.01 })
    await heir.engine.add(job('limited', 's'))
    await until(async () => (await heir.count('hops')) === 2)
    await lost.engine.control.park(parked)
    await lost.nc.close()
    heir.engine.lost('a')
    await heir.engine.control.setRule('s', { perSecond: Infinity })
    await heir.consume()
    await until(() => heir.taken.length === 4)
    const attempts = Object.fromEntries(heir.taken.map(({ token, attempt }) => [token, attempt]))
    t.strictSame(attempts, { begun: 2, resumed: 2, parked: 1, limited: 1 })
    for (const delivery of heir.taken) await heir.engine.finish(delivery, done)
    await until(async () => (await heir.count('hops')) === 0)
  })

  t.test('a job that waits for the rate limit during a server outage is marked as a possible redelivery', async (t) => {
    const { engine, taken, consume, count } = await opened(t, 'away', 'a')
    await engine.control.setRule('s', { perSecond: 0.01 })
    for (const token of ['first', 'second']) await engine.add(job(token, 's'))
    await consume()
    await until(async () => taken.length === 1 && (await count('hops')) === 1)
    await server.kill()
    await server.start()
    await engine.control.setRule('s', { perSecond: Infinity })
    await until(() => taken.some(({ id }) => id === 2))
    t.match(
      taken.find(({ id }) => id === 2),
      { token: 'second', isPossibleRedelivery: true },
    )
  })

  t.test('jobs that wait for dependencies do not starve a ready job', async (t) => {
    const { nc, engine, taken, count } = await opened(t, 'busy', 'a')
    const after = { tokens: ['first'], expiresAt: Infinity }
    const waiters = 400
    await engine.add(job('first', 'other'))
    await Promise.all(Array.from({ length: waiters }, (_, at) => engine.add({ ...job(`w${at}`, 's'), after })))
    await engine.add(job('ready', 's'))
    let looks = 0
    const callback = (_: unknown, ack: Msg): void => void (looks += Number(ack.string().startsWith('-NAK')))
    nc.subscribe('$JS.ACK.busy_jobs.>', { callback })
    await engine.consume('s', 1, (delivery) => taken.push(delivery))
    await until(() => taken.length === 1 || looks > waiters * 3)
    t.strictSame(
      taken.map(({ token }) => token),
      ['ready'],
      `after ${looks} looks`,
    )
    t.ok(looks >= waiters, `${looks} looks`)
    t.equal(await count('after'), waiters)
  })

  t.test('dependency links are removed once the jobs finish or are cancelled', async (t) => {
    const { engine, taken, consume, count } = await opened(t, 'links', 'a')
    const after = { tokens: ['first'], expiresAt: Infinity }
    await engine.add(job('first', 's'))
    for (const token of ['second', 'cancelled']) await engine.add({ ...job(token, 's'), after })
    await consume()
    await until(() => taken.length === 1)
    t.equal(await count('after'), 2)
    t.ok(await engine.control.cancel('cancelled', Uint8Array.of(0)))
    await engine.finish(taken[0] as Delivery, done)
    await until(() => taken.length === 2)
    t.equal(await engine.control.readiness(taken[1] as Delivery, after), 'ready')
    await engine.finish(taken[1] as Delivery, done)
    t.strictSame([taken.map(({ token }) => token), await count('after')], [['first', 'second'], 0])
  })
})
