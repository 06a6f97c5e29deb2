import type { BorrowedBytes } from '../../common/pure/borrowed.js'

/**
 * The cryptographic operations that the host provides for log signatures. Only clusters with certificates have a
 * provider, and logs are unsigned without one. See `log-signature.ts`.
 */
export interface SignatureProvider {
  /** Returns a signer for the current certificate and key. An incarnation keeps the signer that it started with. */
  signer(): Signer
  /**
   * Validates untrusted bytes as a certificate, and returns a verifier for it.
   *
   * @returns undefined if no trusted CA signed it, if it is for another name, or if it wasn't valid when the
   *   incarnation started
   */
  trust(certificate: Uint8Array, name: string, incarnation: number): Verifier | undefined
  /**
   * Whether the current certificate is valid at this Unix time, and was issued by a different CA than `certificate`.
   */
  hasNewAuthority?(certificate: Uint8Array, wallMs: number): boolean
  /** Returns a collision-resistant hash of `head` followed by `rest`. The hash is `hashBytes` long. */
  readonly hash: (head: BorrowedBytes, rest: Uint8Array) => Uint8Array
  /** Returns `saltBytes` unpredictable bytes. */
  salt(): Uint8Array
}

/** Signs for one incarnation of the local peer. */
export interface Signer {
  /** The local peer's certificate, in the format that `trust` accepts. At most `maxCertificateBytes` long. */
  readonly certificate: Uint8Array
  /** Returns a signature of at most `maxSignatureBytes`. */
  sign(statement: Uint8Array): Uint8Array
}

/** Whether the owner of a certificate has signed a statement. */
export type Verifier = (statement: Uint8Array, signature: Uint8Array) => boolean

export const hashBytes = 16
export const saltBytes = 16
export const maxCertificateBytes = 8 << 10
export const maxSignatureBytes = 1 << 10
