import type { BorrowedBytes } from '../../common/pure/borrowed.js'

/**
 * Cryptography that log signatures need from the host. Only clusters with certificates have one; other logs are not
 * signed. See `log-signature.ts`.
 */
export interface SignatureProvider {
  /** Signs with the current certificate and key. An incarnation keeps the signer it began with. */
  signer(): Signer
  /**
   * Checks any bytes as a certificate.
   *
   * @returns undefined if no authority signed it, if it is for another name, or if it was not valid when the
   * incarnation began
   */
  trust(certificate: Uint8Array, name: string, incarnation: number): Verifier | undefined
  /** Whether the current certificate is valid at this unix time, and has another authority than `certificate`. */
  hasNewAuthority?(certificate: Uint8Array, wallMs: number): boolean
  /** Collision-resistant hash of `head` followed by `rest`: `hashBytes` long. */
  readonly hash: (head: BorrowedBytes, rest: Uint8Array) => Uint8Array
  /** `saltBytes` unpredictable bytes. */
  salt(): Uint8Array
}

/** Signs for one incarnation of the local peer. */
export interface Signer {
  /** The own certificate, in the format that `trust` checks. At most `certificateBytesMax`. */
  readonly certificate: Uint8Array
  /** At most `signatureBytesMax`. */
  sign(statement: Uint8Array): Uint8Array
}

/** Whether the owner of a certificate has signed a statement. */
export type Verifier = (statement: Uint8Array, signature: Uint8Array) => boolean

export const hashBytes = 16
export const saltBytes = 16
export const maxCertificateBytes = 8 << 10
export const maxSignatureBytes = 1 << 10
