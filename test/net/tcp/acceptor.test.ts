import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { Acceptor } from '../../../lib/net/tcp/acceptor.js'
import { defaultLimits, type SocketLimits } from '../../../lib/net/limits.js'
import { preamble } from '../../../lib/net/tcp/sniff.js'
import { until } from '../../fixtures/until.js'

interface TestServer {
  readonly acceptor: Acceptor
  readonly log: string[]
  /**
   * Connects and sends the parts one at a time, waiting for the acceptor to read each one. Resolves with the client
   * socket.
   */
  readonly send: (...parts: (string | Uint8Array)[]) => Promise<Socket>
}

const ignore = (): void => undefined

/**
 * Starts a TCP server that passes its connections to an `Acceptor`. The handlers log the first data that they receive
 * and then close the connection.
 */
async function serve(t: Test, limits: Partial<SocketLimits>, use?: 'http' | 'server'): Promise<TestServer> {
  const log: string[] = []
  const finish = (what: string) => (socket: Socket) => {
    socket.on('data', (bytes: Buffer) => {
      log.push(`${what} ${bytes.toString('latin1')}`)
      socket.end()
    })
    socket.resume()
  }
  const acceptor = new Acceptor({ ...defaultLimits, ...limits }, undefined, {
    peer: (socket, identified) => {
      identified()
      finish('peer')(socket)
    },
    http:
      use === 'http'
        ? (socket, head) => {
            log.push(`http ${Buffer.from(head).toString('latin1')}`)
            finish('body')(socket)
          }
        : undefined,
    ...(use === 'server' && {
      server: { opened: ignore, arrived: ignore, forget: ignore, accept: finish('client'), closed: ignore },
    }),
    rejected: (_from, reason) => log.push(reason),
  })
  /** Accepted sockets, keyed by the client's port. */
  const accepted = new Map<number | undefined, Socket>()
  const server = createServer((socket) => {
    accepted.set(socket.remotePort, socket)
    acceptor.accept(socket)
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => {
    acceptor.close()
    acceptor.closeHTTP()
    server.close()
  })
  const { port } = server.address() as { port: number }
  const send: TestServer['send'] = async (...parts) => {
    const socket = connect(port, '127.0.0.1').on('error', () => undefined)
    t.teardown(() => socket.destroy())
    socket.resume()
    await once(socket, 'connect')
    const { localPort } = socket
    let sent = 0
    for (const part of parts.length > 0 ? parts : ['']) {
      socket.write(part)
      sent += Buffer.byteLength(part)
      await until(() => socket.closed || (accepted.get(localPort)?.bytesRead ?? -1) >= sent)
    }
    accepted.delete(localPort)
    return socket
  }
  return { acceptor, log, send }
}

async function closed(socket: Socket): Promise<void> {
  if (!socket.closed) await once(socket, 'close')
}

t.test('the handler for peer connections receives all bytes, however they are split', async (t) => {
  const { log, send } = await serve(t, {})
  const bytes = Buffer.concat([preamble, Buffer.from('hello')])
  await closed(await send(bytes))
  t.equal(log[0], `peer ${bytes.toString('latin1')}`)
  await closed(await send(bytes.subarray(0, 1), bytes.subarray(1, 7), bytes.subarray(7)))
  t.equal(log[1], `peer ${bytes.toString('latin1')}`)
})

t.test('the HTTP handler receives the bytes already read, and reads the rest from the socket', async (t) => {
  const { log, send } = await serve(t, {}, 'http')
  await closed(await send('GE', 'T / HTTP/1.1\r\n', '\r\n'))
  t.strictSame(log, ['http GET / HTTP/1.1\r\n', 'body \r\n'])
})

t.test('rejects garbage, incomplete requests, and HTTP or TLS if they are not enabled', async (t) => {
  const { log, send } = await serve(t, { helloTimeoutMs: 50 })
  for (const bytes of ['GET / HTTP/1.1\r\n', Uint8Array.of(0x16, 3, 1, 0), 'SSH-2.0', 'PO']) {
    await closed(await send(bytes))
  }
  t.strictSame(log, ['uses HTTP', 'uses TLS, but this peer has no key', 'not a peer', 'no hello within 50 ms'])
})

t.test('when too many connections have sent nothing, new connections evict the oldest', async (t) => {
  const { log, send } = await serve(t, { maxUnidentified: 3 })
  await Promise.all([1, 2, 3, 4, 5, 6].map(() => send(new Uint8Array(0))))
  await closed(await send(preamble))
  t.equal(log.at(-1), `peer ${Buffer.from(preamble).toString('latin1')}`)
  t.equal(log.filter((line) => line.startsWith('slow')).length, 4)
})

t.test('connections that send nothing are closed without being reported as rejected', async (t) => {
  const { log, send } = await serve(t, { helloTimeoutMs: 100 })
  await Promise.all([closed(await send()), closed(await send())])
  t.strictSame(log, [])
})

t.test('close() closes unidentified connections, and closeHTTP() closes HTTP connections', async (t) => {
  const { acceptor, send } = await serve(t, {}, 'http')
  const silent = await send('GE')
  const http = await send('GET / HTTP/1.1\r\n')
  acceptor.close()
  await closed(silent)
  t.notOk(http.closed)
  acceptor.close()
  acceptor.closeHTTP()
  await closed(http)
})

t.test('a server that shares the port gets every connection that is not from a peer', async (t) => {
  const { log, send } = await serve(t, {}, 'server')
  const others = ['GET / HTTP/1.1\r\n', 'PROPFIND /', 'SSH-2.0', '\x16\x03\x01\0\x01\x01']
  for (const bytes of [...others, preamble]) await closed(await send(bytes))
  const peer = `peer ${Buffer.from(preamble).toString('latin1')}`
  t.strictSame(log, [...others.map((text) => `client ${text}`), peer])
})

t.test('the connection limits for peers do not apply to the clients of a server that shares the port', async (t) => {
  const { log, send } = await serve(t, { helloTimeoutMs: 60_000, maxUnidentified: 2, maxInbound: 2 }, 'server')
  const silent = await Promise.all(Array.from({ length: 20 }, () => send()))
  await closed(await send(preamble))
  t.equal(log.length, 1)
  for (const client of silent) {
    client.write('GET ')
    await closed(client)
  }
  t.strictSame(
    log.slice(1),
    silent.map(() => 'client GET '),
  )
})

t.test('a connection that sends nothing goes to the HTTP server after helloTimeoutMs, or on close()', async (t) => {
  const quick = await serve(t, { helloTimeoutMs: 20 }, 'server')
  const [silent, half] = [await quick.send(), await quick.send('P')]
  await closed(half)
  silent.write('GET ')
  await closed(silent)
  const peer = await quick.send(preamble.subarray(0, 2))
  await closed(peer)
  t.strictSame(quick.log, ['client P', 'client GET ', 'no hello within 20 ms'])
  const slow = await serve(t, {}, 'server')
  const late = await slow.send()
  slow.acceptor.close()
  late.write('GET ')
  await closed(late)
  t.strictSame(slow.log, ['client GET '])
})
