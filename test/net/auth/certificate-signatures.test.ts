import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { inspect } from 'node:util'
import t from 'tap'
import { hashBytes, saltBytes, maxSignatureBytes } from '../../../lib/gossip/signing/signature-provider.js'
import { Certificates } from '../../../lib/net/auth/certificates.js'
import { CertificateSignatures } from '../../../lib/net/auth/certificate-signatures.js'
import { certificatesOf } from '../../fixtures/tls.js'

const pem = (file: string): string =>
  readFileSync(join(import.meta.dirname, '../../fixtures/tls/signers', file), 'utf8')
const of = (name: string): Certificates =>
  new Certificates({ cert: pem(`${name}.pem`), key: pem(`${name}.key`), ca: pem('root.pem') }, '127.0.0.1')
const verifier = new CertificateSignatures(of('ec'))
const name = '127.0.0.1:9000'
const now = Date.now()
const year = 365 * 24 * 3_600_000
const statement = Buffer.from('whatever')

for (const kind of ['ed25519', 'ec', 'rsa']) {
  t.test(`signs and verifies with an ${kind} key`, async (t) => {
    const signer = new CertificateSignatures(of(kind)).signer()
    const signature = signer.sign(statement)
    t.ok(signature.length <= maxSignatureBytes)
    const verify = verifier.trust(signer.certificate, name, now)
    t.equal(verify?.(statement, signature), true)
    t.equal(verify?.(Buffer.from('anything'), signature), false)
    t.equal(verify?.(statement, signature.slice(1)), false)
    t.equal(verify?.(statement, new Uint8Array(0)), false)
    const other = new CertificateSignatures(of(kind === 'rsa' ? 'ec' : 'rsa')).signer()
    t.equal(verify?.(statement, other.sign(statement)), false)
  })
}

t.test('a certificate is trusted only for its own hosts, and only if it was valid when the peer started', async (t) => {
  const { certificate } = new CertificateSignatures(of('ed25519')).signer()
  const isTrusted = (who: string, since: number): boolean => verifier.trust(certificate, who, since) !== undefined
  t.ok(isTrusted('127.0.0.1:1', now))
  t.notOk(isTrusted('127.0.0.2:9000', now))
  t.notOk(isTrusted('localhost:9000', now))
  t.notOk(isTrusted('127.0.0.1', now), 'not a peer name')
  t.ok(isTrusted(name, now + 99 * year))
  t.notOk(isTrusted(name, now + 101 * year))
  t.notOk(isTrusted(name, now - 50 * year))
})

t.test('certificates from another issuer or for another purpose are rejected', async (t) => {
  const shown = (from: Certificates): Uint8Array => new CertificateSignatures(from).signer().certificate
  const elsewhere = new Certificates(certificatesOf('one'), '127.0.0.1')
  t.equal(verifier.trust(shown(elsewhere), name, now), undefined, 'another authority')
  t.equal(verifier.trust(shown(of('upstart')), name, now), undefined, 'issued by one that is no authority')
  t.equal(verifier.trust(shown(of('mail')), name, now), undefined, 'for mail')
  const chain = shown(of('ed25519'))
  const [alone] = [chain.subarray(0, 2 + Buffer.from(chain).readUInt16BE(0))]
  t.equal(verifier.trust(alone, name, now), undefined, 'without the intermediate certificate')
  t.type(verifier.trust(chain, name, now), 'function')
  for (let at = 0; at < 40; at++) {
    t.equal(verifier.trust(chain.subarray(0, at), name, now), undefined)
    t.doesNotThrow(() =>
      verifier.trust(
        chain.map((byte, i) => (i === at ? byte ^ 0x55 : byte)),
        name,
        now,
      ),
    )
  }
})

t.test('an existing signer keeps using the old key after the certificate is replaced', async (t) => {
  const certificates = of('ec')
  const signatures = new CertificateSignatures(certificates)
  const before = signatures.signer()
  certificates.replace({ cert: pem('rsa.pem'), key: pem('rsa.key'), ca: pem('root.pem') })
  t.equal(verifier.trust(before.certificate, name, now)?.(statement, before.sign(statement)), true)
  const after = signatures.signer()
  t.notSame(after.certificate, before.certificate)
  t.equal(verifier.trust(after.certificate, name, now)?.(statement, after.sign(statement)), true)
  t.notMatch(inspect(signatures, { depth: 9, showHidden: true }), /PRIVATE/)
})

t.test('hash() hashes the concatenation of its two inputs, and salt() returns random bytes', async (t) => {
  for (const length of [0, 1, 100, 4_096, 5_000]) {
    const bytes = Buffer.alloc(length + 10, 'x')
    const whole = verifier.hash(bytes, new Uint8Array(0))
    t.equal(whole.length, hashBytes)
    t.same(verifier.hash(bytes.subarray(0, 7), bytes.subarray(7)), whole)
    t.notSame(verifier.hash(bytes.subarray(0, 7), bytes.subarray(8)), whole)
  }
  t.equal(verifier.salt().length, saltBytes)
  t.notSame(verifier.salt(), verifier.salt())
})
