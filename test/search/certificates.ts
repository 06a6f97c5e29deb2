/** Certificates for simulated peers. Fixed Ed25519 keys keep runs reproducible, and no `openssl` is needed. */
import { createPrivateKey, createPublicKey, hash, sign, X509Certificate, type KeyObject } from 'node:crypto'
import type { CertificateOptions } from '../../lib/net/auth/certificates.js'

const tags = {
  boolean: 0x01,
  integer: 0x02,
  bits: 0x03,
  octets: 0x04,
  oid: 0x06,
  text: 0x0c,
  shortTime: 0x17,
  time: 0x18,
  sequence: 0x30,
  set: 0x31,
  ipAddress: 0x87,
  version: 0xa0,
  extensions: 0xa3,
}
const oids = { ed25519: '2b6570', commonName: '550403', subjectAltName: '551d11', basicConstraints: '551d13' }

const algorithm = der('sequence', oid('ed25519'))
const authority = 'authority'
const ca = issueCertificate(authority, 'basicConstraints', der('boolean', [0xff]))

/** Returns the `tls` option for the peer with this IPv4 address. */
export function createTLSOptions(host: string): CertificateOptions {
  const cert = issueCertificate(host, 'subjectAltName', der('ipAddress', host.split('.').map(Number)))
  return { cert, key: derivePrivateKey(host).export({ type: 'pkcs8', format: 'pem' }), ca }
}

/**
 * Issues an X.509 certificate (RFC 5280) with one extension. It never expires, so it is valid despite any clock skew.
 */
function issueCertificate(subject: string, extension: keyof typeof oids, value: Buffer): string {
  const body = der(
    'sequence',
    der('version', der('integer', [2])),
    der('integer', [1]),
    algorithm,
    encodeName(authority),
    der('sequence', der('shortTime', '700101000000Z'), der('time', '99991231235959Z')),
    encodeName(subject),
    createPublicKey(derivePrivateKey(subject)).export({ type: 'spki', format: 'der' }),
    der('extensions', der('sequence', der('sequence', oid(extension), der('octets', der('sequence', value))))),
  )
  const signature = der('bits', [0], sign(undefined, body, derivePrivateKey(authority)))
  return new X509Certificate(der('sequence', body, algorithm, signature)).toString()
}

function derivePrivateKey(name: string): KeyObject {
  const secret = der('octets', hash('sha256', name, 'buffer'))
  const key = der('sequence', der('integer', [0]), algorithm, der('octets', secret))
  return createPrivateKey({ key, type: 'pkcs8', format: 'der' })
}

function encodeName(name: string): Buffer {
  return der('sequence', der('set', der('sequence', oid('commonName'), der('text', name))))
}

function oid(name: keyof typeof oids): Buffer {
  return der('oid', Buffer.from(oids[name], 'hex'))
}

function der(tag: keyof typeof tags, ...parts: (Buffer | string | number[])[]): Buffer {
  const content = Buffer.concat(parts.map((part) => Buffer.from(part)))
  const { length } = content
  const size = length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff]
  return Buffer.concat([Buffer.from([tags[tag], ...size]), content])
}
