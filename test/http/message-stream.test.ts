import { once } from 'node:events'
import { createServer, request, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { createInterface } from 'node:readline'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { Exchange } from '../../lib/http/exchange.js'
import { MessageStream } from '../../lib/http/message-stream.js'

/** Opens a stream to a client that has not read anything yet. */
async function streamTo(t: Test, accept: string): Promise<{ stream: MessageStream; answer: IncomingMessage }> {
  const server = createServer().listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const asked = request({ port, host: '127.0.0.1', headers: { accept }, agent: false })
  t.teardown(() => asked.destroy())
  const answered = once(asked, 'response') as Promise<[IncomingMessage]>
  const served = once(server, 'request') as Promise<ConstructorParameters<typeof Exchange>>
  asked.end()
  const [incoming, outgoing] = await served
  const parameters = { path: new Map<string, string>(), values: new Map() }
  const stream = new MessageStream(new Exchange(incoming, outgoing, parameters, 0))
  const [answer] = await answered
  return { stream, answer }
}

async function textOf(answer: IncomingMessage): Promise<string> {
  let text = ''
  for await (const chunk of answer.setEncoding('utf8') as AsyncIterable<string>) text += chunk
  return text
}

t.test('the Accept header selects NDJSON or server-sent events', async (t) => {
  const ndjson = await streamTo(t, 'application/x-ndjson')
  ndjson.stream.write('chunk', { value: 'a\nb' })
  ndjson.stream.end({ ok: true })
  t.equal(ndjson.answer.headers['content-type'], 'application/x-ndjson')
  t.equal(await textOf(ndjson.answer), '{"type":"chunk","value":"a\\nb"}\n{"type":"end","ok":true}\n')
  const events = await streamTo(t, 'text/event-stream')
  events.stream.write('chunk', { value: 'a\nb' })
  events.stream.end()
  t.equal(events.answer.headers['x-accel-buffering'], 'no')
  t.equal(await textOf(events.answer), 'event: chunk\ndata: {"value":"a\\nb"}\n\n')
})

t.test("messages beyond a slow client's maximum backlog are dropped and counted", async (t) => {
  const { stream, answer } = await streamTo(t, 'application/x-ndjson')
  const value = 'x'.repeat(1 << 20)
  const written = Array.from({ length: 40 }, () => stream.write('chunk', { value }))
  t.equal(written[0], false, 'the caller should wait')
  const drained = stream.drained()
  const text = textOf(answer)
  await drained
  stream.write('chunk', { value: 'last' })
  stream.end()
  const types = (await text)
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line) as { type: string; count?: number })
  const missed = types.find(({ type }) => type === 'missed')?.count ?? 0
  t.ok(missed > 0)
  t.equal(types.filter(({ type }) => type === 'chunk').length, 41 - missed)
  t.match(types.at(-1), { type: 'chunk', value: 'last' })
})

t.test('an idle stream periodically sends keep-alive data, until it ends', async (t) => {
  const clock = sinon.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
  t.teardown(() => clock.restore())
  for (const [accept, ping] of [
    ['application/x-ndjson', '\n'],
    ['text/event-stream', ': ping\n\n'],
  ] as const) {
    const { stream, answer } = await streamTo(t, accept)
    clock.tick(30_000)
    stream.end()
    clock.tick(30_000)
    t.equal(await textOf(answer), ping, accept)
  }
})

t.test('drained() resolves when the client disconnects', async (t) => {
  const { stream, answer } = await streamTo(t, 'application/x-ndjson')
  for (let n = 0; n < 10; n++) stream.write('chunk', { value: 'x'.repeat(1 << 20) })
  const drained = stream.drained()
  answer.destroy()
  await drained
  await stream.drained()
  stream.end()
  t.pass()
})

for (const ending of ['goes idle', 'ends'] as const) {
  t.test(`the client is told how many messages were dropped, even if the stream then ${ending}`, async (t) => {
    const { stream, answer } = await streamTo(t, 'application/x-ndjson')
    for (let n = 0; n < 40; n++) stream.write('chunk', { value: 'x'.repeat(1 << 20) })
    if (ending === 'ends') stream.end()
    let count = 0
    for await (const line of createInterface({ input: answer })) {
      count += (JSON.parse(line) as { count?: number }).count ?? 1
      if (count === 40) stream.end()
    }
    t.equal(count, 40)
  })
}
