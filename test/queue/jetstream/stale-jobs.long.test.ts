import { jetstreamManager } from '@nats-io/jetstream'
import { connect } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const outcome = Uint8Array.of(1)
const job = (token: string) => ({
  token,
  service: 's',
  bytes: new Uint8Array(10),
  delayMs: 0,
  priority: 0,
  isKeyed: true,
})

t.test('finished jobs that a server crash left in the stream', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats()
  const nc = await connect({ servers: server.url })
  t.teardown(async () => {
    await nc.close()
    await server.remove()
  })
  const { streams, consumers } = await jetstreamManager(nc)

  /**
   * Creates a queue whose stream retains acknowledged jobs, which can happen after a server crash. Adds one job per
   * token, and receives them all without finishing them.
   */
  const keeping = async (t: Test, name: string, tokens: readonly string[]) => {
    await streams.add({ name: `${name}_jobs`, subjects: [`${name}.job.*.*`], allow_direct: true })
    const newEngine = async (): Promise<Engine> => {
      const opened = await open(server.url, { name, keepMs: 60_000 })
      t.teardown(() => opened.close())
      return opened
    }
    const engine = await newEngine()
    const deliveries: Delivery[] = []
    const consumer = await engine.consume('s', tokens.length, (delivery) => deliveries.push(delivery))
    for (const token of tokens) await engine.add(job(token))
    await until(() => deliveries.length === tokens.length)
    await consumer.stop()
    return {
      engine,
      held: (token: string) => deliveries.find((each) => each.token === token) as Delivery,
      /** Opens the queue as if it were the first process after a server restart, and waits for its cleanup sweep. */
      afterStart: async (unfinished: number): Promise<Engine> => {
        await until(async () => (await consumers.list(`${name}_jobs`).next())[0]?.num_ack_pending === unfinished)
        await streams.purge(`${name}_leases`)
        const later = await newEngine()
        const started = () => streams.getMessage(`${name}_leases`, { last_by_subj: `${name}.started` })
        await until(async () => (await started())?.header.has('Swept') === true)
        return later
      },
      /** Returns the number of jobs in the stream, by token. */
      stored: async () => {
        const { subjects = {} } = (await streams.info(`${name}_jobs`, { subjects_filter: '>' })).state
        return Object.fromEntries(Object.entries(subjects).map(([subject, n]) => [subject.split('.').at(-1), n]))
      },
    }
  }

  await t.test('cleanup removes finished jobs, but keeps running, waiting and delayed jobs', async (t) => {
    const { engine, held, afterStart, stored } = await keeping(t, 'mixed', ['running', 'done', 'delayed', 'dead'])
    await engine.finish(held('done'), outcome)
    await engine.requeue(held('delayed'), 3_600_000, 'uncounted')
    await engine.bury(held('dead'), outcome)
    await engine.add(job('waiting'))
    await afterStart(2)
    t.strictSame(await stored(), { running: 1, delayed: 1, waiting: 1 })
  })

  await t.test('cleanup removes a finished job whose outcome has expired, if no other job is running', async (t) => {
    const { engine, held, afterStart, stored } = await keeping(t, 'idle', ['done'])
    await engine.finish(held('done'), outcome)
    await engine.add(job('waiting'))
    await streams.purge('idle_outcomes')
    await afterStart(0)
    t.strictSame(await stored(), { waiting: 1 })
  })

  await t.test('a finished job does not block its idempotency key after its outcome has expired', async (t) => {
    const { engine, held, afterStart, stored } = await keeping(t, 'busy', ['nightly', 'running'])
    await engine.finish(held('nightly'), outcome)
    await streams.purge('busy_outcomes')
    const later = await afterStart(1)
    await engine.finish(held('running'), outcome)
    await until(async () => (await later.control?.has('nightly')) === false)
    t.equal(await later.control?.cancel('nightly', outcome), undefined)
    await Promise.all(['running', 'nightly', 'nightly'].map((token) => later.add(job(token))))
    t.strictSame(await stored(), { nightly: 1, running: 1 })
    t.match(await later.depths(), [{ waiting: 1, running: 0 }])
    t.match(await new Promise((resolve) => void later.consume('s', 1, resolve)), { token: 'nightly', attempt: 1 })
  })

  await t.test("cleanup keeps a running job, even if the consumer's ack floor has moved past it", async (t) => {
    const { afterStart } = await keeping(t, 'floor', ['running'])
    const [consumer] = await consumers.list('floor_jobs').next()
    // Move the consumer's ack floor past running job 1, by acknowledging a nonexistent job 2 with job 1's delivery
    // number.
    nc.publish(`$JS.ACK.floor_jobs.${consumer?.name}.1.2.1.0.0`, '+ACK')
    // Newer servers don't respond to that invalid acknowledgment. All servers process acknowledgments in order, so send
    // a valid one and wait for its response.
    await nc.request(`$JS.ACK.floor_jobs.${consumer?.name}.1.1.1.0.0`, '+WPI')
    const later = await afterStart(1)
    t.equal(await later.control?.has('running'), true)
    await later.add(job('running'))
    t.match((await streams.info('floor_jobs')).state, { messages: 1, last_seq: 1 })
  })
})
