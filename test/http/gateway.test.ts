import { EventEmitter, once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import type { Exchange } from '../../lib/http/exchange.js'
import { Gateway } from '../../lib/http/gateway.js'
import { rawParameter } from '../../lib/http/parameters.js'
import { RouteTable, type Route } from '../../lib/http/routes.js'
import { until } from '../fixtures/until.js'
import { virtualTime } from '../fixtures/virtual-time.js'
import { ask } from './fixtures/ask.js'
import { long } from '../fixtures/long.js'

/** Starts a gateway with one route. */
async function gatewayFor(
  t: Test,
  route: Partial<Route>,
  limits: { headersMs?: number; idleMs?: number; path?: string } = {},
) {
  const routes = new RouteTable()
  routes.add([{ method: 'POST', path: '/x', writes: false, summary: '', handler: (e) => e.empty(204), ...route }])
  const gateway = new Gateway({
    routes,
    maxBodyBytes: 1_000,
    token: undefined,
    hasOpenReads: false,
    hosts: [],
    trustedRequests: 'all',
    ...limits,
  })
  // Pass the socket to the gateway only after its first bytes arrive, as a real peer does. Otherwise, a short gateway
  // timeout could expire before the request is read.
  const server = createServer((socket) => socket.once('data', (head) => gateway.accept(socket.pause(), head)))
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(async () => {
    server.close()
    await gateway.close(0)
  })
  return { gateway, server, port: (server.address() as AddressInfo).port }
}

t.test('reads plain and chunked JSON bodies, and rejects invalid, oversized and unsupported ones', async (t) => {
  const echo = await gatewayFor(t, { handler: async (e) => e.json(200, await e.body()) })
  t.match(await ask(echo, '/x', { method: 'POST', json: { a: [1] } }), { status: 200, json: { a: [1] } })
  const json = { 'content-type': 'application/json; charset=utf-8' }
  const post = { method: 'POST', headers: json }
  t.match(await ask(echo, '/x', { ...post, body: '"é"' }), { status: 200, json: 'é' })
  t.match(await ask(echo, '/x', { ...post, body: '{' }), { status: 400, json: { error: { code: 'ERR_VALUE' } } })
  t.match(await ask(echo, '/x', { ...post, body: Uint8Array.of(0x22, 0xff, 0x22) }), { status: 400 }, 'no UTF-8')
  const tooLarge = { status: 413, json: { error: { code: 'ERR_TOO_LARGE' } } }
  t.match(await ask(echo, '/x', { ...post, body: `"${'x'.repeat(2_000)}"` }), tooLarge)
  const chunked = { ...json, 'transfer-encoding': 'chunked' }
  t.match(await ask(echo, '/x', { ...post, headers: chunked, body: `"${'x'.repeat(2_000)}"` }), tooLarge, 'unannounced')
  t.match(await ask(echo, '/x', { ...post, headers: { ...json, expect: '100-continue' }, body: '1' }), { json: 1 })
  for (const type of ['text/plain', 'application/x-www-form-urlencoded', 'application/jsonp']) {
    const headers = { 'content-type': type }
    t.match(await ask(echo, '/x', { method: 'POST', headers, body: '1' }), { status: 415 }, type)
  }
  const gzip = { ...json, 'content-encoding': 'gzip' }
  t.match(await ask(echo, '/x', { method: 'POST', headers: gzip, body: '1' }), { status: 415 })
})

t.test('an unknown route returns 404, a wrong method 405, a foreign host 403, and an invalid target 400', async (t) => {
  const gateway = await gatewayFor(t, {})
  const error = { code: 'ERR_KEY', message: 'there is no route /y' }
  t.match(await ask(gateway, '/y'), { status: 404, json: { error } })
  t.match(await ask(gateway, '/x'), { status: 405, headers: { allow: 'POST' } })
  t.match(await ask(gateway, '/x', { method: 'POST' }), { status: 204 })
  t.match(await ask(gateway, '/x', { method: 'POST', headers: { host: 'evil.example' } }), { status: 403 })
  t.match(await ask(gateway, '*', { method: 'OPTIONS' }), { status: 400 })
})

t.test('an internal error reveals no details', async (t) => {
  const gateway = await gatewayFor(t, {
    handler: () => {
      throw new Error('secret of /home/user')
    },
  })
  const { status, text } = await ask(gateway, '/x', { method: 'POST' })
  t.equal(status, 500)
  t.notMatch(text, /secret/)
})

t.test("a client disconnect aborts the request's signal", async (t) => {
  let aborted: (() => void) | undefined
  const gone = new Promise<void>((resolve) => (aborted = resolve))
  let begun: (() => void) | undefined
  const asked = new Promise<void>((resolve) => (begun = resolve))
  const gateway = await gatewayFor(t, {
    handler: (exchange) => {
      exchange.signal.addEventListener('abort', () => aborted?.())
      begun?.()
    },
  })
  const socket = connect(gateway.port, '127.0.0.1')
  socket.write('POST /x HTTP/1.1\r\nHost: localhost\r\n\r\n')
  await asked
  socket.destroy()
  await gone
  t.pass()
})

t.test("a completed response does not abort the request's signal", async (t) => {
  const closed = new EventEmitter()
  const gateway = await gatewayFor(t, {
    handler: (exchange) => {
      exchange.response.on('close', () => closed.emit('close', exchange.signal.aborted))
      exchange.empty(204)
    },
  })
  const aborted = once(closed, 'close')
  await ask(gateway, '/x', { method: 'POST' })
  t.strictSame(await aborted, [false])
})

t.test('at the limit of 512 connections, a new connection replaces an idle one or is rejected', async (t) => {
  const { server, port } = await gatewayFor(t, { method: 'GET' })
  const accepted: Socket[] = []
  const open = async (request: string): Promise<Socket> => {
    const socket = connect(port, '127.0.0.1').on('error', () => undefined)
    t.teardown(() => socket.destroy())
    socket.write(request)
    accepted.push(...((await once(server, 'connection')) as [Socket]))
    return socket
  }
  const allRead = (): Promise<void> => until(() => accepted.every((socket) => socket.destroyed || socket.bytesRead > 0))
  const request = 'GET /x HTTP/1.1\r\nHost: localhost\r\n\r\n'
  const idle = await open(request)
  await once(idle, 'data')
  const idleClosed = once(idle, 'close')
  for (let n = 1; n < 512; n++) await open('GET /x')
  await allRead()
  const next = await open(request)
  t.match(String((await once(next, 'data'))[0]), /^HTTP\/1\.1 204/, 'the idle connection made room')
  await idleClosed
  await Promise.all([once(next, 'close'), open('GET /x')])
  await allRead()
  const refused = await open('GET /x')
  await until(() => refused.closed)
  t.equal(accepted.filter((socket) => !socket.destroyed).length, 512, 'busy connections stay open')
})

t.test('incomplete headers time out with status 408', async (t) => {
  const gateway = await gatewayFor(t, {}, { headersMs: 100 })
  const socket = connect(gateway.port, '127.0.0.1')
  t.teardown(() => socket.destroy())
  socket.write('POST /x HTTP/1.1\r\n')
  const [answer] = (await once(socket, 'data')) as [Buffer]
  t.match(String(answer), /^HTTP\/1\.1 408 /)
})

t.test('a client that is rejected mid-upload still receives the response', async (t) => {
  const gateway = await gatewayFor(t, { handler: async (e) => e.json(200, await e.body()) })
  // Use fake timers, because the gateway reads and discards a rejected body only for a limited time, which a busy
  // machine could exceed.
  virtualTime(t)
  for (const length of ['Content-Length: 33554432', 'Transfer-Encoding: chunked']) {
    const socket = connect(gateway.port, '127.0.0.1')
    const head = `POST /x HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n${length}\r\n\r\n`
    // This client reads the response only after it has sent the whole body.
    socket.pause().write(head)
    const chunk = Buffer.concat([Buffer.from('100000\r\n'), Buffer.alloc(1 << 20, 'x'), Buffer.from('\r\n')])
    for (let n = 0; n < 32; n++) if (!socket.write(chunk)) await once(socket, 'drain')
    socket.end(length.startsWith('T') ? '0\r\n\r\n' : '')
    const [answer] = (await once(socket.resume(), 'data')) as [Buffer]
    t.match(String(answer), /^HTTP\/1\.1 413 /, length)
    await once(socket, 'close')
  }
})

long('a client that does not read its response is disconnected', async (t) => {
  const handler: Route['handler'] = (exchange) => exchange.send(200, 'text/plain', 'x'.repeat(64 << 20))
  const { server, port } = await gatewayFor(t, { handler }, { idleMs: 50 })
  const closed = once(server, 'connection').then(([accepted]) => once(accepted as Socket, 'close'))
  const socket = connect(port, '127.0.0.1').pause()
  t.teardown(() => socket.destroy())
  socket.write('POST /x HTTP/1.1\r\nHost: localhost\r\n\r\n')
  await closed
  t.pass()
})

t.test('a client that is waiting for a slow response stays connected', async (t) => {
  const gateway = await gatewayFor(
    t,
    {
      handler: async (exchange) => {
        await new Promise((resolve) => setTimeout(resolve, 200))
        exchange.empty(204)
      },
    },
    { idleMs: 50 },
  )
  t.match(await ask(gateway, '/x', { method: 'POST' }), { status: 204 })
})

t.test('a malformed request gets status 400, and its connection is closed', async (t) => {
  const gateway = await gatewayFor(t, {})
  const socket = connect(gateway.port, '127.0.0.1')
  socket.write('GET \0\r\n\r\n')
  const [answer] = (await once(socket, 'data')) as [Buffer]
  t.match(String(answer), /^HTTP\/1\.1 400 /)
  await once(socket, 'close')
})

t.test('a pipelined upgrade request closes the connection after the pending response', async (t) => {
  const asked = new EventEmitter()
  const { port } = await gatewayFor(t, { method: 'GET', handler: (exchange) => void asked.emit('asked', exchange) })
  const said: string[] = []
  const socket = connect(port, '127.0.0.1').on('data', (data) => said.push(String(data)))
  const host = 'Host: 127.0.0.1\r\n'
  const upgrade = 'Connection: upgrade\r\nUpgrade: websocket\r\n'
  socket.write(`GET /x HTTP/1.1\r\n${host}\r\nGET /x HTTP/1.1\r\n${host}${upgrade}\r\n`)
  const [exchange] = (await once(asked, 'asked')) as [Exchange]
  exchange.json(200, 1)
  await once(socket, 'close')
  t.match(said.join(''), /^HTTP\/1\.1 200 [^]*\r\n\r\n1\n$/)
})

t.test('close() lets a pending request finish and responds with 503 to later ones', async (t) => {
  let finish: (() => void) | undefined
  let begun: (() => void) | undefined
  const asked = new Promise<void>((resolve) => (begun = resolve))
  const { gateway, port } = await gatewayFor(t, {
    handler: (exchange) => {
      finish = () => exchange.empty(204)
      begun?.()
    },
  })
  const answer = ask({ port }, '/x', { method: 'POST' })
  await asked
  const closed = gateway.close(10_000)
  const refused = { status: 503, headers: { connection: 'close' }, json: { error: { code: 'ERR_DRAINING' } } }
  t.match(await ask({ port }, '/x', { method: 'POST' }), refused)
  finish?.()
  t.match(await answer, { status: 204 })
  await closed
})

/** Sends a raw string, and resolves with everything received until the connection closes. */
async function raw(port: number, text: string): Promise<string> {
  const socket = connect(port, '127.0.0.1')
  let answer = ''
  socket.setEncoding('utf8').on('data', (chunk: string) => (answer += chunk))
  socket.write(text)
  await once(socket, 'close')
  return answer
}

t.test('only routes marked anyHost, such as health checks, accept an unknown or missing Host header', async (t) => {
  const { port } = await gatewayFor(t, { method: 'GET', anyHost: true })
  t.match(await raw(port, 'GET /x HTTP/1.0\r\n\r\n'), /^HTTP\/1\.1 204/)
  t.match(await raw(port, 'GET /x HTTP/1.1\r\nHost: balancer.example\r\nConnection: close\r\n\r\n'), /^HTTP\/1\.1 204/)
  const strict = await gatewayFor(t, { method: 'GET' })
  t.match(await raw(strict.port, 'GET /x HTTP/1.0\r\n\r\n'), /^HTTP\/1\.1 403/)
})

t.test('an upgrade to a protocol other than WebSocket is ignored, and the body is still read', async (t) => {
  const { port } = await gatewayFor(t, { handler: async (e) => e.json(200, await e.body()) })
  const head = 'Host: localhost\r\nContent-Type: application/json\r\nContent-Length: 8\r\n'
  const upgrade = 'Connection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n'
  const answer = await raw(port, `POST /x HTTP/1.1\r\n${head}${upgrade}\r\n"a task"`)
  t.match(answer, /^HTTP\/1\.1 200[^]*"a task"/)
})

t.test('a WebSocket request with a body is rejected, however much of the body has arrived', async (t) => {
  const { server, port } = await gatewayFor(t, { method: 'GET' })
  const upgrade = 'Connection: Upgrade\r\nUpgrade: websocket\r\n'
  const head = `GET /x HTTP/1.1\r\nHost: localhost\r\n${upgrade}Content-Length: 4\r\n\r\n`
  for (const body of ['true', 'tr', '']) {
    t.match(await raw(port, head + body), /^HTTP\/1\.1 400 [^]*must not have a body/, `${body.length} bytes`)
  }
  const socket = connect(port, '127.0.0.1')
  const [accepted] = (await once(server, 'connection')) as [Socket]
  socket.write(head)
  await once(socket, 'data')
  socket.resetAndDestroy()
  await until(() => accepted.closed)
  t.match(await ask({ port }, '/x'), { status: 204 }, 'after a client broke off')
})

t.test('the host in an absolute request target overrides the Host header', async (t) => {
  const q = rawParameter('q')
  const { port } = await gatewayFor(t, { method: 'GET', query: [q], handler: (e) => e.json(200, e.get(q)) })
  const rest = 'HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n'
  t.match(await raw(port, `GET http://localhost:${port}/x?q=1 ${rest}`), /^HTTP\/1\.1 200[^]*"1"/)
  t.match(await raw(port, `GET http://evil.example/x ${rest}`), /^HTTP\/1\.1 403/)
})

t.test('the keep-alive timeout exceeds the 60 s that is typical of load balancers', async (t) => {
  const gateway = await gatewayFor(t, { method: 'GET' })
  const socket = connect(gateway.port, '127.0.0.1').setEncoding('utf8')
  t.teardown(() => socket.destroy())
  socket.write('GET /x HTTP/1.1\r\nHost: localhost\r\n\r\n')
  const [answer] = (await once(socket, 'data')) as [string]
  t.ok(Number(/keep-alive: timeout=(\d+)/i.exec(answer)?.[1]) > 60, answer)
})

t.test('routes can be mounted under a path prefix', async (t) => {
  const port = await gatewayFor(t, { handler: (e) => e.send(200, 'text/plain', e.root) }, { path: '/my/cluster' })
  t.match(await ask(port, '/my/cluster/x', { method: 'POST' }), { status: 200, text: '/my/cluster' })
  t.match(await ask(port, '/my/cluster'), { status: 308, headers: { location: './cluster/' } })
  for (const path of ['/x', '/my/clusters/x', '/']) t.match(await ask(port, path, { method: 'POST' }), { status: 404 })
})
