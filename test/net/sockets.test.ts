import { createSocket, Socket as DatagramSocket } from 'node:dgram'
import { type EventEmitter, once } from 'node:events'
import files from 'node:fs/promises'
import { createServer as createHttpServer } from 'node:http'
import { syncBuiltinESMExports } from 'node:module'
import { connect, createServer, Server, type Socket } from 'node:net'
import timers from 'node:timers/promises'
import { stub } from 'sinon'
import t, { type Test } from 'tap'
import { seededRandom } from '../../lib/common/pure/random.js'
import { Certificates } from '../../lib/net/auth/certificates.js'
import { endOfStream } from '../../lib/net/tcp/frame.js'
import { encodeHello } from '../../lib/net/tcp/hello.js'
import { KeyAuthenticator } from '../../lib/net/auth/key-authenticator.js'
import { Keyring } from '../../lib/net/auth/keyring.js'
import type { SocketLimits } from '../../lib/net/limits.js'
import { encryptionOverheadBytes } from '../../lib/net/auth/seal.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import type { OpenOptions, TransportHandlers } from '../../lib/net/transport.js'
import { transportContract } from '../contract/transport.js'
import { certificatesOf } from '../fixtures/tls.js'
import { Relay } from '../fixtures/relay.js'
import { localOptions, message, RecordingTransport } from './fixtures/recording-transport.js'
import { until } from '../fixtures/until.js'
import { long } from '../fixtures/long.js'
import { withIPv6First } from '../fixtures/machine.js'
import { captureWarnings } from '../fixtures/warnings.js'

await transportContract(() => new SocketTransport())

const keyed = {
  open: () => ({ security: new Keyring(['a key that nobody knows'], 'test') }),
  datagramOverheadBytes: encryptionOverheadBytes,
}
const certified = {
  open: () => ({ security: new Certificates(certificatesOf('one'), '127.0.0.1'), udp: false }),
  datagramOverheadBytes: undefined,
}
await t.test('satisfies the transport contract with a network key', (t) =>
  transportContract(() => new SocketTransport(), keyed, t),
)
await t.test('satisfies the transport contract with certificates', (t) =>
  transportContract(() => new SocketTransport(), certified, t),
)

const openTransport = async (t: Test, options: Partial<OpenOptions> = {}, limits: Partial<SocketLimits> = {}) => {
  const transport = await new RecordingTransport(new SocketTransport(limits)).open(options)
  t.teardown(() => transport.transport.close(0))
  return transport
}

type Serve = (socket: Socket) => void

const listening = async (t: Test, serve: Serve = () => {}): Promise<{ server: Server; port: number }> => {
  const server = createServer(serve).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  return { server, port: (server.address() as { port: number }).port }
}

/** Opens a plain TCP connection and writes `says` to it. */
const connectPlain = async (t: Test, port: number, says: Uint8Array | string): Promise<Socket> => {
  const socket = connect(port, '127.0.0.1')
  t.teardown(() => socket.destroy())
  socket.on('error', () => {}).resume()
  await once(socket, 'connect')
  socket.write(says)
  return socket
}

/** An encoded frame that contains the string `hi`. */
const hi = Buffer.from([0, 0, 0, 2, 104, 105])

const nothing = (): void => undefined
const ignoring: TransportHandlers = {
  datagram: nothing,
  frame: nothing,
  linkUp: nothing,
  linkDown: nothing,
  drained: nothing,
  rejected: nothing,
  error: nothing,
}

const hello = { instance: '00112233445566ff', serial: 1, cluster: 'test', name: '127.0.0.1:1', compress: false }

t.test('handles any remote address that the OS reports, including unusual IPv6 zone IDs', async (t) => {
  const host = 'fe80::1%br-4f2a.100 é'
  const replace = (prototype: EventEmitter, event: string, change: (...values: never[]) => void): void => {
    const { emit } = prototype
    t.teardown(() => (prototype.emit = emit))
    prototype.emit = function (name, ...values: unknown[]) {
      if (name === event) change(...(values as never[]))
      return emit.call(this, name, ...values)
    }
  }
  replace(Server.prototype, 'connection', (socket: Socket) => {
    Object.defineProperty(socket, 'remoteAddress', { value: host })
  })
  replace(DatagramSocket.prototype, 'message', (_bytes: Buffer, sender: { address: string }) => (sender.address = host))
  const a = await openTransport(t, { address: '::1', bind: '::1' })
  const socket = createSocket('udp6')
  t.teardown(() => socket.close())
  socket.send('a datagram', a.port, '::1')
  t.match(await a.until('datagram'), { text: 'a datagram', from: `[${host}]:${socket.address().port}` })
  connect(a.port, '::1')
    .on('error', () => undefined)
    .end('not a peer')
  t.match(await a.until('rejected'), { reason: 'not a peer', from: `[${host}]:` })
})

t.test('an exception in a handler is reported, and the sockets keep working', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  let isFirst = true
  b.onFrame = () => {
    if (!isFirst) return
    isFirst = false
    throw new Error('in a handler')
  }
  a.transport.sendFrame(b.name, message('one'))
  t.match(await b.until('error'), { error: { message: 'in a handler' } })
  a.transport.sendFrame(b.name, message('two'))
  t.match(await b.until('frame'), { text: 'two' })
})

t.test('a peer whose certificate does not cover its name is rejected, whichever side connects', async (t) => {
  const one = await openTransport(t, certified.open())
  const two = new Certificates(certificatesOf('two'), '127.0.0.2')
  const impostor = await openTransport(t, { security: two, udp: false })
  impostor.transport.sendFrame(one.name, message('hello, I am your neighbour'))
  t.match(await one.until('rejected'), {
    reason: `its certificate is not valid for the name ${impostor.name}`,
    code: 'security',
  })
  one.transport.sendFrame(impostor.name, message('hello, are you my neighbour?'))
  t.match(await one.until('linkDown'), { peer: impostor.name, how: 'unreachable' })
  t.strictSame([...one.all('frame'), ...one.all('linkUp'), ...impostor.all('frame')], [])
})

t.test('connections are replaced without losing a frame when their network key is removed', async (t) => {
  const rings = [new Keyring(['the former key', 'the later key'], 'test'), new Keyring(['the later key'], 'test')]
  const [a, b] = [await openTransport(t, { security: rings[0] }), await openTransport(t, { security: rings[0] })]
  a.transport.keep([b.name])
  await b.until('linkUp')
  for (let i = 0; i < 100; i++) a.transport.sendFrame(b.name, message(`${i}`))
  rings[0]?.replace(['the later key'])
  for (const each of [a, b]) each.transport.renew()
  for (let i = 100; i < 200; i++) {
    a.transport.sendFrame(b.name, message(`${i}`))
    if (i % 10 === 0) await new Promise((resolve) => setImmediate(resolve))
  }
  await b.until('frame', ({ text }) => text === '199')
  t.strictSame(
    b.texts(),
    Array.from({ length: 200 }, (_, i) => `${i}`),
  )
  t.strictSame(a.all('linkDown'), [], 'a kept link stays up')
  const c = await openTransport(t, { security: rings[1] })
  c.transport.sendFrame(b.name, message('from c'))
  await b.until('frame', ({ text }) => text === 'from c')
})

t.test('garbage inside TLS is rejected and counted, and the transport keeps working', async (t) => {
  const security = new Keyring(['a key that nobody knows'], 'test')
  const a = await openTransport(t, { security })
  const whole = encodeHello({ ...hello, cluster: 'test' })
  const cases: Record<string, [Uint8Array | string, RegExp]> = {
    HTTP: ['GET / HTTP/1.1\r\n\r\n', /uses HTTP/],
    noise: ['\u0000\u0001\u0002', /not a peer/],
    'a hello with a name that is none': [encodeHello({ ...hello, name: 'nobody' }), /malformed/],
    'another cluster': [encodeHello({ ...hello, cluster: 'other' }), /in cluster "other"/],
    'a frame of 4 GB': [Buffer.concat([whole, Buffer.alloc(4, 0xff)]), /chunk of/],
  }
  for (const [what, [says, reason]] of Object.entries(cases)) {
    const socket = new KeyAuthenticator(security, 1_000).dial({ port: a.port, host: '127.0.0.1' })
    socket.on('error', () => undefined).resume()
    t.teardown(() => socket.destroy())
    await once(socket, 'secureConnect')
    socket.write(says)
    await once(socket, 'close')
    t.match(a.all('rejected').at(-1)?.reason, reason, what)
  }
  t.equal(a.all('frame').length, 0)
  const b = await openTransport(t, { security })
  b.transport.sendFrame(a.name, message('still there?'))
  await a.until('frame')
})

t.test('HTTP connections reach their handler, even with a network key, and close with the transport', async (t) => {
  for (const security of [undefined, new Keyring(['a key that nobody knows'], 'test')]) {
    const server = createHttpServer((request, response) => response.end(`you asked for ${request.url}`))
    const transport = new SocketTransport()
    t.teardown(() => transport.close(0))
    const http = (socket: Socket, head: Uint8Array): void => {
      socket.unshift(head)
      server.emit('connection', socket)
      socket.resume()
    }
    const { port } = await transport.open({ ...localOptions, security }, { ...ignoring, http })
    const response = await fetch(`http://127.0.0.1:${port}/this`)
    t.equal(await response.text(), 'you asked for /this')
    await transport.close(0)
  }
})

t.test('a duplicate connection that is closed during its TLS handshake is not reported as rejected', async (t) => {
  for (const { open } of [keyed, certified]) {
    const b = await openTransport(t, open())
    const proxy = createServer().listen(0, '127.0.0.1')
    t.teardown(() => proxy.close())
    await once(proxy, 'listening')
    const { port } = proxy.address() as { port: number }
    const a = await openTransport(t, { ...open(), addressMap: { [b.name]: `127.0.0.1:${port}` } })
    a.transport.sendFrame(b.name, message('ping'))
    const [near] = (await once(proxy, 'connection')) as [Socket]
    const far = connect(b.port, '127.0.0.1')
    const closed = Promise.all(
      [near, far].map((socket) => new Promise((resolve) => socket.on('error', () => {}).on('close', resolve))),
    )
    near.pipe(far)
    // Delay `b`'s handshake response until `b` has established its own connection to `a`.
    await once(far, 'readable')
    b.transport.keep([a.name])
    await b.until('frame')
    far.pipe(near)
    far.on('close', () => near.destroy())
    near.on('close', () => far.resume())
    await closed
    a.transport.sendFrame(b.name, message('last'))
    await b.until('frame', ({ text }) => text === 'last')
    t.strictSame([...a.all('rejected'), ...b.all('rejected')], [])
    t.strictSame(b.texts(), ['ping', 'last'])
    t.equal(a.all('linkUp').length + b.all('linkUp').length, 2)
  }
})

t.test('when two peers connect to each other simultaneously, both keep the same connection', async (t) => {
  for (let round = 0; round < 10; round++) {
    const a = await openTransport(t)
    const b = await openTransport(t)
    a.transport.keep([b.name])
    b.transport.keep([a.name])
    a.transport.sendFrame(b.name, message('a'))
    b.transport.sendFrame(a.name, message('b'))
    await Promise.all([a.until('frame'), b.until('frame')])
    // Exchange a few round trips, which gives the transports time to close the duplicate connection.
    for (let i = 0; i < 5; i++) {
      a.transport.sendFrame(b.name, message(`ping ${i}`))
      await b.until('frame', ({ text }) => text === `ping ${i}`)
      b.transport.sendFrame(a.name, message(`pong ${i}`))
      await a.until('frame', ({ text }) => text === `pong ${i}`)
    }
    t.equal(a.transport.connections, 1)
    t.equal(b.transport.connections, 1)
    t.equal(a.all('linkUp').length + b.all('linkUp').length, 2)
  }
})

long('frames sent to different addresses of one peer arrive once, and only one connection remains', async (t) => {
  const random = seededRandom(1)
  for (let round = 0; round < 40; round++) {
    const pair = [await openTransport(t), await openTransport(t)]
    const sent: string[][] = [[], []]
    for (let step = 0; step < 20; step++) {
      const side = random.below(2)
      const [from, to] = [pair[side]!, pair[1 - side]!]
      const address = [to.name, `:${to.port}`, `localhost:${to.port}`][random.below(3)]!
      const what = random.below(6)
      if (what === 0) from.transport.keep([to.name])
      else if (what === 1) await new Promise((resolve) => setImmediate(resolve))
      else {
        sent[1 - side]!.push(`${step}`)
        from.transport.sendFrame(address, message(`${step}`))
      }
    }
    for (const [i, each] of pair.entries()) {
      if (sent[i]!.length > 0) await each.until('frame', () => each.all('frame').length >= sent[i]!.length)
      while (each.transport.connections > 1) await new Promise((resolve) => setImmediate(resolve))
      t.strictSame(each.texts().sort(), sent[i]!.sort(), `round ${round}`)
    }
    t.strictSame(
      pair.flatMap((each) => each.all('linkDown')),
      [],
    )
    t.equal(pair.flatMap((each) => each.all('linkUp')).length, 2)
    await Promise.all(pair.map((each) => each.transport.close(0)))
  }
})

long('a small frame overtakes an earlier 20 MB frame', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.sendFrame(b.name, [Buffer.alloc(20 << 20, 7)])
  a.transport.sendFrame(b.name, message('small'))
  await b.until('frame', ({ bytes }) => bytes.length === 20 << 20)
  t.equal(b.texts()[0], 'small')
  t.ok(b.all('frame')[1]?.bytes.every((byte) => byte === 7))
})

t.test('sending to another address of a connected peer reuses the existing connection', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.sendFrame(`:${b.port}`, message('by the short name'))
  t.match(await b.until('frame'), { from: a.name })
  t.match(await a.until('linkUp'), { peer: b.name })
  a.transport.sendFrame(b.name, message('by name'))
  a.transport.sendFrame(`localhost:${b.port}`, message('by host name'))
  await b.until('frame', ({ text }) => text === 'by name')
  await b.until('frame', ({ text }) => text === 'by host name')
  b.transport.sendFrame(a.name, message('back'))
  await a.until('frame', ({ text }) => text === 'back')
  t.equal(a.all('linkUp').length, 1)
  t.strictSame([...a.all('linkDown'), ...b.all('linkDown')], [])
  t.equal(a.transport.connections, 1)
})

t.test('host names are resolved for datagrams and frames', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.sendDatagram(`localhost:${b.port}`, message('datagram'))
  a.transport.sendFrame(`localhost:${b.port}`, message('frame'))
  await b.until('datagram')
  await b.until('frame')
})

t.test('the address map rewrites destination addresses', async (t) => {
  const b = await openTransport(t, { address: '192.0.2.7' })
  const a = await openTransport(t, { addressMap: { '192.0.2.7': '127.0.0.1' } })
  t.equal(b.name, `192.0.2.7:${b.port}`)
  a.transport.sendDatagram(b.name, message('datagram'))
  a.transport.sendFrame(b.name, message('frame'))
  await b.until('datagram')
  await b.until('frame')
  t.match(await a.until('linkUp'), { peer: b.name })
})

t.test('a transport reports its own address as unreachable, however the address is written', async (t) => {
  const a = await openTransport(t)
  for (const name of [a.name, `:${a.port}`, `localhost:${a.port}`]) {
    a.transport.sendFrame(name, message('me'))
    await a.until('linkDown', ({ peer, how }) => peer === name && how === 'unreachable')
  }
  a.transport.keep([a.name])
  t.equal(a.all('frame').length, 0)
  t.equal(a.all('linkUp').length, 0)
})

t.test('of two connections from one peer, the one opened later is kept, regardless of arrival order', async (t) => {
  const a = await openTransport(t)
  const peer = { ...hello, name: '127.0.0.2:9' }
  const first = await connectPlain(t, a.port, encodeHello({ ...peer, serial: 5 }))
  await a.until('linkUp', ({ peer }) => peer === '127.0.0.2:9')
  const begunBefore = await connectPlain(t, a.port, Buffer.concat([encodeHello({ ...peer, serial: 4 }), hi]))
  const ended = new Set<Socket>()
  for (const socket of [first, begunBefore]) {
    socket.on('data', (bytes: Buffer) => bytes.subarray(-4).equals(endOfStream) && ended.add(socket))
  }
  await until(() => ended.has(begunBefore))
  t.strictSame(a.texts(), ['hi'], 'frames of the replaced connection are delivered')
  t.notOk(ended.has(first))
  const later = await connectPlain(t, a.port, encodeHello({ ...peer, serial: 6 }))
  await until(() => ended.has(first))
  first.write(hi)
  await until(() => a.texts().length === 2)
  t.notOk(first.readableEnded, 'the socket is not half-closed, which a proxy could turn into a full close')
  t.equal(a.all('linkUp').length, 1, 'the link stayed up')
  await connectPlain(t, a.port, encodeHello({ ...peer, instance: 'ffffffffffffffff', serial: 1 }))
  await once(later, 'close')
  t.equal(a.all('linkUp').length, 2, 'another instance of the peer')
  t.strictSame(a.all('linkDown'), [])
})

t.test('the linkUp handler runs again if a peer reconnects after a stall', async (t) => {
  const a = await openTransport(t)
  const peer = { ...hello, name: '127.0.0.2:9' }
  const first = await connectPlain(t, a.port, encodeHello({ ...peer, serial: 5 }))
  await a.until('linkUp', ({ peer }) => peer === '127.0.0.2:9')
  // Simulate a stall of this process, during which the other peer reconnects. The transport sees the new connection
  // before it sees the old one close.
  const now = performance.now.bind(performance)
  const later = stub(performance, 'now').callsFake(() => now() + 2_000)
  t.teardown(() => later.restore())
  await connectPlain(t, a.port, encodeHello({ ...peer, serial: 6 }))
  await once(first, 'end')
  t.equal(a.all('linkUp').length, 2)
})

// The next test needs a connection's hello message and its close to arrive together. Only Linux guarantees this,
// because it delivers loopback packets synchronously.
const onLinux = { skip: process.platform !== 'linux' }

t.test('a queued frame is not written to an incoming connection that the other peer has closed', onLinux, async (t) => {
  const a = await openTransport(t, {}, { helloTimeoutMs: 600_000 })
  const { server, port } = await listening(t)
  const peer = { ...hello, name: `127.0.0.1:${port}` }
  a.transport.sendFrame(peer.name, message('hi'))
  const [dialed] = (await once(server, 'connection')) as [Socket]
  t.teardown(() => dialed.destroy())
  await once(dialed.on('error', nothing), 'data')

  const abandoned = await connectPlain(t, a.port, encodeHello(peer))
  await once(abandoned.end(), 'close')
  if (!t.equal(a.transport.traffic.framesOut, 0)) return

  dialed.write(encodeHello({ ...peer, serial: 2 }))
  t.strictSame(await once(dialed, 'data'), [hi], 'the next connection carries it')
})

t.test('an incoming connection can send frames even if setImmediate from node:timers/promises is mocked', async (t) => {
  const [a, b] = [await openTransport(t), await openTransport(t)]
  const fake = stub(timers, 'setImmediate').returns(new Promise(nothing))
  syncBuiltinESMExports()
  a.transport.sendFrame(b.name, message('ping'))
  await b.until('frame')
  fake.restore()
  syncBuiltinESMExports()
  b.transport.sendFrame(a.name, message('pong'))
  t.has(await a.until('frame'), { text: 'pong' })
})

t.test('a frame queued before a stall is still delivered if its connection closes during the stall', async (t) => {
  const [a, b] = [await openTransport(t), await openTransport(t)]
  a.transport.sendFrame(b.name, message('before'))
  await b.until('frame')
  a.transport.sendFrame(b.name, message('during'))
  b.transport.drop(a.name)
  const now = performance.now.bind(performance)
  const later = stub(performance, 'now').callsFake(() => now() + 2_000)
  t.teardown(() => later.restore())
  await b.until('frame', () => b.texts().length === 2)
  t.strictSame(b.texts(), ['before', 'during'])
})

t.test('a process that stalls in every event loop iteration still sends frames', async (t) => {
  const [a, b] = [await openTransport(t), await openTransport(t)]
  a.transport.sendFrame(b.name, message('before'))
  await b.until('frame')
  let now = performance.now()
  const later = stub(performance, 'now').callsFake(() => (now += 2_000))
  t.teardown(() => later.restore())
  a.transport.sendFrame(b.name, message('busy'))
  await b.until('frame', () => b.texts().length === 2)
  t.strictSame(b.texts(), ['before', 'busy'])
})

t.test('a server that is not a peer is reported as unreachable', async (t) => {
  const a = await openTransport(t, {}, { helloTimeoutMs: 20 })
  let dials = 0
  const answers: Record<string, (socket: Socket) => void> = {
    nothing: () => {},
    'the end': (socket) => void (dials++, socket.end()),
    'a reset': (socket) => void (dials++, socket.resetAndDestroy()),
    'another protocol': (socket) => socket.write('SSH-2.0-OpenSSH\r\n'),
    'our own bytes': (socket) => void socket.pipe(socket),
  }
  for (const [answer, serve] of Object.entries(answers)) {
    const { port } = await listening(t, (socket) => serve(socket.on('error', () => {})))
    a.transport.sendFrame(`:${port}`, message('hello?'))
    t.match(await a.until('linkDown', ({ peer }) => peer === `:${port}`), { how: 'unreachable' }, answer)
  }
  t.equal(dials, 4, 'dials again once after a connection that closes before the hello')
  t.equal(a.transport.traffic.rejected, 3, 'reports each server that closes twice, and the one with another protocol')
  t.equal(a.transport.traffic.dropped, 5)
})

t.test('peers of different clusters reject each other', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t, { cluster: 'other' })
  a.transport.sendFrame(b.name, message('x'))
  await a.until('linkDown', ({ peer, how }) => peer === b.name && how === 'unreachable')
  t.match(await a.until('rejected'), { reason: 'in cluster "other", not "test"', code: 'cluster' })
  t.match(await b.until('rejected'), { reason: 'in cluster "test", not "other"' })
  t.equal(b.transport.traffic.rejected, 1)
  t.equal(b.all('frame').length, 0)
})

t.test('frames that follow a rejected hello message are ignored', async (t) => {
  const a = await openTransport(t)
  const known = await connectPlain(t, a.port, encodeHello(hello))
  const [answer] = (await once(known, 'data')) as [Buffer]
  const instance = answer.toString('hex', 13, 21)
  for (const odd of [{ cluster: 'other' }, { name: a.name }, { instance }, { name: 'nobody' }]) {
    const socket = await connectPlain(t, a.port, Buffer.concat([encodeHello({ ...hello, ...odd }), hi]))
    await Promise.race([once(socket, 'end'), once(socket, 'close')])
  }
  t.equal(a.all('frame').length, 0)
  known.write(hi)
  t.match(await a.until('frame'), { text: 'hi', from: hello.name })
})

t.test('keep() retries the connection to a stopped peer until that peer is back', async (t) => {
  const a = await openTransport(t, {}, { minRetryDelayMs: 5, maxRetryDelayMs: 20 })
  const b = await openTransport(t)
  a.transport.keep([b.name])
  await a.until('linkUp')
  await b.transport.close(0)
  await a.until('linkDown', ({ how }) => how === 'refused')
  const back = await openTransport(t, { port: b.port })
  await back.until('linkUp', ({ peer }) => peer === a.name)
  a.transport.sendFrame(b.name, message('welcome back'))
  await back.until('frame')
})

t.test('keep() restores a broken connection without reporting linkDown if the peer is still running', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.keep([b.name])
  await b.until('linkUp')
  b.transport.drop(a.name)
  await b.until('linkUp', (event) => b.all('linkUp').indexOf(event) === 1)
  await a.until('linkUp', (event) => a.all('linkUp').indexOf(event) === 1)
  t.strictSame(a.all('linkDown'), [])
})

long('a partially sent large frame is resent in full on the next connection', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.keep([b.name])
  a.transport.sendFrame(b.name, [Buffer.alloc(30 << 20, 7)])
  while (b.transport.traffic.frameBytesIn < 1 << 20) await new Promise((resolve) => setImmediate(resolve))
  t.ok(a.transport.backlog(b.name) > 1 << 20, 'the frame is partly sent')
  b.transport.drop(a.name)
  const { bytes } = await b.until('frame')
  t.equal(bytes.length, 30 << 20)
  t.ok(bytes.every((byte) => byte === 7))
  t.equal(a.transport.backlog(b.name), 0)
})

/** Creates two transports with short timeouts. The first connects to the second through a relay. */
const relayed = async (t: Test): Promise<{ a: RecordingTransport; b: RecordingTransport; relay: Relay }> => {
  const relay = await Relay.open(t)
  const limits = { sweepIntervalMs: 10, pingAfterMs: 20, deadAfterMs: 60 }
  const b = await openTransport(t, {}, limits)
  relay.target = b.port
  const a = await openTransport(t, { addressMap: { [b.name]: `127.0.0.1:${relay.port}` } }, limits)
  a.transport.sendFrame(b.name, message('first'))
  await b.until('frame')
  return { a, b, relay }
}

t.test('a connection that a firewall silently drops is replaced, and queued frames use the new one', async (t) => {
  const { a, b, relay } = await relayed(t)
  relay.forget()
  b.transport.sendFrame(a.name, message('lost'))
  // Send more than the OS can buffer without acknowledgments.
  for (let i = 0; i < 20; i++) a.transport.sendFrame(b.name, [Buffer.alloc(1 << 20, 7)])
  await a.until('unanswered', ({ peer, ms }) => peer === b.name && ms >= 20)
  await a.until('linkUp', (event) => a.all('linkUp').indexOf(event) === 1)
  await b.until('linkUp', (event) => b.all('linkUp').indexOf(event) === 1)
  a.transport.sendFrame(b.name, message('last'))
  await b.until('frame', ({ text }) => text === 'last')
  while (a.transport.backlog(b.name) > 0) await new Promise((resolve) => setImmediate(resolve))
  t.strictSame([...a.all('linkDown'), ...b.all('linkDown')], [])
  t.notOk(a.texts().includes('lost'))
})

t.test('/proc/self/net/tcp is read only after a connection has been reported as unresponsive twice', async (t) => {
  const a = await openTransport(t, {}, { sweepIntervalMs: 10, pingAfterMs: 20 })
  const b = await openTransport(t)
  const read = stub(files, 'readFile').callThrough()
  syncBuiltinESMExports()
  t.teardown(() => {
    read.restore()
    syncBuiltinESMExports()
  })
  a.transport.sendFrame(b.name, message('news'))
  const requests = await new Promise((resolve) =>
    read.withArgs('/proc/self/net/tcp').callsFake(async () => {
      resolve(a.all('unanswered').map(({ ms }) => ms))
      return ''
    }),
  )
  t.strictSame(requests, [20, 30])
})

t.test('a connection is not replaced as long as the peer responds', async (t) => {
  const { a, b, relay } = await relayed(t)
  b.onFrame = (bytes) => {
    // The second byte marks this frame as an echo message, the only kind that needs no response.
    if (bytes[0] === 0x3f) b.transport.sendFrame(a.name, [Buffer.from([0x74, 1, 2])])
  }
  let asked = 0
  while (asked < 10) {
    a.transport.sendFrame(b.name, message('news'))
    await a.until('unanswered', (event) => a.all('unanswered').indexOf(event) === asked)
    asked++
    a.transport.sendFrame(b.name, message('?'))
    await a.until('frame', (event) => a.all('frame').indexOf(event) === asked - 1)
  }
  t.equal(relay.connections, 1)
  t.strictSame(b.all('unanswered'), [], 'a response needs no response of its own')
})

t.test('an idle connection is closed unless its peer was passed to keep()', async (t) => {
  const limits = { idleTimeoutMs: 40, sweepIntervalMs: 10 }
  const a = await openTransport(t, {}, limits)
  const b = await openTransport(t, {}, limits)
  const c = await openTransport(t, {}, limits)
  a.transport.keep([c.name])
  await c.until('linkUp')
  a.transport.sendFrame(b.name, message('hello'))
  await a.until('linkDown', ({ peer, how }) => peer === b.name && how === 'closed')
  await b.until('linkDown', ({ peer, how }) => peer === a.name && how === 'closed')
  t.strictSame(c.all('linkDown'), [])
})

t.test('the send queue is bounded while a peer does not read, and the drained handler runs once it does', async (t) => {
  const a = await openTransport(t, {}, { maxLinkBytes: 1_000_000, highWaterBytes: 500_000, lowWaterBytes: 100_000 })
  let paused: Socket | undefined
  const { port } = await listening(t, (socket) => {
    paused = socket.on('error', () => {})
    socket.once('data', () => {
      socket.write(encodeHello({ ...hello, name: `127.0.0.1:${port}` }))
      socket.pause()
    })
  })
  const name = `127.0.0.1:${port}`
  const big = Buffer.alloc(5_000_000)
  t.ok(a.transport.sendFrame(name, [big]) > 5_000_000, 'the first frame is always accepted')
  await a.until('linkUp')
  while (a.transport.traffic.dropped === 0) {
    const backlog = a.transport.sendFrame(name, [big.subarray(0, 200_000)])
    t.ok(backlog <= 5_300_000)
    await new Promise((resolve) => setImmediate(resolve))
  }
  t.strictSame(a.all('drained'), [])
  paused?.resume()
  t.match(await a.until('drained'), { peer: name })
  t.ok(a.transport.backlog(name) <= 100_000)
  paused?.destroy()
})

t.test('garbage on the TCP port is rejected and counted, and the transport keeps working', async (t) => {
  const a = await openTransport(t, {}, { helloTimeoutMs: 200, chunkTimeoutMs: 100, sweepIntervalMs: 20 })
  const whole = encodeHello({ ...hello, cluster: 'test' })
  const frame = (word: number): Buffer => Buffer.from([word >>> 24, word >>> 16, word >>> 8, word])
  const cases: Record<string, [Uint8Array | string, RegExp]> = {
    HTTP: ['GET / HTTP/1.1\r\n\r\n', /uses HTTP/],
    TLS: [Uint8Array.of(0x16, 3, 1, 2, 0, 1, 0, 1), /uses TLS/],
    noise: ['\u0000\u0001\u0002', /not a peer/],
    'a preamble cut short': [whole.subarray(0, 5), /no hello/],
    'a hello cut short': [whole.subarray(0, 30), /no hello/],
    'a hello of another version': [whole.map((byte, i) => (i === 12 ? 99 : byte)), /version 99/],
    'a hello with a name that is none': [encodeHello({ ...hello, name: 'nobody' }), /malformed/],
    'a hello that is too long': [encodeHello({ ...hello, cluster: 'x'.repeat(5_000) }), /more than 2048/],
    'our own name': [encodeHello({ ...hello, name: a.name }), /same name as this peer/],
    'a frame that is too long': [Buffer.concat([whole, frame(0x3fff_ffff)]), /chunk of/],
    'a chunk that is no chunk': [Buffer.concat([whole, frame(0x4000_0001)]), /chunk/],
    'half a frame': [Buffer.concat([whole, frame(500), Buffer.alloc(100)]), /incomplete frame/],
  }
  let count = 0
  for (const [what, [says, reason]] of Object.entries(cases)) {
    const socket = await connectPlain(t, a.port, says)
    await once(socket, 'close')
    count++
    t.equal(a.transport.traffic.rejected, count, what)
    t.match(a.all('rejected').at(-1)?.reason, reason)
  }
  t.equal(a.all('frame').length, 0)
  const b = await openTransport(t)
  b.transport.sendFrame(a.name, message('still there?'))
  await a.until('frame')
  t.equal(a.all('error').length, 0)
})

t.test('a frame sent byte by byte times out, but a slow frame sent in complete chunks does not', async (t) => {
  const a = await openTransport(t, {}, { chunkTimeoutMs: 100, sweepIntervalMs: 10 })
  const drip = await connectPlain(t, a.port, Buffer.concat([encodeHello(hello), Buffer.from([0, 0, 0x80, 0])]))
  const drops = setInterval(() => drip.write('x'), 5)
  t.teardown(() => clearInterval(drops))
  const slow = await connectPlain(t, a.port, encodeHello({ ...hello, name: '127.0.0.1:2' }))
  const chunk = Buffer.concat([Buffer.from([0xc0, 1, 0, 0]), Buffer.alloc(1 << 16)])
  const chunks = setInterval(() => slow.write(chunk), 20)
  t.teardown(() => clearInterval(chunks))
  t.match(await a.until('rejected'), { reason: /^incomplete frame for 1\d\d ms$/, code: 'slow' })
  await once(drip, 'close')
  t.notOk(slow.closed)
  clearInterval(chunks)
  slow.write(Buffer.concat([Buffer.from([0x80, 0, 0, 1]), Buffer.from('x')]))
  t.ok((await a.until('frame')).bytes.length > 1 << 16)
  t.equal(a.all('rejected').length, 1)
})

t.test('a connection that sends nothing is closed without being reported as rejected', async (t) => {
  const a = await openTransport(t, {}, { helloTimeoutMs: 20 })
  const socket = await connectPlain(t, a.port, '')
  await once(socket, 'close')
  t.equal(a.transport.traffic.rejected, 0)
})

t.test('incoming connections beyond maxInbound are rejected', async (t) => {
  const a = await openTransport(t, {}, { maxInbound: 2 })
  await connectPlain(t, a.port, '')
  const second = await connectPlain(t, a.port, '')
  await once(await connectPlain(t, a.port, ''), 'close')
  t.match(await a.until('rejected'), { reason: 'more than 2 connections', code: 'limit:connections' })
  second.destroy()
  const b = await openTransport(t)
  while (b.all('linkUp').length === 0) {
    b.transport.sendFrame(a.name, message('room again?'))
    await Promise.race([b.until('linkUp'), b.until('linkDown', (event) => event === b.all('linkDown').at(-1))])
  }
})

t.test('an oversized datagram is dropped and counted', async (t) => {
  const a = await openTransport(t)
  const socket = createSocket('udp4')
  t.teardown(() => socket.close())
  socket.send(Buffer.alloc(10_000), a.port, '127.0.0.1')
  t.match(await a.until('rejected'), { reason: 'datagram of 10000 bytes, more than 1400', code: 'size' })
  t.match(a.transport.traffic, { datagramsIn: 0, rejected: 1 })
})

t.test('an oversized datagram is not sent', async (t) => {
  const a = await openTransport(t)
  a.transport.sendDatagram(a.name, [Buffer.alloc(1_401)])
  t.match(a.transport.traffic, { datagramsOut: 0, dropped: 1 })
})

t.test('sending datagrams to a closed port does not affect datagrams to other peers', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  const gone = await openTransport(t)
  await gone.transport.close()
  for (let i = 0; i < 20; i++) a.transport.sendDatagram(gone.name, message('anybody?'))
  a.transport.sendDatagram(b.name, message('you?'))
  await b.until('datagram')
  t.strictSame(a.events, [])
})

t.test('IPv6 works for datagrams and frames', async (t) => {
  const a = await openTransport(t, { address: '::1', bind: '::1' })
  const b = await openTransport(t, { address: '::1', bind: '::1' })
  t.match(a.name, /^\[::1\]:\d+$/)
  a.transport.sendDatagram(b.name, message('datagram'))
  a.transport.sendFrame(b.name, message('frame'))
  t.match(await b.until('datagram'), { from: a.name })
  t.match(await b.until('frame'), { from: a.name })
})

t.test('a transport uses both loopback addresses when localhost resolves to ::1 first', async (t) => {
  withIPv6First(t)
  const localhost = { address: 'localhost', bind: 'localhost' }
  const isRefused = (port: number, host: string) => t.rejects(once(connect(port, host), 'connect'), /ECONNREFUSED/)

  for (const [name, security] of [['plain', () => ({})] as const, ['encrypted', keyed.open] as const]) {
    await t.test(`exchanges ${name} datagrams and frames on both loopback addresses`, async (t) => {
      const a = await openTransport(t, { ...localhost, ...security() })
      for (const [host, written] of [['::1', '[::1]'] as const, ['127.0.0.1', '127.0.0.1'] as const]) {
        const b = await openTransport(t, { address: host, bind: host, ...security() })
        t.ok(await b.transport.reaches(`${written}:${a.port}`), `it listens at ${host}`)
        b.transport.sendFrame(`${written}:${a.port}`, message('frame'))
        b.transport.sendDatagram(`${written}:${a.port}`, message('datagram'))
        a.transport.sendDatagram(b.name, message('answer'))
        t.match(await a.until('frame', ({ from }) => from === b.name), { text: 'frame' })
        t.match(await a.until('datagram', ({ from }) => from === b.name), { text: 'datagram' })
        t.match(await b.until('datagram'), { text: 'answer', from: `${written}:${a.port}` })
      }
    })
  }

  await t.test('stopListening() and close() release the port on both addresses', async (t) => {
    const [a, b] = [await openTransport(t, localhost), await openTransport(t, localhost)]
    await a.transport.stopListening()
    await b.transport.close(0)
    for (const { port } of [a, b]) for (const host of ['::1', '127.0.0.1']) await isRefused(port, host)
    await t.resolves(openTransport(t, { port: b.port }))
  })

  await t.test('listens only on ::1 and warns if the port is in use on 127.0.0.1', async (t) => {
    const other = await listening(t)
    const warnings = await captureWarnings(async () => {
      const a = await openTransport(t, { ...localhost, port: other.port })
      t.ok(await a.transport.reaches(`[::1]:${a.port}`))
    })
    t.match(warnings, [`port ${other.port} is in use on 127.0.0.1`])
    other.server.close()
    await t.resolves(openTransport(t, { port: other.port }), 'it keeps no UDP socket at 127.0.0.1')
  })

  await t.test('with port 0, skips a port that is in use on 127.0.0.1', async (t) => {
    const other = await listening(t)
    const bind = stub(DatagramSocket.prototype, 'bind').callThrough()
    t.teardown(() => bind.restore())
    // Simulate the OS choosing the occupied port first.
    bind.onFirstCall().callsFake(function (this: DatagramSocket, options) {
      return bind.wrappedMethod.call(this, { ...options, port: other.port })
    })
    const a = await openTransport(t, localhost)
    t.not(a.port, other.port)
    t.ok(await a.transport.reaches(`127.0.0.1:${a.port}`))
    await isRefused(other.port, '::1')
  })

  await t.test('does not listen on 127.0.0.1 if bind is ::1', async (t) => {
    await isRefused((await openTransport(t, { address: 'localhost', bind: '::1' })).port, '127.0.0.1')
  })
})

t.test('a socket bound to :: also communicates over IPv4', async (t) => {
  const a = await openTransport(t, { bind: '::' })
  const b = await openTransport(t)
  for (const [from, to] of [
    [a, b],
    [b, a],
  ] as const) {
    from.transport.sendDatagram(to.name, message('datagram'))
    from.transport.sendFrame(to.name, message('frame'))
    t.match(await to.until('datagram'), { from: from.name })
    t.match(await to.until('frame'), { from: from.name })
  }
})

t.test('binding to :: falls back to 0.0.0.0 if IPv6 is disabled', async (t) => {
  const { bind } = DatagramSocket.prototype
  t.teardown(() => (DatagramSocket.prototype.bind = bind))
  DatagramSocket.prototype.bind = function (this: DatagramSocket, options: { address: string }) {
    if (options.address !== '::') return Reflect.apply(bind, this, [options]) as DatagramSocket
    process.nextTick(() => this.emit('error', Object.assign(new Error('no IPv6'), { code: 'EAFNOSUPPORT' })))
    return this
  } as typeof bind
  const a = await openTransport(t, { bind: '::' })
  const b = await openTransport(t)
  b.transport.sendDatagram(a.name, message('datagram'))
  b.transport.sendFrame(a.name, message('frame'))
  await a.until('datagram')
  await a.until('frame')
})

t.test('without UDP, only the TCP port is bound', async (t) => {
  const a = await openTransport(t, { udp: false })
  const socket = createSocket('udp4').bind(a.port, '127.0.0.1')
  await once(socket, 'listening')
  socket.close()
  a.transport.sendDatagram(a.name, message('x'))
  t.equal(a.transport.traffic.datagramsOut, 0)
})

t.test('open() rejects if the TCP or UDP port is in use, and leaves no socket open', async (t) => {
  const { server, port } = await listening(t)
  const a = new RecordingTransport(new SocketTransport())
  await t.rejects(a.open({ port }), { code: 'EADDRINUSE' })
  const free = createSocket('udp4').bind(port, '127.0.0.1')
  await once(free, 'listening')
  server.close()
  await once(server, 'close')
  await t.rejects(a.open({ port }), { code: 'EADDRINUSE' })
  const again = createServer().listen(port, '127.0.0.1')
  await once(again, 'listening')
  again.close()
  await once(again, 'close')
  free.close()
  await once(free, 'close')
  await a.open({ port })
  t.equal(a.port, port)
  await a.transport.close()
})

t.test('open() rejects if address, bind or addressMap is malformed', async (t) => {
  const transport = new SocketTransport()
  const handlers = {} as Parameters<SocketTransport['open']>[1]
  await t.rejects(transport.open({ ...localOptions, address: '1.2.3' }, handlers), { code: 'ERR_ADDRESS' })
  await t.rejects(transport.open({ ...localOptions, bind: 'not a host' }, handlers), { code: 'ERR_ADDRESS' })
  await t.rejects(transport.open({ ...localOptions, addressMap: { a: 'b:1' } }, handlers), { code: 'ERR_ADDRESS' })
})

t.test('calling close() while open() is pending rejects open() and leaves no socket open', async (t) => {
  const { server, port } = await listening(t)
  server.close()
  await once(server, 'close')
  const a = new RecordingTransport(new SocketTransport())
  const opening = t.rejects(a.open({ port }), { code: 'ERR_STOPPED' })
  await a.transport.close()
  await opening
  await a.open({ port })
  await t.rejects(a.open({ port }), { code: 'ERR_BUSY' })
  await a.transport.close()
})

t.test('a closed transport can be reopened, and its counters are reset', async (t) => {
  const a = await openTransport(t)
  const b = await openTransport(t)
  a.transport.sendFrame(b.name, message('one'))
  await b.until('frame')
  await a.transport.close()
  await a.open({ port: a.port })
  t.equal(a.transport.traffic.framesOut, 0)
  a.transport.sendFrame(b.name, message('two'))
  await b.until('frame', ({ text }) => text === 'two')
})

t.test('port 0 skips ports that the OS reserves, but explicitly choosing one fails with EACCES', async (t) => {
  const listen = stub(Server.prototype, 'listen').callThrough()
  t.teardown(() => listen.restore())
  for (let call = 0; call <= 100; call++) {
    listen.onCall(call).callsFake(function (this: Server) {
      process.nextTick(() => this.emit('error', Object.assign(new Error('listen EACCES'), { code: 'EACCES' })))
      return this
    })
  }
  await t.rejects(new RecordingTransport(new SocketTransport()).open({ port: 50_000, udp: false }), { code: 'EACCES' })
  t.equal(listen.callCount, 1)
  t.ok((await openTransport(t)).port > 0)
})

t.test('a transport recognizes an address as its own after a connection to that address loops back', async (t) => {
  const { transport, name } = await openTransport(t)
  const alias = name.replace('127.0.0.1', 'localhost')
  t.equal(transport.isOwnAddress?.(alias), false)
  transport.sendFrame(alias, [new Uint8Array(1)])
  await until(() => transport.isOwnAddress?.(alias) === true)
})

t.test('progressOf() reports progress for a frame with several chunks, but not for a small frame', async (t) => {
  const [a, b] = [await openTransport(t, { compress: false }), await openTransport(t)]
  for (const [frames, bytes, progress] of [
    [1, 10, 'none'],
    [2, 200_000, 'receiving'],
  ] as const) {
    a.transport.sendFrame(b.name, [new Uint8Array(bytes)])
    await until(() => b.transport.traffic.framesIn === frames)
    t.equal(b.transport.progressOf?.(a.name), progress)
  }
})
