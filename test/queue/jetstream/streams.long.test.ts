import { jetstreamManager, type JetStreamManager, type StreamConfig } from '@nats-io/jetstream'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { Delivery, Engine } from '../../../lib/queue/engine.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { runTicks } from '../../work/fixtures/ticks.js'
import { natsCluster } from '../fixtures/nats-cluster.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('nats-server') ?? false
const hourMs = 3_600_000

async function managed(t: Test, url: string): Promise<{ nc: NatsConnection; jsm: JetStreamManager }> {
  const nc = await connect({ servers: url.replace('nats://', '').split(',') })
  t.teardown(() => nc.close())
  return { nc, jsm: await jetstreamManager(nc) }
}

async function opened(t: Test, url: string, name: string, keepMs = hourMs): Promise<Engine> {
  const engine = await open(url, { name, keepMs })
  t.teardown(() => engine.close())
  return engine
}

const job = (token: string) => ({
  token,
  service: 's',
  bytes: Buffer.from(token),
  delayMs: 0,
  priority: 0,
  isKeyed: false,
})

/** Adds a job, and resolves to its outcome. */
async function doOne(engine: Engine, token: string): Promise<string> {
  let done: (outcome: string) => void = () => undefined
  const outcome = new Promise<string>((resolve) => (done = resolve))
  const end = await engine.watch(token, (bytes) => bytes && done(Buffer.from(bytes).toString()))
  await engine.add(job(token))
  return outcome.finally(end)
}

/** Starts a consumer that finishes each job with its token as the outcome. */
async function serve(engine: Engine): Promise<void> {
  await engine.consume('s', 2, (delivery: Delivery) => {
    // The test may end before the server confirms the outcome.
    engine.finish(delivery, Buffer.from(delivery.token)).catch(() => undefined)
  })
}

t.test('streams on a single server', { skip }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())

  await t.test('retains outcomes for the longest keep option that any process has used', async (t) => {
    const { jsm } = await managed(t, server.url)
    const ageMs = async (): Promise<number> => (await jsm.streams.info('kept_outcomes')).config.max_age / 1e6
    await opened(t, server.url, 'kept', 2 * hourMs)
    await opened(t, server.url, 'kept', 24 * hourMs)
    t.equal(await ageMs(), 24 * hourMs)
    await opened(t, server.url, 'kept', hourMs)
    t.equal(await ageMs(), 24 * hourMs)
  })

  await t.test('preserves stream settings that an operator has changed', async (t) => {
    const { jsm } = await managed(t, server.url)
    await opened(t, server.url, 'changed')
    await jsm.streams.update('changed_jobs', { max_msgs: 1_000, description: 'ours' })
    await opened(t, server.url, 'changed', 24 * hourMs)
    t.match((await jsm.streams.info('changed_jobs')).config, { max_msgs: 1_000, description: 'ours' })
  })

  await t.test('?replicas=3 is rejected on a single server, even if the streams already exist', async (t) => {
    await opened(t, server.url, 'single')
    await t.rejects(open(`${server.url}?replicas=3`, { name: 'single', keepMs: hourMs }), {
      code: 'ERR_QUEUE',
      message: /replicas/,
    })
  })

  await t.test('recreates deleted streams and consumers', async (t) => {
    const { jsm } = await managed(t, server.url)
    const [client, worker] = [await opened(t, server.url, 'deleted'), await opened(t, server.url, 'deleted')]
    await serve(worker)
    t.equal(await doOne(client, 'before'), 'before')
    for await (const { config } of jsm.streams.list()) {
      if (config.name.startsWith('deleted_')) await jsm.streams.delete(config.name)
    }
    t.equal(await doOne(client, 'after'), 'after')
  })

  await t.test('a recreated job stream does not inherit attempt counts from the old one', async (t) => {
    const { nc, jsm } = await managed(t, server.url)
    const engine = await opened(t, server.url, 'anew')
    await nc.request('anew.hops.1', '0 4')
    await jsm.streams.delete('anew_jobs')
    await engine.add(job('first'))
    const attempts: number[] = []
    const second = new Promise<void>(
      (resolve) =>
        void engine.consume('s', 1, (delivery) => {
          if (attempts.push(delivery.attempt) === 2) resolve()
          else void engine.requeue(delivery, 0, 'counted')
        }),
    )
    await second
    t.strictSame(attempts, [1, 2])
  })

  await t.test('the queue keeps working if the server restarts without its data', async (t) => {
    const [client, worker] = [await opened(t, server.url, 'empty'), await opened(t, server.url, 'empty')]
    await serve(worker)
    t.equal(await doOne(client, 'before'), 'before')
    await server.restartEmpty()
    t.equal(await doOne(client, 'after'), 'after')
  })
})

t.test('a lock stays exclusive while each server of a cluster fails in turn', { skip }, async (t) => {
  const { servers, url } = await natsCluster(t)
  const engines: Engine[] = []
  for (const _ of servers) engines.push(await opened(t, `${url}?replicas=3`, 'safe'))
  const tokens: number[] = []
  let holder: object | undefined
  const end = new AbortController()
  const takeTurns = async (engine: Engine): Promise<void> => {
    const { signal } = new AbortController()
    while (!end.signal.aborted) {
      const own = {}
      const lost = (): void => {
        if (holder === own) holder = undefined
      }
      const lock = await engine.locks?.lock({ name: 'x', signal, lost }).catch(() => undefined)
      if (lock === undefined) continue
      if (holder !== undefined) t.fail('two holders')
      holder = own
      tokens.push(lock.token)
      await new Promise((resolve) => setTimeout(resolve, 5))
      lost()
      await lock.release()
    }
  }
  const taking = engines.map(takeTurns)
  t.teardown(() => end.abort())
  const reach = (count: number): Promise<void> => until(() => tokens.length >= count)
  await reach(20)
  for (const server of servers) {
    await server.kill()
    await reach(tokens.length + 10)
    await server.start()
    await reach(tokens.length + 10)
  }
  end.abort()
  await Promise.all(taking)
  t.strictSame(
    tokens,
    [...new Set(tokens)].toSorted((a, b) => a - b),
  )
})

t.test('a schedule creates exactly one job per second while a cluster loses a server', { skip }, async (t) => {
  const { servers, url } = await natsCluster(t)
  const running = runTicks(() => openQueue(`${url}?replicas=3`), 40, 3)
  await servers[1]?.kill()
  await servers[1]?.start()
  t.match(await running, { missing: 0, doubled: 0 })
})

t.test('existing streams gain replicas when a process opens the queue with ?replicas', { skip }, async (t) => {
  const { servers, url } = await natsCluster(t)
  const worker = await opened(t, url, 'grown')
  await serve(worker)
  t.equal(await doOne(worker, 'single'), 'single')

  const client = await opened(t, `${url}?replicas=3`, 'grown')
  const { jsm } = await managed(t, url)
  const replicas = async (): Promise<number[]> => {
    const configs: StreamConfig[] = []
    for await (const { config } of jsm.streams.list()) configs.push(config)
    return configs.map((config) => config.num_replicas)
  }
  // Wait for all streams, because the lease stream is updated last.
  await until(async () => (await replicas()).every((count) => count === 3))
  t.equal(await doOne(client, 'replicated'), 'replicated')

  // Wait for the servers to add the replicas in the background, because a stream or consumer can't elect a new leader
  // without them.
  await until(async () => {
    const groups = [...(await jsm.streams.list().next()), ...(await jsm.consumers.list('grown_jobs').next())]
    return groups.every((group) => group.cluster?.replicas?.filter(({ current }) => current).length === 2)
  })
  await servers[0]?.kill()
  t.equal(await doOne(client, 'degraded'), 'degraded')
})
