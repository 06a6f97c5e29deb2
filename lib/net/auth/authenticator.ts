import type { Socket, TcpNetConnectOpts } from 'node:net'
import type { TLSSocket } from 'node:tls'
import type { RejectionCode } from '../../common/pure/rejection-code.js'

/**
 * Authenticates the incoming and outgoing connections of a secured cluster, all of which use TLS 1.3. It is implemented
 * by `key-authenticator.ts` (pre-shared keys) and `certificate-authenticator.ts`.
 */
export interface Authenticator {
  /**
   * Opens a TLS connection. `tls.connect` must open the TCP connection itself. If it wraps a socket that is still
   * trying several addresses, it sticks to the first one, and Node.js 20 segfaults if that address refuses the
   * connection.
   */
  dial(where: TcpNetConnectOpts): TLSSocket
  /**
   * Whether a ClientHello might be from a peer, on a port that is shared with other TLS clients. See `sniffSharedPort`.
   */
  readonly isPeerHello: (hello: Uint8Array) => boolean | undefined
  /** Starts the server side of the handshake. Any bytes already read must have been put back with `unshift`. */
  accept(socket: Socket, handlers: HandshakeHandlers): void
  /**
   * Checks that a connection is authenticated after the TLS handshake and matches the peer's `name`. Returns the reason
   * to reject it, or undefined if it is valid. Open connections are checked again when keys or certificates are
   * replaced.
   */
  rejectionReason(socket: TLSSocket, name?: string): string | undefined
  /**
   * Returns an explanation of a TLS error for the operator, or undefined for a network error.
   * @param established whether the error occurred after the peer's hello message arrived
   */
  explainError(error: NodeJS.ErrnoException, established: boolean): string | undefined
  /** Starts using the new keys or certificates for handshakes, after they have been replaced. */
  renew(): void
}

/** Receives the result of a handshake on an incoming connection. */
export interface HandshakeHandlers {
  accepted(socket: TLSSocket): void
  rejected(reason: string, code: RejectionCode): void
}

/**
 * Options for every outgoing TLS connection. Without them, the `NODE_TLS_REJECT_UNAUTHORIZED` environment variable
 * could disable verification.
 */
export const strictTlsOptions = { rejectUnauthorized: true } as const

/**
 * Returns the code of a TLS error, or undefined for a system error. TLS error codes contain an underscore, whereas
 * system error codes other than `EAI_*` don't.
 */
export function tlsErrorCode(error: NodeJS.ErrnoException): string | undefined {
  const code = error.code ?? ''
  return code.includes('_') && !code.startsWith('EAI_') ? code : undefined
}
