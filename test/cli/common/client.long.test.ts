import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { parsePeerAddress } from '../../../lib/cli/common/arguments.js'
import { PeerClient } from '../../../lib/cli/common/client.js'

async function clientOf(t: Test, listener: RequestListener, silenceMs = 30): Promise<PeerClient> {
  const server = createServer(listener).listen(0, '127.0.0.1')
  t.teardown(() => server.close().closeAllConnections())
  await once(server, 'listening')
  return new PeerClient(parsePeerAddress(`:${(server.address() as AddressInfo).port}`), undefined, silenceMs)
}

t.test('a request times out if the peer does not start or finish its response', async (t) => {
  const remedy = /for 0.03 s: the peer may be stalled.*--answer-timeout/
  const mute = await clientOf(t, () => undefined)
  await t.rejects(mute.request('/peers'), remedy)
  await t.rejects(mute.request('/state/a', { method: 'PUT', json: 'x'.repeat(100_000) }), remedy)
  await t.rejects(mute.stream('/events').next(), remedy)
  await t.rejects((await clientOf(t, (_, response) => void response.write('['))).request('/peers'), remedy)
})

t.test('a stream does not time out once its response has started', async (t) => {
  const client = await clientOf(
    t,
    (_, response) => {
      response.flushHeaders()
      void sleep(400).then(() => response.end('{"type":"late"}\n'))
    },
    300,
  )
  t.match(await client.stream('/events').next(), { value: { type: 'late' } })
})

t.test('an aborted stream reports an interruption rather than a peer failure', async (t) => {
  const client = await clientOf(t, (_, response) => void response.write('{"type":"chunk"}\n'), 60_000)
  const interruption = new AbortController()
  const lines = client.stream('/jobs/a', { signal: interruption.signal })
  await lines.next()
  interruption.abort()
  await t.rejects(lines.next(), { message: 'interrupted' })
})

t.test('a request that is aborted before its response reports an interruption', async (t) => {
  const interruption = new AbortController()
  const client = await clientOf(t, () => interruption.abort(), 60_000)
  await t.rejects(client.stream('/jobs/a', { signal: interruption.signal }).next(), { message: 'interrupted' })
})

for (const status of [200, 500]) {
  t.test(`a truncated response with status ${status} reports the closed connection`, async (t) => {
    const client = await clientOf(
      t,
      (_, response) => void response.writeHead(status).write('{', () => response.destroy()),
      60_000,
    )
    await t.rejects(client.request('/peers'), /closed the connection/)
  })
}
