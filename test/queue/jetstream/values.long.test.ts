import { jetstreamManager } from '@nats-io/jetstream'
import { connect, headers } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import { requireCapability } from '../../../lib/queue/capabilities.js'
import { open } from '../../../lib/queue/jetstream/engine.js'
import { StreamClient } from '../../../lib/queue/jetstream/messages.js'
import { QueueStreams } from '../../../lib/queue/jetstream/streams.js'
import { StreamValues } from '../../../lib/queue/jetstream/values.js'
import { openQueue, Queue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { natsCluster } from '../fixtures/nats-cluster.js'
import { missing, nats } from '../fixtures/servers.js'
import { valueContract } from '../fixtures/value-contract.js'

t.setTimeout(fileTimeoutMs)

const skip = missing('nats-server') ?? false
const byte = (value: number): Uint8Array => Uint8Array.of(value)

t.test('key-value storage on a single JetStream server', { skip }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())

  const opened = async (t: Test, name: string) => {
    const nc = await connect({ servers: server.url })
    const jsm = await jetstreamManager(nc)
    const messages = new StreamClient(nc, jsm, headers, name)
    t.teardown(async () => {
      await nc.close()
      messages.close()
    })
    const streams = new QueueStreams(nc, jsm, messages, 60_000)
    await streams.prepare(1)
    return { jsm, messages, values: new StreamValues(messages, streams) }
  }

  /** Makes the next write store its message, run `meanwhile`, and then fail as if the response were lost. */
  const loseAnswer = (messages: StreamClient, meanwhile = async (_: number): Promise<unknown> => undefined): void => {
    const store = messages.store.bind(messages)
    messages.store = async (...args) => {
      messages.store = store
      await meanwhile(await store(...args))
      throw new Error('no answer')
    }
  }

  await t.test('passes the key-value contract tests when the engine runs in a worker thread', (t) =>
    valueContract(t, () => openQueue(server.url)),
  )

  await t.test('the stream is created on first use, and keeps one version per key', async (t) => {
    const { jsm, values } = await opened(t, 'first')
    await t.rejects(jsm.streams.info('first_values'))
    await values.replace('g', 'k', (await values.replace('g', 'k', 0, byte(1))) as number, byte(2))
    t.equal((await jsm.streams.info('first_values')).state.messages, 1)
  })

  await t.test('a write succeeds even if its response is lost', async (t) => {
    const { messages, values } = await opened(t, 'answer')
    let revision = 0
    for (const bytes of [byte(1), byte(2), undefined, byte(3)]) {
      if (bytes?.[0] !== 3) loseAnswer(messages)
      revision = (await values.replace('g', 'k', revision, bytes)) as number
      t.strictSame(await values.get('g', 'k'), bytes && { revision, bytes })
    }
  })

  await t.test('a write rejects if its response is lost and the value has been overwritten since', async (t) => {
    const { messages, values } = await opened(t, 'replaced')
    loseAnswer(messages, (seq) => values.replace('g', 'k', seq, byte(2)))
    await t.rejects(values.replace('g', 'k', 0, byte(1)), { code: 'ERR_QUEUE', message: /whether a value was stored/ })
  })

  await t.test('rejects operations on a value written by a later release', async (t) => {
    const { messages, values } = await opened(t, 'later')
    await values.get('g', 'k')
    await messages.publish(['value', 'Zw', 'aw'], byte(2))
    for (const call of [
      () => values.get('g', 'k'),
      () => values.all('g'),
      () => values.replace('g', 'k', 0, byte(1)),
    ]) {
      await t.rejects(call, { code: 'ERR_QUEUE', message: /later release/ })
    }
  })

  await t.test('20,000 concurrent writes succeed, and survive a server crash', async (t) => {
    const { values } = await opened(t, 'burst')
    const revisions = await Promise.all(
      Array.from({ length: 20_000 }, (_, at) => values.replace(`g${at % 100}`, `${at}`, 0, byte(at))),
    )
    t.equal(new Set(revisions).size, 20_000)
    await server.kill()
    await server.start()
    const { values: later } = await opened(t, 'burst')
    t.strictSame(await later.get('g99', '19999'), { revision: revisions.at(-1), bytes: byte(19_999) })
    t.equal((await later.all('g7')).size, 200)
  })
})

t.test('key-value storage on a JetStream cluster', { skip }, async (t) => {
  const { servers, url } = await natsCluster(t)
  const opened = async () => new Queue(url, await open(`${url}?replicas=3`, { name: 'c', keepMs: 60_000 }))

  await t.test('passes the key-value contract tests', (t) => valueContract(t, opened))

  const queues = [await opened(), await opened(), await opened()]
  t.teardown(() => Promise.all(queues.map((queue) => queue.close())))
  const all = queues.map(({ engine }) => requireCapability(engine, 'values', 'the test'))
  const [one, other] = all as [StreamValues, StreamValues]

  await t.test('a value survives many failed attempts to create the same key', async (t) => {
    const revision = await one.replace('g', 'kept', 0, byte(1))
    for (let at = 0; at < 70; at++) await other.replace('g', 'kept', 0, byte(2))
    t.strictSame(await other.get('g', 'kept'), { revision, bytes: byte(1) })
  })

  await t.test('no increment is lost or duplicated, and no read is stale, when the leader crashes', async (t) => {
    let [confirmed, uncertain, stale] = [0, 0, 0]
    let killed: Promise<void> | undefined
    const read = async (values = one) => {
      const found = await values.get('g', 'count')
      return { revision: found?.revision ?? 0, count: Number(Buffer.from(found?.bytes ?? []).toString()) }
    }
    await Promise.all(
      (all as StreamValues[]).map(async (values) => {
        for (let before = 0; before < 200; before = confirmed) {
          const { revision, count } = await read(values)
          if (count < before) stale++
          await values.replace('g', 'count', revision, Buffer.from(`${count + 1}`)).then(
            (next) => next === undefined || confirmed++,
            () => uncertain++,
          )
          if (confirmed >= 100) killed ??= killLeader()
        }
      }),
    )
    await killed
    const { count } = await read()
    t.equal(stale, 0)
    t.ok(count >= confirmed && count <= confirmed + uncertain, `${count} of ${confirmed} + ${uncertain}`)
  })

  async function killLeader(): Promise<void> {
    const nc = await connect({ servers: servers.map((server) => server.url) })
    const { cluster } = await (await jetstreamManager(nc)).streams.info('c_values').finally(() => nc.close())
    await servers[Number(cluster?.leader?.slice(1))]?.kill()
  }
})
