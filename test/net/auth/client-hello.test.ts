import { once } from 'node:events'
import { createServer, type AddressInfo, type Socket } from 'node:net'
import { connect, createServer as createTLSServer, type ConnectionOptions, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { offersNetworkKey } from '../../../lib/net/auth/client-hello.js'
import { KeyAuthenticator } from '../../../lib/net/auth/key-authenticator.js'
import { Keyring } from '../../../lib/net/auth/keyring.js'
import { certificatesOf } from '../../fixtures/tls.js'

/** Captures the first bytes that a TLS client sends. */
async function firstBytes(t: Test, dial: (port: number) => TLSSocket): Promise<Buffer> {
  const server = createServer().listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  const client = dial((server.address() as AddressInfo).port).on('error', () => undefined)
  const [socket] = (await once(server, 'connection')) as [Socket]
  const [bytes] = (await once(socket, 'data')) as [Buffer]
  socket.destroy()
  client.destroy()
  return bytes
}

/**
 * Returns a TLS session that a client can resume. The client must use the server name `localhost`, because Node.js 26
 * resumes a session only with the same name.
 */
async function sessionOf(t: Test): Promise<Buffer> {
  const server = createTLSServer(certificatesOf('one')).listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const client = connect({ port, host: '127.0.0.1', servername: 'localhost', rejectUnauthorized: false })
  const [session] = (await once(client, 'session')) as [Buffer]
  client.destroy()
  return session
}

t.test('recognizes a ClientHello from a peer by its PSK identity', async (t) => {
  const keys = new KeyAuthenticator(new Keyring(['a key of the cluster'], 'test'), 1_000)
  const peer = await firstBytes(t, (port) => keys.dial({ port, host: '127.0.0.1' }))
  t.equal(offersNetworkKey(peer), true)
  const dial = (options: ConnectionOptions) => firstBytes(t, (port) => connect({ port, host: '127.0.0.1', ...options }))
  t.equal(offersNetworkKey(await dial({})), false)
  t.equal(offersNetworkKey(await dial({ maxVersion: 'TLSv1.2' })), false)
  const resumed = await dial({ session: await sessionOf(t), servername: 'localhost' })
  t.ok(resumed.includes(Buffer.of(0, 41)), 'offers a pre-shared key')
  t.equal(offersNetworkKey(resumed), false)
})

t.test('waits for a complete ClientHello, and does not treat a corrupt one as coming from a peer', async (t) => {
  const keys = new KeyAuthenticator(new Keyring(['a key of the cluster'], 'test'), 1_000)
  const hello = await firstBytes(t, (port) => keys.dial({ port, host: '127.0.0.1' }))
  for (let length = 0; length < hello.length; length++) t.equal(offersNetworkKey(hello.subarray(0, length)), undefined)
  t.equal(offersNetworkKey(Buffer.concat([hello, Buffer.from('more')])), true)
  t.equal(offersNetworkKey(Buffer.of(0x16, 3, 1, 0xff, 0xff)), false, 'a record that is too long')
  t.equal(offersNetworkKey(Buffer.of(0x16, 3, 1, 0, 1, 1)), false, 'a record that is too short')
  const damaged = Buffer.from(hello)
  damaged.writeUInt8(255, 5 + 4 + 2 + 32)
  t.equal(offersNetworkKey(damaged), false, 'a session ID that extends past the end')
})
