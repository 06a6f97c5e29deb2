import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { connect, createServer, type TLSSocket } from 'node:tls'
import t from 'tap'
import { KeyAuthenticator } from '../../../lib/net/auth/key-authenticator.js'
import { Keyring } from '../../../lib/net/auth/keyring.js'
import { Relay } from '../../fixtures/relay.js'
import { certificatesOf } from '../../fixtures/tls.js'
import { dial, dialSecond, listen, secure, send } from '../fixtures/authentication.js'

const secret = 'the key of this cluster'
const ringOf = (...keys: string[]): Keyring => new Keyring(keys, 'test')
const withKey = (ring: Keyring = ringOf(secret)): KeyAuthenticator => new KeyAuthenticator(ring, 5_000)
const noCommonKey = 'no network key in common'

/**
 * The key exchange groups that OpenSSL chooses from: secp256r1, secp384r1, secp521r1, X25519, X448 and X25519MLKEM768.
 */
const keyExchanges: ReadonlySet<number | undefined> = new Set([0x17, 0x18, 0x19, 0x1d, 0x1e, 0x11ec])

/**
 * Returns the group in the ServerHello's `key_share` extension (RFC 8446, 4.1.3), or undefined if there is no key
 * exchange.
 */
function groupOf(chunks: readonly Buffer[]): number | undefined {
  const hello = chunks.find((bytes) => bytes[0] === 0x16 && bytes[5] === 2) as Buffer
  const end = 5 + hello.readUInt16BE(3)
  // Skip the session ID, the cipher suite, the compression method and the length of the extensions.
  for (let at = 44 + hello.readUInt8(43) + 5; at < end; at += 4 + hello.readUInt16BE(at + 2)) {
    if (hello.readUInt16BE(at) === 51) return hello.readUInt16BE(at + 4)
  }
  return undefined
}

t.test('a peer with the network key is accepted, and the session has forward secrecy', async (t) => {
  const authenticator = withKey()
  const { port, next } = await listen(t, authenticator)
  const relay = await Relay.open(t)
  relay.target = port
  const client = (await dial(t, withKey(), relay.port)) as TLSSocket
  const server = (await next()) as TLSSocket
  t.equal(client.getProtocol(), 'TLSv1.3')
  // Node.js 24 doesn't report the ephemeral key of an ML-KEM key exchange, so read the key exchange group from the
  // captured handshake.
  t.ok(keyExchanges.has(groupOf(relay.streams)), 'the server takes part in an ephemeral key exchange')
  t.equal(authenticator.rejectionReason(server), undefined)
  t.equal(withKey().rejectionReason(client), noCommonKey, 'the connection of another authenticator')
  client.write('hello')
  const [bytes] = (await once(server, 'data')) as [Buffer]
  t.equal(bytes.toString(), 'hello')
})

t.test('both sides reject a different key, or the same key with a different cluster name', async (t) => {
  const { port, next } = await listen(t, withKey())
  for (const ring of [ringOf('another key of a cluster'), new Keyring([secret], 'other')]) {
    const authenticator = withKey(ring)
    const error = (await dial(t, authenticator, port)) as NodeJS.ErrnoException
    t.equal(authenticator.explainError(error, false), noCommonKey)
    t.equal(await next(), noCommonKey)
  }
})

t.test('knowing the PSK identity, which is sent in plaintext, is not enough to connect', async (t) => {
  const { port, next } = await listen(t, withKey())
  const { identity } = ringOf(secret).first
  const pskCallback = (): { psk: Buffer; identity: string } => ({ psk: randomBytes(32), identity })
  t.type(await secure(t, connect({ port, host: '127.0.0.1', ciphers: 'TLS_AES_128_GCM_SHA256', pskCallback })), Error)
  t.equal(await next(), noCommonKey)
})

t.test('with a network key, both client and server reject certificate authentication', async (t) => {
  const { port, next } = await listen(t, withKey())
  const { cert, key, ca } = certificatesOf('one')
  const options = { cert: Buffer.from(cert), key: Buffer.from(key), ca: Buffer.from(ca) }
  t.type(await secure(t, connect({ ...options, port, host: '127.0.0.1' })), Error)
  t.equal(await next(), noCommonKey)

  const impostor = createServer(options).listen(0, '127.0.0.1')
  impostor.on('tlsClientError', () => undefined)
  await once(impostor, 'listening')
  t.teardown(() => impostor.close())
  const error = (await dial(t, withKey(), (impostor.address() as { port: number }).port)) as NodeJS.ErrnoException
  t.type(error, Error)
  t.equal(withKey().explainError(error, false), noCommonKey)
})

t.test('TLS 1.2 is rejected', async (t) => {
  const { port, next } = await listen(t, withKey())
  const { identity, connections } = ringOf(secret).first
  const pskCallback = (): { psk: Buffer; identity: string } => ({ psk: connections.export(), identity })
  const old = connect({ port, host: '127.0.0.1', maxVersion: 'TLSv1.2', ciphers: 'PSK', pskCallback })
  t.type(await secure(t, old), Error)
  t.equal(await next(), noCommonKey)
})

t.test('the server responds to garbage with at most a TLS alert, and ignores a partial handshake', async (t) => {
  const { port, next } = await listen(t, new KeyAuthenticator(ringOf(secret), 50))
  const garbage = await send(t, port, Buffer.concat([Uint8Array.of(0x16, 3, 1, 2, 0), randomBytes(600)]))
  t.equal(await next(), noCommonKey)
  await once(garbage.socket, 'close')
  t.ok(garbage.answer().length <= 7, `${garbage.answer().length} bytes`)
  const half = await send(t, port, Uint8Array.of(0x16, 3, 1, 2, 0, 1, 0))
  t.equal(await next(), 'slow TLS handshake')
  await once(half.socket, 'close')
  t.equal(half.answer().length, 0)
})

t.test('a connection stays authenticated until its key is removed', async (t) => {
  const ring = ringOf('the key before', secret)
  const authenticator = withKey(ring)
  const { port, next } = await listen(t, authenticator)
  const ours = ringOf(secret)
  const client = (await dial(t, withKey(ours), port)) as TLSSocket
  const server = (await next()) as TLSSocket
  t.equal(authenticator.rejectionReason(server), undefined)
  ring.replace([secret])
  t.equal(authenticator.rejectionReason(server), undefined)
  ring.replace(['the key after'])
  t.equal(authenticator.rejectionReason(server), 'its network key was replaced')
  t.equal(client.authorized, true)
})

t.test('a session cannot be resumed after its key was replaced', async (t) => {
  const ring = ringOf(secret)
  const { port, next } = await listen(t, withKey(ring))
  const { identity, connections } = ring.first
  const options = { host: '127.0.0.1', port, ciphers: 'TLS_AES_128_GCM_SHA256', rejectUnauthorized: false }
  const first = connect({ ...options, pskCallback: () => ({ psk: connections.export(), identity }) })
  const sessions: Buffer[] = []
  first.on('session', (session) => sessions.push(session))
  t.teardown(() => first.destroy())
  const server = (await next()) as TLSSocket
  server.write('hello')
  await once(first, 'data')
  ring.replace(['the key after'])
  for (const session of [...sessions, first.getSession() as Buffer]) {
    t.type(await secure(t, connect({ ...options, session })), Error)
    t.equal(await next(), noCommonKey)
  }
})

t.test('network errors are not reported as authentication failures', async (t) => {
  const authenticator = withKey()
  const error = (await secure(t, authenticator.dial({ port: 1, host: '127.0.0.1' }))) as NodeJS.ErrnoException
  t.equal(error.code, 'ECONNREFUSED')
  t.equal(authenticator.explainError(error, false), undefined)
  t.equal(authenticator.explainError(Object.assign(new Error(), { code: 'EAI_AGAIN' }), false), undefined)
})

t.test("tries a host's next address if the first refuses the connection", async (t) => {
  const { port, next } = await listen(t, withKey())
  const client = (await dialSecond(t, withKey(), port)) as TLSSocket
  t.equal(client.encrypted, true)
  t.equal(client.remoteAddress, '127.0.0.1')
  t.equal(((await next()) as TLSSocket).encrypted, true)
})
