import { once } from 'node:events'
import { Agent, createServer, request, type IncomingMessage, type RequestListener } from 'node:http'
import { connect as connectHTTP2, createSecureServer } from 'node:http2'
import { createServer as createSecure } from 'node:https'
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { WebSocket, WebSocketServer } from 'ws'
import { Telepathine, type HTTPOptions } from '../../../lib/index.js'
import { liveProtocol, liveProtocolVersion } from '../../../lib/http/live/protocol.js'
import type { SharedServer } from '../../../lib/peer/serving/user-server.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { ask } from '../../http/fixtures/ask.js'

const token = 'token-of-the-tests'
const authorization = `Bearer ${token}`

/** Responds with the request's method, path and body. */
const echo: RequestListener = async (asked, response) => {
  let body = ''
  for await (const chunk of asked) body += String(chunk)
  response.end(`${asked.method} ${asked.url} ${body}`)
}

async function mounted(t: Test, server: SharedServer, http: HTTPOptions = { token }): Promise<Telepathine> {
  const peer = new Telepathine(0, [], { server, http: { path: '/cluster', ...http } })
  t.teardown(async () => {
    await peer.stop()
    server.close()
    if ('closeAllConnections' in server) server.closeAllConnections()
  })
  return peer.start().ready()
}

/** Sends raw bytes, and returns the data received until it matches `until` or the connection closes. */
async function send(t: Test, { port }: Telepathine, bytes: string, until: RegExp): Promise<string> {
  const socket = connect(port, '127.0.0.1').setEncoding('latin1')
  t.teardown(() => socket.destroy())
  socket.write(bytes)
  let answer = ''
  for await (const chunk of socket) if (until.test((answer += String(chunk)))) break
  return answer
}

t.test("the peer handles requests under http.path, and the application's server handles all others", async (t) => {
  const peer = await mounted(t, createServer(echo))
  const headers = { authorization }
  t.match(await ask(peer, '/cluster/state/key', { method: 'PUT', json: 1, headers }), { status: 204 })
  t.match(await ask(peer, '/cluster/state/key', { headers }), { json: { value: 1 } })
  t.match(await ask(peer, `http://127.0.0.1:${peer.port}/cluster/peers?_=1`, { headers }), { json: [{ self: true }] })
  for (const path of ['/', '/peers', '/clusters', '/x/cluster/peers', '/?/cluster/', '/%63luster/peers']) {
    t.equal((await ask(peer, path)).text, `GET ${path} `)
  }
  t.match(await ask(peer, '/cluster'), { status: 308, headers: { location: './cluster/' } })
  t.match(await ask(peer, '/cluster/nothing', { headers }), { status: 404, json: { error: { code: 'ERR_KEY' } } })
  t.match(await ask(peer, '/cluster/openapi.json', { headers }), { json: { servers: [{ url: '/cluster' }] } })
})

t.test('unauthenticated clients can only check readiness, unless http.private is false', async (t) => {
  const peer = await mounted(t, createServer(echo), {})
  t.match(await ask(peer, '/cluster/readyz'), { status: 200 })
  for (const path of ['peers', 'state', 'metrics', 'plain', 'events']) {
    t.match(await ask(peer, `/cluster/${path}`), { status: 401 }, path)
  }
  t.match(await ask(peer, '/cluster/state/key', { method: 'PUT', json: 1 }), { status: 401 })
  const open = await mounted(t, createServer(echo), { private: false })
  t.match(await ask(open, '/cluster/peers'), { status: 200 })
  t.match(await ask(open, '/cluster/state/key', { method: 'PUT', json: 1 }), { status: 401 })
})

t.test('one keep-alive connection serves both peer and application routes, and survives a peer restart', async (t) => {
  const peer = await mounted(t, createServer(echo))
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(() => agent.destroy())
  const ports = new Set<number | undefined>()
  const statusOf = async (path: string) => {
    const asked = request({ port: peer.port, host: '127.0.0.1', path, agent }).end()
    const [answer] = (await once(asked, 'response')) as [IncomingMessage]
    ports.add(asked.socket?.localPort)
    await once(answer.resume(), 'end')
    return answer.statusCode
  }
  t.equal(await statusOf('/'), 200)
  t.equal(await statusOf('/cluster/healthz'), 200)
  t.equal(await statusOf('/'), 200)
  await peer.stop()
  t.equal(ports.size, 1)
  t.equal(await statusOf('/'), 200)
  t.equal(await statusOf('/cluster/readyz'), 503)
  t.equal(ports.size, 1)
  await peer.start().joined()
  t.equal(await statusOf('/cluster/readyz'), 200)
})

t.test('a second peer on the same server fails to start and does not affect the first', async (t) => {
  const server = createServer(echo)
  const http = { path: '/cluster' }
  const [first, second] = [new Telepathine(0, [], { server, http }), new Telepathine(0, [], { server, http })]
  t.teardown(() => first.stop())
  const ready = first.start().ready()
  await t.rejects(second.start().ready(), { code: 'ERR_OPTION' }, 'while the first starts')
  await ready
  await t.rejects(second.start().ready(), { code: 'ERR_OPTION' })
  t.match(await ask(first, '/cluster/readyz'), { status: 200 })
  t.match(await ask(first, '/'), { status: 200 })
})

t.test('WebSocket requests under http.path go to the peer, and all others go to the application', async (t) => {
  const server = createServer(echo)
  const sockets = new WebSocketServer({ server, path: '/socket' })
  sockets.on('connection', (socket) => socket.send('from the server'))
  t.teardown(() => sockets.close())
  const { port } = await mounted(t, server)
  const open = (path: string, protocol?: string): WebSocket => {
    const socket = new WebSocket(`ws://127.0.0.1:${port}${path}`, protocol)
    t.teardown(() => socket.terminate())
    return socket
  }
  t.equal(String((await once(open('/socket'), 'message'))[0]), 'from the server')
  const live = open('/cluster/live', liveProtocol)
  await once(live, 'open')
  live.send(JSON.stringify({ type: 'hello', version: liveProtocolVersion, token }))
  t.match(JSON.parse(String((await once(live, 'message'))[0])), { type: 'snapshot', self: { writes: 'token' } })
  t.match(await once(open('/cluster/nothing'), 'error'), [{ message: /404/ }])
  t.match(await once(open('/nothing'), 'error'), [{ message: /400/ }], "the server's own response")
})

t.test('a request with an Upgrade: h2c header is served as a normal request, including its body', async (t) => {
  const peer = await mounted(t, createServer(echo))
  const h2c = 'Host: localhost\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEA\r\n'
  const post = `${h2c}Content-Type: application/json\r\nContent-Length: 4\r\n`
  t.match(await send(t, peer, `POST /x HTTP/1.1\r\n${post}\r\ntrue`, /true/), /^HTTP\/1\.1 200 [^]*POST \/x true/)
  const put = `PUT /cluster/state/key HTTP/1.1\r\n${post}Authorization: ${authorization}\r\n\r\ntrue`
  t.match(await send(t, peer, put, /\r\n\r\n/), /^HTTP\/1\.1 204 /)
  t.equal(peer.get('key'), true)
})

t.test('a request with an Upgrade: h2c header is served even if its body arrives later', async (t) => {
  const server = createServer(echo)
  const peer = await mounted(t, server)
  const head = 'POST /x HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade, close\r\nUpgrade: h2c\r\n'
  const socket = connect(peer.port, '127.0.0.1')
  t.teardown(() => socket.destroy())
  socket.write(`${head}Transfer-Encoding: chunked\r\n\r\n2\r\ntr\r\n`)
  await once(server, 'request')
  socket.write('2\r\nue\r\n0\r\n\r\n')
  t.match(await text(socket), /^HTTP\/1\.1 200 [^]*POST \/x true/)
})

t.test("the server's shouldUpgradeCallback applies only to requests outside http.path", async (t) => {
  const server = createServer(echo).on('upgrade', (_, socket) => socket.end('upgraded'))
  const isAsked = 'shouldUpgradeCallback' in server
  const peer = await mounted(t, server)
  Object.assign(server, { shouldUpgradeCallback: ({ url }: IncomingMessage) => url === '/yes' })
  const rest = 'HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: other\r\n\r\n'
  const answered = /upgraded|GET \//
  t.equal(await send(t, peer, `GET /yes ${rest}`, answered), 'upgraded')
  // Node.js 20 doesn't support `shouldUpgradeCallback`.
  t.match(await send(t, peer, `GET /no ${rest}`, answered), isAsked ? /GET \/no / : /^upgraded$/)
  const live = new WebSocket(`ws://127.0.0.1:${peer.port}/cluster/live`, liveProtocol)
  t.teardown(() => live.terminate())
  await t.resolves(once(live, 'open'))
})

t.test('a client that expects 100 Continue receives it exactly once', async (t) => {
  const peer = await mounted(t, createServer(echo))
  const head = 'Host: localhost\r\nContent-Type: application/json\r\nContent-Length: 4\r\nExpect: 100-continue\r\n'
  const put = `PUT /cluster/state/key HTTP/1.1\r\n${head}Authorization: ${authorization}\r\n\r\ntrue`
  t.match(await send(t, peer, put, / 204 /), /^HTTP\/1\.1 100 Continue\r\n\r\nHTTP\/1\.1 204 /)
})

t.test("HTTP/2 requests reach both the peer's routes and the application's routes", async (t) => {
  const certificates = certificatesOf('one')
  const server = createSecureServer(certificates, (_, response) => response.end('from the server'))
  const { port } = await mounted(t, server)
  const session = connectHTTP2(`https://127.0.0.1:${port}`, { ca: certificates.ca })
  t.teardown(() => session.destroy())
  const textOf = (path: string) => text(session.request({ ':path': path, authorization }))
  t.equal(await textOf('/'), 'from the server')
  t.match(JSON.parse(await textOf('/cluster/peers')), [{ self: true }])
})

t.test('the peer and the server survive clients that reset the connection at any point', async (t) => {
  const certificates = certificatesOf('one')
  const servers = [createServer(echo), createSecure(certificates, echo)]
  const peers = [await mounted(t, servers[0]!), await mounted(t, servers[1]!)]
  const webSocket =
    'Host: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n' +
    'Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n'
  const openings = [
    '',
    'G',
    'GET / HT',
    'GET / HTTP/1.1\r\nHost: localhost\r\n\r\n',
    '\x16\x03',
    '\x16\x03\x01\x01\x00\x01',
    ...['/cluster/live', '/cluster/nothing', '/nothing'].map((path) => `GET ${path} HTTP/1.1\r\n${webSocket}`),
  ]
  for (const { port } of peers) {
    for (const opening of openings) {
      for (const hasAnswer of [false, true]) {
        const socket = connect(port, '127.0.0.1').on('error', () => undefined)
        await once(socket, 'connect')
        await new Promise((resolve) => socket.write(opening, 'latin1', resolve))
        if (hasAnswer) await new Promise((resolve) => setImmediate(resolve))
        socket.resetAndDestroy()
      }
    }
  }
  t.match(await ask(peers[0]!, '/cluster/readyz'), { status: 200 })
  t.match(await ask(peers[0]!, '/'), { status: 200 })
})
