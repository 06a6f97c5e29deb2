import { connect, TLSSocket } from 'node:tls'
import t from 'tap'
import { CertificateAuthenticator } from '../../../lib/net/auth/certificate-authenticator.js'
import { Certificates } from '../../../lib/net/auth/certificates.js'
import { KeyAuthenticator } from '../../../lib/net/auth/key-authenticator.js'
import { Keyring } from '../../../lib/net/auth/keyring.js'
import { certificatesOf, type CertificateName } from '../../fixtures/tls.js'
import { dial, dialSecond, listen, secure, unverified } from '../fixtures/authentication.js'

const certificates = (member: CertificateName, authority?: 'authority' | 'elsewhere'): Certificates =>
  new Certificates(certificatesOf(member, authority), member === 'two' ? '127.0.0.2' : '127.0.0.1')
const withCertificate = (...args: Parameters<typeof certificates>): CertificateAuthenticator =>
  new CertificateAuthenticator(certificates(...args), 5_000)
const withKey = (): KeyAuthenticator => new KeyAuthenticator(new Keyring(['some key of the cluster'], 'test'), 1_000)

t.test("both sides present a certificate, which must be valid for the peer's name", async (t) => {
  const [one, two] = [withCertificate('one'), withCertificate('two')]
  const { port, next } = await listen(t, one)
  const client = (await dial(t, two, port)) as TLSSocket
  const server = (await next()) as TLSSocket
  t.equal(client.getProtocol(), 'TLSv1.3')
  t.equal(one.rejectionReason(server), undefined)
  for (const name of ['127.0.0.2:9', 'two.example:9']) t.equal(one.rejectionReason(server, name), undefined, name)
  t.equal(one.rejectionReason(server, '127.0.0.1:9'), 'its certificate is not valid for the name 127.0.0.1:9')
  for (const name of ['127.0.0.1:9', '[::1]:9', 'localhost:9'])
    t.equal(two.rejectionReason(client, name), undefined, name)
  t.match(two.rejectionReason(client, 'localhost.evil:9'), /not valid/)
})

t.test('both sides reject a certificate from another CA', async (t) => {
  const { port, next } = await listen(t, withCertificate('one'))
  const trusting = withCertificate('stranger')
  t.type(await dial(t, trusting, port), TLSSocket, 'in TLS 1.3 the client finishes before the server verifies')
  t.match(await next(), /^certificate rejected: /)
  const elsewhere = withCertificate('stranger', 'elsewhere')
  const error = (await dial(t, elsewhere, port)) as NodeJS.ErrnoException
  t.match(elsewhere.explainError(error, false), /^certificate rejected: /)
  t.equal(await next(), 'aborted the TLS handshake')
})

t.test('NODE_TLS_REJECT_UNAUTHORIZED=0 does not disable certificate verification', async (t) => {
  unverified(t)
  const { port } = await listen(t, withCertificate('stranger', 'elsewhere'))
  t.match(await dial(t, withCertificate('one'), port), { code: 'SELF_SIGNED_CERT_IN_CHAIN' })
  t.type(await dial(t, withKey(), port), Error)
})

t.test('a client without a certificate is rejected, even if it has a network key', async (t) => {
  const { port, next } = await listen(t, withCertificate('one'))
  await secure(t, connect({ port, host: '127.0.0.1', rejectUnauthorized: false }))
  t.match(await next(), /^certificate rejected: /)
  t.type(await dial(t, withKey(), port), Error)
})

t.test('a connection survives certificate renewal, but not a change of CA', async (t) => {
  const ours = certificates('one')
  const authenticator = new CertificateAuthenticator(ours, 5_000)
  const { port, next } = await listen(t, authenticator)
  await dial(t, withCertificate('two'), port)
  const server = (await next()) as TLSSocket
  ours.replace(certificatesOf('one'))
  authenticator.renew()
  t.equal(authenticator.rejectionReason(server, '127.0.0.2:9'), undefined)
  ours.replace(certificatesOf('stranger', 'elsewhere'))
  authenticator.renew()
  t.equal(authenticator.rejectionReason(server, '127.0.0.2:9'), 'certificate from a previous authority')
  t.type(await dial(t, withCertificate('stranger', 'elsewhere'), port), TLSSocket)
  t.type(await next(), TLSSocket)
  t.throws(() => ours.replace(certificatesOf('two')), /not for 127\.0\.0\.1/)
})

t.test("tries a host's next address if the first refuses the connection", async (t) => {
  const { port, next } = await listen(t, withCertificate('one'))
  const client = (await dialSecond(t, withCertificate('one'), port)) as TLSSocket
  t.equal(client.encrypted, true)
  t.equal(client.remoteAddress, '127.0.0.1')
  t.equal(((await next()) as TLSSocket).encrypted, true)
})
