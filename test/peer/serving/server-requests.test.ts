import { once } from 'node:events'
import { Agent, createServer, get, type IncomingMessage, type RequestListener } from 'node:http'
import { connect } from 'node:net'
import { buffer, text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { Telepathine } from '../../../lib/index.js'
import { Dispatcher } from '../../../lib/work/index.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { connect as connectHTTP2, createSecureServer } from 'node:http2'

/**
 * Creates a logger that records warnings in `lines`. It ignores stall warnings, because a busy machine can cause real
 * stalls.
 */
function loggerOf(lines: string[]) {
  return { warn: (line: string) => line.includes('this process stood still') || lines.push(line), info() {} }
}

async function serve(t: Test, listener: RequestListener) {
  const lines: string[] = []
  const server = createServer(listener)
  const peer = new Telepathine(0, [], { server, logger: loggerOf(lines) })
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  await peer.start().ready()
  const request = (path: string): Promise<IncomingMessage> =>
    new Promise((resolve, reject) =>
      get({ port: peer.port, host: '127.0.0.1', path, agent }, resolve).on('error', reject),
    )
  return { peer, server, lines, request }
}

t.test('stop() waits for in-flight requests, and closes idle and upgraded connections without a warning', async (t) => {
  const [arrived, release] = [deferred(), deferred()]
  const large = Buffer.alloc(32 << 20)
  const { peer, server, lines, request } = await serve(t, ({ url }, response) => {
    if (url === '/events') response.write('data: 1\n\n')
    else if (url !== '/slow') response.end(url === '/large' ? large : '')
    else {
      arrived.resolve()
      void release.promise.then(() => work.request<string>('name')).then((name) => response.end(name))
    }
  })
  const work = new Dispatcher(peer)
  work.serve('name', () => 'tea')
  server.on('upgrade', (_, socket) => socket.write('HTTP/1.1 101 Switching Protocols\r\n\r\n'))
  const upgraded = connect(peer.port, '127.0.0.1')
  upgraded.write('GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n')
  const source = connect(peer.port, '127.0.0.1')
  source.write('GET /events HTTP/1.1\r\nhost: a\r\naccept: text/event-stream\r\n\r\n')
  await once(source, 'data')
  const slow = request('/slow')
  const [unread, idle] = await Promise.all([request('/large'), request('/'), once(upgraded, 'data'), arrived.promise])
  const closed = Promise.all([once(idle.socket, 'close'), once(upgraded, 'close'), once(source, 'close')])
  await text(idle)
  const stopped = peer.stop({ grace: 60_000 })
  await closed
  t.equal((await request('/')).resume().headers.connection, 'close', 'a new client is served')
  release.resolve()
  t.strictSame([await text(await slow), (await slow).headers.connection], ['tea', 'close'])
  t.equal((await buffer(unread)).length, large.length)
  await stopped
  t.strictSame([lines, server.listening], [[], false])
})

t.test('stop() aborts requests that outlast the grace period, and logs how many were lost', async (t) => {
  let count = 0
  const { peer, lines, request } = await serve(t, () => count++)
  const outcomes = Promise.allSettled([request('/'), request('/'), request('/')])
  await until(() => count === 3)
  const warnings = await captureWarnings(() => peer.stop({ grace: 20 }))
  t.match(warnings, [/close long polls.*respond to new ones immediately/])
  t.match(
    await outcomes,
    Array.from({ length: 3 }, () => ({ reason: { code: 'ECONNRESET' } })),
  )
  t.match(lines, { length: 1, 0: /lost requests: 3\)$/ })
})

t.test('over HTTP/2, stop() closes an EventSource stream without logging a warning', async (t) => {
  const lines: string[] = []
  const server = createSecureServer(certificatesOf('one'), (_, response) => response.write('data: 1\n\n'))
  const peer = new Telepathine(0, [], { server, logger: loggerOf(lines) })
  await peer.start().ready()
  const client = connectHTTP2(`https://${peer.name}`, { rejectUnauthorized: false })
  t.teardown(() => client.destroy())
  const source = client.request({ accept: 'text/event-stream' })
  await once(source, 'data')
  await Promise.all([peer.stop({ grace: 5_000 }), once(source.resume(), 'close')])
  t.strictSame(lines, [])
})
