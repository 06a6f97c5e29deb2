import type { JetStreamManager } from '@nats-io/jetstream'
import { headers } from '@nats-io/transport-node'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { StreamClient } from '../../../lib/queue/jetstream/messages.js'
import { FakeNatsConnection } from '../fixtures/nats-connection.js'

const stored = Buffer.from('{"stream":"q_jobs","seq":1}')
const refusal = (code: number): Buffer => Buffer.from(JSON.stringify({ error: { err_code: code, description: 'no' } }))
const none = new Uint8Array(0)

/**
 * Creates a fake server that sends the given responses in order, then accepts all messages. An `undefined` response is
 * sent as the NATS "no responders" status.
 */
function answering(t: Test, ...answers: readonly (Buffer | undefined)[]) {
  const nats = new FakeNatsConnection()
  const messages = new StreamClient(nats.connection, {} as JetStreamManager, headers, 'q')
  t.teardown(() => messages.close())
  nats.onRequest = (at) => {
    const data = at < answers.length ? answers[at] : stored
    nats.answer(at, data === undefined ? { data: none, headers: { code: 503 } } : { data })
  }
  return { nats, messages }
}

t.test('retries a request after transient errors', async (t) => {
  // The JetStream error codes for: no leader, offline, busy storing another message (three codes), and too many
  // requests.
  const codes = [10_008, 10_049, 10_118, 10_158, 10_163, 10_164, 10_167]
  const { nats, messages } = answering(t, ...codes.map(refusal))
  await messages.publish(['job', 's', 'token'], none, {}, { lastSubjectSequence: 0 })
  t.equal(nats.requests.length, codes.length + 1)
})

t.test('a retried publish() succeeds if the server already has a message with that subject', async (t) => {
  const { nats, messages } = answering(t, refusal(10_164), refusal(10_071))
  await messages.publish(['job', 's', 'token'], none, {}, { lastSubjectSequence: 0 })
  t.equal(nats.requests.length, 2)
})

t.test('retries long enough for two leader elections, but only if the streams are replicated', async (t) => {
  const clock = sinon.useFakeTimers({ toFake: ['Date'] })
  t.teardown(() => clock.restore())
  const { messages } = answering(t)
  const afterElections = (left: number): Promise<string> =>
    messages.withRetry(async () => {
      if (left-- === 0) return 'answered'
      clock.tick(9_000)
      throw new Error('no leader')
    })
  await t.rejects(afterElections(2), { code: 'ERR_QUEUE' })
  messages.isReplicated = true
  t.equal(await afterElections(2), 'answered')
  await t.rejects(afterElections(4), { code: 'ERR_QUEUE' })
})

t.test('reports a permanent error without retrying', async (t) => {
  const { nats, messages } = answering(t, refusal(10_054))
  await t.rejects(messages.publish(['job', 's', 'token'], none), { code: 'ERR_QUEUE', message: /^JetStream: no$/ })
  t.equal(nats.requests.length, 1)
})

t.test('creates missing streams, then retries the request', async (t) => {
  const { nats, messages } = answering(t, refusal(10_059), undefined)
  let restored = 0
  messages.restoreStreams = async () => void restored++
  await messages.publish(['job', 's', 'token'], none)
  t.strictSame([nats.requests.length, restored], [3, 2])
})
