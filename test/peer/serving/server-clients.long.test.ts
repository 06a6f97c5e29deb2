import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import { createServer as createSecure } from 'node:https'
import { BlockList, connect, type Socket } from 'node:net'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { encodeHello } from '../../../lib/net/tcp/hello.js'
import { SocketTransport } from '../../../lib/net/sockets.js'
import { UserServer } from '../../../lib/peer/serving/user-server.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { until } from '../../fixtures/until.js'
import { localOptions } from '../../net/fixtures/recording-transport.js'

t.jobs = 4

const ignore = (): void => undefined
const request = 'GET / HTTP/1.1\r\nHost: x\r\n\r\n'

interface Client {
  readonly socket: Socket
  text: string
}

/**
 * Shares a port between `server` and a peer transport. The transport's `helloTimeoutMs` is long enough that it never
 * expires during a test.
 */
async function share(t: Test, server: Server) {
  const transport = new SocketTransport({ helloTimeoutMs: 600_000 })
  const shared = UserServer.of(server)
  const accepted = t.capture(shared, 'accept', shared.accept)
  const { port } = await transport.open(localOptions, {
    datagram: ignore,
    frame: ignore,
    linkUp: ignore,
    linkDown: ignore,
    drained: ignore,
    rejected: ignore,
    error: ignore,
    server: shared,
  })
  t.teardown(async () => {
    await transport.close(0)
    server.close()
  })
  const dial = async (): Promise<Client> => {
    const client = { socket: connect(port, '127.0.0.1').on('error', ignore), text: '' }
    client.socket.on('data', (bytes: Buffer) => (client.text += bytes.toString('latin1')))
    t.teardown(() => client.socket.destroy())
    await once(client.socket, 'connect')
    return client
  }
  /**
   * Sends the hello message that opens a peer connection, and returns whether a peer responded rather than the HTTP
   * server.
   */
  const greets = async (client: Client): Promise<boolean> => {
    const name = `127.0.0.1:${client.socket.localPort}`
    client.socket.write(encodeHello({ instance: '00112233445566ff', serial: 1, cluster: 'test', name }))
    await until(() => client.text !== '' || client.socket.destroyed)
    return client.text.includes('TELEPA')
  }
  return { dial, greets, accepted, count: promisify(server.getConnections.bind(server)) }
}

const openOf = (clients: readonly Client[]): Client[] => clients.filter(({ socket }) => !socket.destroyed)

t.test('connections that have sent nothing count toward maxConnections, and can still send a request', async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  server.maxConnections = 2
  let drops = 0
  server.on('drop', () => drops++)
  const { dial, count } = await share(t, server)
  const clients = await Promise.all(Array.from({ length: 50 }, dial))
  await until(() => openOf(clients).length === 2)
  t.equal(drops, 48)
  t.equal(await count(), 2)
  const late = await dial()
  late.socket.write(request)
  await until(() => late.socket.destroyed)
  t.equal(late.text, '')
  for (const client of openOf(clients)) {
    client.socket.write(request)
    await until(() => client.text.endsWith('hello'))
  }
})

t.test('a connection stops counting toward maxConnections once it identifies itself as a peer', async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  server.maxConnections = 1
  const { dial, greets, count, accepted } = await share(t, server)
  const clients = [await dial(), await dial()]
  await until(() => openOf(clients).length === 1)
  t.ok(await greets(openOf(clients)[0] as Client))
  t.equal(await count(), 0)
  t.equal(accepted().length, 0)
})

t.test("maxConnections = 0 has the same effect on a shared port as on the server's own port", async (t) => {
  const answersOf = async (client: Client): Promise<boolean> => {
    client.socket.write(request)
    await until(() => client.text !== '' || client.socket.destroyed)
    return client.text !== ''
  }
  const server = createServer((_, response) => response.end('hello'))
  server.maxConnections = 0
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as { port: number }
  const own = { socket: connect(port, '127.0.0.1').on('error', ignore), text: '' }
  own.socket.on('data', () => (own.text = 'an answer'))
  const expected = await answersOf(own)
  own.socket.destroy()
  await promisify(server.close.bind(server))()
  t.equal(await answersOf(await (await share(t, server)).dial()), expected)
})

for (const method of ['closeAllConnections', 'close'] as const) {
  t.test(`${method}() closes connections that have sent nothing or only part of a request line`, async (t) => {
    const server = createServer((_, response) => response.end('hello'))
    server.maxConnections = 2
    const { dial, count } = await share(t, server)
    const clients = [await dial(), await dial(), await dial()]
    await until(() => openOf(clients).length === 2)
    openOf(clients)[0]?.socket.write('GE')
    server.maxConnections = 10
    const [silent, speaking] = [await dial(), await dial()]
    await until(async () => (await count()) === 4)
    server[method]()
    speaking.socket.write(request)
    await until(() => openOf([...clients, silent, speaking]).length === 0)
    t.equal(speaking.text, '')
    t.equal(await count(), 0)
  })
}

t.test('a peer can connect even if the HTTP server is closed or has reached maxConnections', async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  server.maxConnections = 1
  const { dial, greets } = await share(t, server)
  const client = await dial()
  client.socket.write(request)
  await until(() => client.text !== '')
  t.ok(await greets(await dial()))
  server.close()
  t.ok(await greets(await dial()))
})

t.test('server.timeout closes an idle new connection, or emits the timeout event if it has a listener', async (t) => {
  const server = createServer().setTimeout(300)
  const { dial } = await share(t, server)
  const first = await dial()
  await until(() => first.socket.destroyed)
  server.on('timeout', (socket: Socket) => socket.end('too slow'))
  const second = await dial()
  await until(() => second.socket.destroyed)
  t.strictSame([first.text, second.text], ['', 'too slow'])
})

t.test('a client that sends nothing receives a 408 response after headersTimeout', async (t) => {
  // The long interval keeps the server's own timeout check from running.
  const server = createServer({ headersTimeout: 300, connectionsCheckingInterval: 600_000 })
  const client = await (await share(t, server)).dial()
  await until(() => client.socket.destroyed)
  t.match(client.text, /^HTTP\/1\.1 408 /)
})

t.test('a client that sends nothing is disconnected after handshakeTimeout', async (t) => {
  const server = createSecure({ ...certificatesOf('one'), handshakeTimeout: 300 })
  const failed = once(server, 'tlsClientError')
  const client = await (await share(t, server)).dial()
  await until(() => client.socket.destroyed)
  t.type((await failed)[0], Error)
})

t.test('blockList rejects HTTP clients, even those that send nothing, but not peers', async (t) => {
  const blockList = new BlockList()
  blockList.addAddress('127.0.0.1')
  const server = Object.assign(
    createServer((_, response) => response.end('hello')),
    { blockList },
  )
  const { dial, greets } = await share(t, server)
  const [silent, speaking] = [await dial(), await dial()]
  speaking.socket.write(request)
  await until(() => openOf([silent, speaking]).length === 0)
  t.equal(speaking.text, '')
  t.ok(await greets(await dial()))
})
