import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { Agent, createServer, get, type RequestListener, type Server, type ServerResponse } from 'node:http'
import { connect as connectHTTP2, createSecureServer } from 'node:http2'
import { createServer as createSecure, get as getSecure } from 'node:https'
import { connect, type AddressInfo, Socket } from 'node:net'
import { connect as connectTLS } from 'node:tls'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { WebSocket, WebSocketServer } from 'ws'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import type { SharedServer } from '../../../lib/peer/serving/user-server.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'
import { long } from '../../fixtures/long.js'

const network = 'the key of this cluster'
const { ca } = certificatesOf('one')

/** Starts a cluster of two peers and returns the first, which shares its port with `server`. */
async function pair(t: Test, server: SharedServer, options: TelepathineOptions = {}): Promise<Telepathine> {
  const peer = new Telepathine(0, [], { preset: 'local', server, ...options })
  const other = new Telepathine(0, [], { preset: 'local', ...options })
  t.teardown(async () => {
    await Promise.all([peer.stop(), other.stop()])
    server.close()
  })
  await Promise.all([peer.start().ready(), other.start().ready()])
  const joined = new Promise((resolve) => other.once('peer:start', resolve))
  other.addPeer(peer.name)
  await joined
  other.set('key', 'from the other')
  for await (const { value } of peer.watch('key')) {
    t.equal(value, 'from the other')
    break
  }
  return peer
}

/** Requests `/` and returns the response body. */
async function ask({ port }: { port: number }, options: { agent?: Agent; secure?: boolean } = {}): Promise<string> {
  const where = { host: '127.0.0.1', port, path: '/', ca, agent: options.agent ?? false }
  const [answer] = (await once((options.secure ? getSecure : get)(where), 'response')) as [NodeJS.ReadableStream]
  let text = ''
  for await (const chunk of answer) text += String(chunk)
  return text
}

/** Sends a message over a WebSocket and returns the response. */
async function echo(t: Test, url: string): Promise<string> {
  const socket = new WebSocket(url, { ca })
  t.teardown(() => socket.terminate())
  await once(socket, 'open')
  socket.send('a message')
  return String((await once(socket, 'message'))[0])
}

function withEcho<S extends SharedServer>(t: Test, server: S): S {
  const sockets = new WebSocketServer({ server: server as Server })
  sockets.on('connection', (socket) => socket.on('message', (data) => socket.send(data)))
  t.teardown(() => sockets.close())
  return server
}

for (const [name, options] of [
  ['open', {}],
  ['secured with a network key', { network }],
] as const) {
  t.test(`HTTP, WebSockets and a cluster that is ${name} share a port`, async (t) => {
    const peer = await pair(
      t,
      withEcho(
        t,
        createServer((_, response) => response.end('hello')),
      ),
      options,
    )
    t.equal(await ask(peer), 'hello')
    t.equal(await echo(t, `ws://127.0.0.1:${peer.port}`), 'a message')
    t.equal(peer.rejections, 0)
  })

  t.test(`HTTPS, WebSockets and a cluster that is ${name} share a port`, async (t) => {
    const server = createSecure(certificatesOf('one'), (_, response) => response.end('hello'))
    const peer = await pair(t, withEcho(t, server), options)
    t.equal(await ask(peer, { secure: true }), 'hello')
    t.equal(await echo(t, `wss://127.0.0.1:${peer.port}`), 'a message')
    t.equal(peer.rejections, 0)
  })
}

t.test('HTTP can share the port of a cluster that uses the tls option', async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  t.equal(await ask(await pair(t, server, { tls: certificatesOf('one') })), 'hello')
})

t.test("the server sees the client's address over IPv6", async (t) => {
  const server = createServer(({ socket }, response) => response.end(socket.remoteAddress))
  const { port } = await pair(t, server, { address: '::1' })
  const [answer] = (await once(get({ host: '::1', port, agent: false }), 'response')) as [NodeJS.ReadableStream]
  t.equal(String((await once(answer, 'data'))[0]), '::1')
})

t.test("an HTTP/2 server can share a peer's port", async (t) => {
  const server = createSecureServer(certificatesOf('one'), (_, response) => response.end('hello'))
  const peer = await pair(t, server, { network })
  const session = connectHTTP2(`https://127.0.0.1:${peer.port}`, { ca })
  const [bytes] = (await once(session.request({ ':path': '/' }), 'data')) as [Buffer]
  t.equal(bytes.toString(), 'hello')
  session.close()
})

t.test("server.listening and server.address() reflect the peer's port until the peer stops", async (t) => {
  const server = createServer()
  const peer = new Telepathine(0, [], { server })
  t.teardown(() => peer.stop())
  t.notOk(server.listening)
  const listening = once(server, 'listening')
  await peer.start().ready()
  await listening
  t.ok(server.listening)
  t.match(server.address(), { address: '127.0.0.1', family: 'IPv4', port: peer.port })
  t.throws(() => server.listen(0), { code: 'ERR_OPTION' })
  t.throws(() => new Telepathine(0, [], { server }), { code: 'ERR_OPTION' })
  await peer.stop()
  t.notOk(server.listening)
  t.equal(server.address(), null)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.not((server.address() as AddressInfo).port, peer.port)
  await t.rejects(peer.start().ready(), { code: 'ERR_OPTION' }, 'it now listens on its own')
  await new Promise((resolve) => server.close(resolve))
  await peer.start().ready()
  t.ok(server.listening)
})

t.test('the server can be reused after the peer fails to start with EADDRINUSE', async (t) => {
  const taken = createServer().listen(0, '127.0.0.1')
  t.teardown(() => taken.close())
  await once(taken, 'listening')
  const server = createServer()
  const peer = new Telepathine((taken.address() as AddressInfo).port, [], { server })
  await t.rejects(peer.start().ready(), { code: 'EADDRINUSE' })
  t.notOk(server.listening)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  server.close()
})

t.test('keep-alive connections survive a shutdown and restart of the peer', async (t) => {
  const sockets = new Set<Socket>()
  const server = createServer((request, response) => {
    sockets.add(request.socket)
    response.end('hello')
  })
  const peer = await pair(t, server)
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(() => agent.destroy())
  t.equal(await ask(peer, { agent }), 'hello')
  await peer.stop()
  t.equal(await ask(peer, { agent }), 'hello')
  await t.rejects(ask(peer), { code: 'ECONNREFUSED' })
  await peer.start().ready()
  t.equal(await ask(peer, { agent }), 'hello')
  t.equal(sockets.size, 1)
  t.equal(await ask(peer), 'hello')
})

t.test('server.close() waits for in-flight requests and leaves the peer running', async (t) => {
  const answers: ServerResponse[] = []
  const server = createServer((_, response) => void answers.push(response))
  const peer = await pair(t, server)
  const unused = connect(peer.port, '127.0.0.1').resume()
  await once(unused, 'connect')
  const requested = once(server, 'request')
  const answer = ask(peer)
  await requested
  await until(async () => (await promisify(server.getConnections.bind(server))()) === 2)
  let isClosed = false
  const closed = promisify(server.close.bind(server))().then(() => (isClosed = true))
  const again = promisify(server.close.bind(server))()
  t.notOk(server.listening)
  await t.rejects(ask(peer), { code: 'ECONNRESET' })
  t.notOk(isClosed)
  answers[0]?.end('complete')
  t.equal(await answer, 'complete')
  await Promise.all([closed, again])
  t.equal(peer.livePeers().length, 1)
})

long('requests of any size arrive intact, however they are split into chunks', async (t) => {
  const digest = (bytes: Iterable<Uint8Array>) => {
    const hash = createHash('sha256')
    for (const each of bytes) hash.update(each)
    return hash.digest('hex')
  }
  const sum: RequestListener = (request, response) => {
    const parts: Buffer[] = []
    request.on('data', (part: Buffer) => parts.push(part)).on('end', () => response.end(digest(parts)))
  }
  const plain = await pair(t, createServer(sum), { network })
  const secure = await pair(t, createSecure(certificatesOf('one'), sum), { network })
  for (const size of [0, 1, 1_000, 65_536, 3_000_000]) {
    const body = randomBytes(size)
    const head = Buffer.from(`POST / HTTP/1.1\r\nHost: x\r\nContent-Length: ${size}\r\n`)
    const last = Buffer.from('Connection: close\r\n\r\n')
    // Pipeline two requests, so that the second is sent before the first response arrives.
    const all = Buffer.concat([head, Buffer.from('\r\n'), body, head, last, body])
    for (const first of [1, 3, 20, head.length + 2, all.length]) {
      for (const { port } of [plain, secure]) {
        const where = { port, host: '127.0.0.1' }
        const client = port === plain.port ? connect(where) : connectTLS({ ...where, ca })
        client.setNoDelay().write(all.subarray(0, first), () => setImmediate(() => client.write(all.subarray(first))))
        let text = ''
        for await (const chunk of client) text += String(chunk)
        t.equal(text.split(digest([body])).length, 3, `${size} bytes, the first ${first} of them alone`)
      }
    }
  }
})

t.test('a client can half-close its connection and still receive the response', async (t) => {
  const server = createServer(({ socket }, response) => {
    socket.on('end', () => setImmediate(() => response.end('complete')))
  })
  Object.assign(server, { httpAllowHalfOpen: true })
  const { port } = await pair(t, server)
  const client = connect({ port, host: '127.0.0.1', allowHalfOpen: true })
  client.end('GET / HTTP/1.1\r\nHost: x\r\n\r\n')
  let text = ''
  for await (const chunk of client) text += String(chunk)
  t.match(text, /complete/)
})

t.test('bad HTTP requests and failed TLS handshakes are reported by the server, not as peer rejections', async (t) => {
  const plain = createServer()
  const peer = await pair(t, plain)
  const bad = connect(peer.port, '127.0.0.1').end('PROPFIND nothing')
  t.match(await once(plain, 'clientError'), [{ code: /^HPE_/ }, Object])
  bad.destroy()
  const secure = createSecure(certificatesOf('one'))
  const other = await pair(t, secure, { network })
  const open = connect(other.port, '127.0.0.1').end('GET / HTTP/1.1\r\n\r\n')
  t.match(await once(secure, 'tlsClientError'), [{ code: 'ERR_SSL_HTTP_REQUEST' }, Object])
  open.destroy()
  t.equal(peer.rejections + other.rejections, 0)
})

t.test("the server's timeouts apply to slow requests", async (t) => {
  const server = createServer({ headersTimeout: 50, requestTimeout: 50, connectionsCheckingInterval: 10 })
  const { port } = await pair(t, server)
  const client = connect(port, '127.0.0.1')
  client.write('GET / HTTP/1.1\r\n')
  t.match(String((await once(client, 'data'))[0]), /^HTTP\/1\.1 408 /)
  client.destroy()
})

t.test("the server's maxConnections applies to clients but not to peers", async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  server.maxConnections = 1
  const peer = await pair(t, server)
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  await ask(peer, { agent })
  const dropped = once(server, 'drop')
  await t.rejects(ask(peer), { code: 'ECONNRESET' })
  t.match(await dropped, [{ localPort: peer.port, remoteAddress: '127.0.0.1' }])
  t.equal(peer.livePeers().length, 1)
})

t.test("client sockets use the server's keepAlive, noDelay and highWaterMark settings", async (t) => {
  const settings = { keepAlive: true, keepAliveInitialDelay: 7_000, noDelay: false, highWaterMark: 1_234 }
  const server = createServer(settings, (request, response) => {
    const marks = [request.socket.readableHighWaterMark, request.readableHighWaterMark, response.writableHighWaterMark]
    response.end(marks.join())
  })
  const peer = await pair(t, server)
  const keepAlive = t.capture(Socket.prototype, 'setKeepAlive', Socket.prototype.setKeepAlive)
  const noDelay = t.capture(Socket.prototype, 'setNoDelay', Socket.prototype.setNoDelay)
  t.equal(await ask(peer), '1234,1234,1234')
  t.ok(keepAlive().some(({ args }) => args.join() === 'true,7000'))
  t.ok(noDelay().some(({ args }) => args[0] === false))
})

t.test("socket.server is the user's server for HTTPS connections", async (t) => {
  const server = createSecure(certificatesOf('one'), (_, response) => response.end())
  const connected = once(server, 'connection')
  await ask(await pair(t, server), { secure: true })
  t.equal(((await connected)[0] as { server: unknown }).server, server)
})

t.test('disposing an HTTP/2 server closes it and its idle sessions', async (t) => {
  const server = createSecureServer(certificatesOf('one'), (_, response) => response.end('hello'))
  const peer = await pair(t, server)
  const session = connectHTTP2(`https://127.0.0.1:${peer.port}`, { ca })
  t.teardown(() => session.destroy())
  await once(session.request({ ':path': '/' }).resume(), 'end')
  const disposed = server[Symbol.asyncDispose]()
  await until(() => session.destroyed)
  await disposed
  t.notOk(server.listening)
})

t.test('a function can supply the server, and is called once, at the first start', async (t) => {
  let calls = 0
  const peer = new Telepathine(0, [], { server: () => (calls++, server), http: { path: '/cluster' } })
  t.teardown(() => peer.stop())
  const server = createServer((_, response) => response.end('ok'))
  t.equal(calls, 0)
  for (let i = 0; i < 2; i++) {
    t.equal(await ask(await peer.start().ready()), 'ok')
    const { status } = await fetch(`http://${peer.name}/cluster/peers`, { headers: { connection: 'close' } })
    t.equal(status, 401, "the server's visitors can't read the peer's data")
    await peer.stop()
  }
  t.equal(calls, 1)
})

t.test("a function's result is checked like the option, and an app isn't mistaken for such a function", async (t) => {
  const app: RequestListener = (_, response) => response.end()
  const error = { code: 'ERR_OPTION', message: /option server must be an http.Server/ }
  t.throws(() => new Telepathine(0, [], { server: app as never }), error)
  for (const result of [undefined, app, Promise.resolve(createServer())])
    await t.rejects(new Telepathine(0, [], { server: () => result as never }).start().ready(), error)
  const open = new Telepathine(0, [], { server: () => createServer(), bind: '0.0.0.0', insecure: true })
  await t.rejects(open.start().ready(), { code: 'ERR_OPTION', message: /network/ })
})

t.test("the program's close() succeeds after a shutdown has closed the server", async (t) => {
  const server = createServer()
  await (await new Telepathine(0, [], { server }).start().ready()).stop({ grace: 1_000 })
  await t.resolves(promisify(server.close.bind(server))())
  await t.resolves(once(server.close(), 'close'))
})
