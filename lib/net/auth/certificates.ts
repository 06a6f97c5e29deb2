import { constants, createPrivateKey, X509Certificate, type KeyObject } from 'node:crypto'
import { createSecureContext, type SecureContextOptions } from 'node:tls'
import { TelepathineError } from '../../common/errors.js'
import { maxCertificateBytes } from '../../gossip/signing/signature-provider.js'
import { ipFamily } from '../address/address.js'
import { findChainError } from './chain.js'

/** A peer's certificate, private key and trusted certificate authority (CA), in PEM format. */
export interface CertificateOptions {
  /** The peer's certificate in PEM format, followed by any intermediates. It must be valid for the peer's address. */
  readonly cert: string | Uint8Array
  /** The private key for `cert`, in PEM format. */
  readonly key: string | Uint8Array
  /** The cluster's CA certificate in PEM format. It can contain several certificates during a CA rotation. */
  readonly ca: string | Uint8Array
}

/** A peer's certificates. Logging this object doesn't reveal the private key. */
export class Certificates {
  /** The peer's address. With `address: 'auto'`, it is undefined until it has been detected. */
  #address: string | undefined
  #leaf!: X509Certificate
  #context!: SecureContextOptions
  #authorityId = ''
  #authorities: readonly X509Certificate[] = []
  #chain: Uint8Array = new Uint8Array(0)
  #key!: KeyObject

  /** @throws Error if the certificates are invalid; the message contains no secrets */
  constructor(options: CertificateOptions, address: string | undefined) {
    this.#address = address
    this.replace(options)
  }

  /**
   * Sets the address that the peer detected for itself.
   *
   * @throws A `TelepathineError` with code `ERR_OPTION` if the certificate isn't valid for that address.
   */
  assign(address: string): void {
    if (!isValidForHost(this.#leaf, address)) {
      throw new TelepathineError(
        'ERR_OPTION',
        `option tls: ${hostMismatchMessage(this.#leaf, address)}, which address auto found`,
      )
    }
    this.#address = address
  }

  /** Replaces all certificates. If the new ones are invalid, throws like the constructor and keeps the old ones. */
  replace(options: CertificateOptions): void {
    const [cert, key, ca] = [options.cert, options.key, options.ca].map((pem) => Buffer.from(pem))
    const leaf = new X509Certificate(cert!)
    if (this.#address !== undefined && !isValidForHost(leaf, this.#address))
      throw new Error(hostMismatchMessage(leaf, this.#address))
    const authorities = splitPEM(ca!)
    if (!authorities.some((each) => each.ca)) throw new Error("ca is not a certificate authority's certificate")
    const chain = packChain(splitPEM(cert!))
    if (chain.length > maxCertificateBytes) {
      throw new Error(`cert with its intermediates must be at most ${maxCertificateBytes} bytes, got ${chain.length}`)
    }
    // Disable session tickets, so that a session can't be resumed after its CA has been replaced.
    const secureOptions = constants.SSL_OP_NO_TICKET
    const context = { cert, key, ca, minVersion: 'TLSv1.3', maxVersion: 'TLSv1.3', secureOptions } as const
    // This throws if the key doesn't match, or if OpenSSL rejects the certificates for another reason.
    createSecureContext(context)
    this.#leaf = leaf
    this.#context = context
    this.#authorityId = ca!.toString('base64')
    this.#authorities = authorities
    this.#chain = chain
    this.#key = createPrivateKey(key!)
  }

  /**
   * Like {@link Certificates.replace}, but also throws if peers with the same CAs would reject the new certificate.
   *
   * @internal
   */
  renew(options: CertificateOptions, wall: number): void {
    const next = new Certificates(options, this.#address)
    // A certificate that has just been issued might not be valid yet if the CA's clock is ahead.
    const reason = next.invalidReason(wall + maxClockSkewMs) && next.invalidReason(wall)
    if (reason !== undefined) throw new Error(reason)
    this.replace(options)
  }

  /**
   * Explains why peers with the same CAs would reject the certificate at the given Unix time, or returns undefined if
   * no reason is known.
   *
   * @internal
   */
  invalidReason(atMs: number): string | undefined {
    return findChainError(splitPEM(this.#context.cert as Buffer), this.#authorities, atMs)
  }

  /** The secure context options to pass to `node:tls`. */
  get context(): SecureContextOptions {
    return this.#context
  }

  /** An identifier for the trusted CAs, which changes whenever they do. */
  get authority(): string {
    return this.#authorityId
  }

  /** The trusted CA certificates. */
  get authorities(): readonly X509Certificate[] {
    return this.#authorities
  }

  /** The peer's certificate and its intermediates as sent to other peers: each DER-encoded and length-prefixed. */
  get chain(): Uint8Array {
    return this.#chain
  }

  /** The certificate's private key. */
  get key(): KeyObject {
    return this.#key
  }
}

const maxClockSkewMs = 300_000

function hostMismatchMessage(certificate: X509Certificate, address: string): string {
  return `cert is valid for ${certificate.subjectAltName ?? 'no host'}, not for ${address}`
}

/** Splits PEM data into its certificates. Any other input is parsed as a single certificate. */
function splitPEM(pem: Buffer): X509Certificate[] {
  const texts = pem.toString('latin1').match(/-----BEGIN CERTIFICATE-----[^]*?-----END CERTIFICATE-----/g)
  return (texts ?? [pem]).map((text) => new X509Certificate(text))
}

function packChain(chain: readonly X509Certificate[]): Uint8Array {
  const parts = chain.flatMap(({ raw }) => {
    const length = Buffer.alloc(2)
    length.writeUInt16BE(raw.length)
    return [length, raw]
  })
  return Buffer.concat(parts)
}

export function isValidForHost(certificate: X509Certificate, host: string): boolean {
  if (ipFamily(host) !== 0) return certificate.checkIP(host) !== undefined
  return certificate.checkHost(host, { subject: 'never' }) !== undefined
}
