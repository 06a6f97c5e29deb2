import { createHash, hash, randomBytes, sign, verify, X509Certificate, type KeyObject } from 'node:crypto'
import { type BorrowedBytes, asTransientBytes } from '../../common/pure/borrowed.js'
import {
  hashBytes,
  saltBytes,
  type SignatureProvider,
  type Signer,
  type Verifier,
} from '../../gossip/signing/signature-provider.js'
import { parseAddress } from '../address/address.js'
import { type Certificates, isValidForHost } from './certificates.js'
import { maxIntermediates, isValidAt, findCertificationPath, countTlsRoles } from './chain.js'

/** An incarnation is allowed to start this long before its certificate becomes valid, to allow for clock skew. */
const clockSkewAllowanceMs = 24 * 3_600_000
/** Up to this total length, concatenating two parts is cheaper than hashing them incrementally. */
const maxConcatBytes = 4_096

/** Signs logs with the private key of the peer's certificate, and verifies other signers against the cluster's CA. */
export class CertificateSignatures implements SignatureProvider {
  readonly #certificates: Certificates
  readonly #concatBuffer = Buffer.alloc(maxConcatBytes)

  constructor(certificates: Certificates) {
    this.#certificates = certificates
  }

  signer(): Signer {
    const { chain, key } = this.#certificates
    return { certificate: chain, sign: (statement) => sign(digestAlgorithmFor(key), statement, key) }
  }

  /**
   * Returns a signature verifier for a peer, or undefined if its certificate isn't trusted. The certificate must have
   * been valid when the incarnation started, but can expire or be replaced later.
   */
  trust(certificate: Uint8Array, name: string, incarnation: number): Verifier | undefined {
    try {
      const chain = unpackChain(certificate)
      const [own] = chain
      if (own === undefined || !isValidForHost(own, parseAddress(name).host)) return undefined
      if (countTlsRoles(own) === 0) return undefined
      const path = findCertificationPath(chain, this.#certificates.authorities)
      if (path?.certificates.every((each) => isValidAt(each, incarnation, clockSkewAllowanceMs)) !== true)
        return undefined
      const key = own.publicKey
      return (statement, signature) => verify(digestAlgorithmFor(key), statement, key, signature)
    } catch {
      return undefined
    }
  }

  hasNewAuthority(certificate: Uint8Array, wallMs: number): boolean {
    if (this.#certificates.invalidReason(wallMs) !== undefined) return false
    const { chain, authorities } = this.#certificates
    return (
      findCertificationPath(
        unpackChain(certificate),
        findCertificationPath(unpackChain(chain), authorities)?.issuers ?? [],
      ) === undefined
    )
  }

  /** Returns the first 16 bytes of the SHA-256 hash of both parts. */
  hash(head: BorrowedBytes, rest: Uint8Array): Uint8Array {
    const length = head.length + rest.length
    if (length > maxConcatBytes) {
      return createHash('sha256').update(asTransientBytes(head)).update(rest).digest().subarray(0, hashBytes)
    }
    this.#concatBuffer.set(head)
    this.#concatBuffer.set(rest, head.length)
    return hash('sha256', this.#concatBuffer.subarray(0, length), 'buffer').subarray(0, hashBytes)
  }

  salt(): Uint8Array {
    return randomBytes(saltBytes)
  }
}

/** Parses a chain of length-prefixed DER certificates, in the format of {@link Certificates.chain}. */
function unpackChain(bytes: Uint8Array): X509Certificate[] {
  const chain: X509Certificate[] = []
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  for (let at = 0; at < buffer.length && chain.length <= maxIntermediates;) {
    const end = at + 2 + buffer.readUInt16BE(at)
    chain.push(new X509Certificate(buffer.subarray(at + 2, end)))
    at = end
  }
  return chain
}

/** Returns the digest algorithm for a key, or undefined for Ed25519 and Ed448, which have one built in. */
function digestAlgorithmFor(key: KeyObject): string | undefined {
  return key.asymmetricKeyType === 'ed25519' || key.asymmetricKeyType === 'ed448' ? undefined : 'sha256'
}
