import { jetstreamManager } from '@nats-io/jetstream'
import { connect, headers } from '@nats-io/transport-node'
import t, { type Test } from 'tap'
import type { NewJob } from '../../../lib/queue/engine.js'
import { StreamClient } from '../../../lib/queue/jetstream/messages.js'
import { StreamRecords } from '../../../lib/queue/jetstream/records.js'
import { QueueStreams } from '../../../lib/queue/jetstream/streams.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

const job = (token: string): NewJob => ({
  token,
  service: 's',
  bytes: Uint8Array.of(1),
  delayMs: 0,
  priority: 0,
  isKeyed: true,
})

async function put(records: StreamRecords, name: string, byte: number | undefined): Promise<void> {
  const revision = (await records.all()).find((record) => record.name === name)?.revision ?? 0
  const bytes = byte === undefined ? undefined : Uint8Array.of(byte)
  if ((await records.replace({ name, revision, bytes }, [])) === undefined) throw new Error(`${name} has changed`)
}

async function listed(records: StreamRecords): Promise<string[]> {
  return (await records.all()).map(({ name, bytes }) => `${name}=${bytes?.[0]}`).toSorted()
}

t.test('schedule records on JetStream', { skip: missing('nats-server') ?? false }, async (t) => {
  const server = await nats()
  t.teardown(() => server.remove())

  const opened = async (t: Test, name: string, add = async (_: NewJob): Promise<void> => undefined) => {
    const nc = await connect({ servers: server.url })
    const jsm = await jetstreamManager(nc)
    const messages = new StreamClient(nc, jsm, headers, name)
    t.teardown(async () => {
      await nc.close()
      messages.close()
    })
    const streams = new QueueStreams(nc, jsm, messages, 60_000)
    await streams.prepare(1)
    return { nc, jsm, messages, streams, records: new StreamRecords(messages, streams, add) }
  }

  await t.test('changes() lists the records changed since an earlier call, unless the stream is deleted', async (t) => {
    const [writer, { records, jsm }] = [await opened(t, 'changes'), await opened(t, 'changes')]
    for (const name of ['a', 'b', 'c']) await put(writer.records, name, 1)
    const first = await records.changes(undefined)
    t.equal(first.names, undefined)
    t.strictSame((await records.changes(first.mark)).names, [])
    await put(writer.records, 'a', 2)
    await put(writer.records, 'b', undefined)
    const second = await records.changes(first.mark)
    t.strictSame(second.names?.toSorted(), ['a', 'b'])
    for await (const name of jsm.streams.names()) if (name.includes('changes')) await jsm.streams.delete(name)
    t.equal((await records.changes(second.mark)).names, undefined)
  })

  await t.test('at most two JetStream consumers are created concurrently', async (t) => {
    const { jsm, streams } = await opened(t, 'many')
    const add = jsm.consumers.add.bind(jsm.consumers)
    let [running, most] = [0, 0]
    jsm.consumers.add = (...args) => {
      most = Math.max(most, ++running)
      return add(...args).finally(() => running--)
    }
    await Promise.all(Array.from({ length: 12 }, (_, i) => streams.consumer(`s${i}`)))
    t.ok(most <= 2, `${most} at a time`)
    t.equal((await streams.listConsumers('jobs')).length, 12)
  })

  await t.test('a reader sees every change even if a replica lags', async (t) => {
    const [writer, reader] = [await opened(t, 'behind'), await opened(t, 'behind')]
    writer.messages.isReplicated = reader.messages.isReplicated = true
    await put(writer.records, 'a', 1)
    t.strictSame(await listed(reader.records), ['a=1'])
    reader.jsm.direct.getMessage = async () => null
    await put(writer.records, 'a', undefined)
    await put(writer.records, 'b', 2)
    t.strictSame(await listed(reader.records), ['b=2'])
  })

  await t.test('a reader detects a recreated stream, even if it has more messages than the old one', async (t) => {
    const [writer, reader] = [await opened(t, 'lost'), await opened(t, 'lost')]
    await put(writer.records, 'old', 1)
    t.strictSame(await listed(reader.records), ['old=1'])
    await writer.jsm.streams.delete('lost_schedules')
    for (const name of ['a', 'b']) await put(writer.records, name, 2)
    t.strictSame(await listed(reader.records), ['a=2', 'b=2'])
  })

  await t.test('a record whose messages were purged can be stored again', async (t) => {
    const { records, jsm } = await opened(t, 'purged')
    for (const name of ['a', 'b']) await put(records, name, 1)
    await records.all()
    await jsm.streams.purge('purged_schedules', { filter: `purged.schedule.${Buffer.from('a').toString('base64url')}` })
    await t.rejects(put(records, 'a', 2), { message: 'a has changed' })
    await put(records, 'a', 2)
    t.strictSame(await listed(records), ['a=2', 'b=1'])
  })

  await t.test("replace() stores nothing if the previous update's jobs still have to be enqueued", async (t) => {
    const dying = await opened(t, 'left', () => Promise.reject(new Error('died')))
    const added: string[] = []
    const { records } = await opened(t, 'left', async ({ token }) => void added.push(token))
    await t.rejects(dying.records.replace({ name: 'r', revision: 0, bytes: Uint8Array.of(1) }, [job('first')]))
    const [{ revision } = { revision: 0 }] = await records.all()
    t.equal(await records.replace({ name: 'r', revision, bytes: Uint8Array.of(2) }, [job('second')]), undefined)
    t.strictSame(added, ['first'])
    t.strictSame(await listed(records), ['r=1'])
  })

  await t.test('a new reader skips old versions of records, and concurrent calls share one read', async (t) => {
    const [writer, reader] = [await opened(t, 'long'), await opened(t, 'long')]
    for (let round = 0; round < 50; round++) await put(writer.records, 'a', round)
    const before = reader.nc.stats().outMsgs
    const lists = await Promise.all([1, 2, 3].map(() => listed(reader.records)))
    t.strictSame(lists.flat(), ['a=49', 'a=49', 'a=49'])
    t.ok(reader.nc.stats().outMsgs - before < 10)
  })
})
