import t from 'tap'
import { NatsRequests } from '../../../lib/queue/jetstream/requests.js'
import { FakeNatsConnection } from '../fixtures/nats-connection.js'

const some = new Uint8Array([1])
const none = new Uint8Array(0)

t.test('matches responses to their requests, in any order', async (t) => {
  const nats = new FakeNatsConnection()
  const requests = new NatsRequests(nats.connection, 60_000)
  t.teardown(() => requests.close())
  const answers = Promise.all(['a', 'b', 'c'].map((subject) => requests.request(subject, none)))
  for (const at of [2, 0, 1, 1]) nats.answer(at, { data: Uint8Array.of(at) })
  t.strictSame(
    (await answers).map(({ data }) => data[0]),
    [0, 1, 2],
  )
})

t.test('rejects a request that has no responders, but accepts an empty response', async (t) => {
  const nats = new FakeNatsConnection()
  const requests = new NatsRequests(nats.connection, 60_000)
  t.teardown(() => requests.close())
  const [first, second] = [requests.request('a', some), requests.request('b', some)]
  nats.answer(0, { data: none, headers: { code: 503 } })
  nats.answer(1, { data: none, headers: { code: 404 } })
  await t.rejects(first, { message: 'no responders', code: 503 })
  t.equal((await second).headers?.code, 404)
})

t.test('rejects requests that time out, and ignores late responses', async (t) => {
  const nats = new FakeNatsConnection()
  const requests = new NatsRequests(nats.connection, 20)
  const late = { message: 'no response within 20 ms', code: 408 }
  await Promise.all(['a', 'b'].map((subject) => t.rejects(requests.request(subject, some), late)))
  nats.answer(0, { data: some })
  const third = requests.request('c', some)
  nats.answer(2, { data: some })
  t.strictSame((await third).data, some)
})

t.test('a closed connection rejects pending and new requests', async (t) => {
  const nats = new FakeNatsConnection()
  const requests = new NatsRequests(nats.connection, 60_000)
  const pending = requests.request('a', some)
  await t.rejects(requests.request('closed', some), { message: /closed/ })
  requests.close()
  await t.rejects(pending, { message: /closed/ })
})
