import type { Socket, TcpNetConnectOpts } from 'node:net'
import type { TLSSocket } from 'node:tls'
import type { RejectionCause } from '../../common/pure/rejection-cause.js'

/**
 * Authenticates the connections of a closed cluster. All of them use TLS 1.3, in both directions.
 * Implementations: `key-authenticator.ts` (pre-shared keys) and `certificate-authenticator.ts`.
 */
export interface Authenticator {
  /**
   * Dials. `tls.connect` must open the TCP connection itself. Wrapped around a socket that still tries several
   * addresses, it keeps the first one. If that address refuses, Node.js 20 crashes with a segmentation fault.
   */
  dial(where: TcpNetConnectOpts): TLSSocket
  /** Whether a ClientHello may come from a peer, on a port with other TLS clients; see `sniffShared`. */
  readonly isPeerHello: (hello: Uint8Array) => boolean | undefined
  /** Starts the server side of the handshake. The client's first bytes must be at the front of the socket. */
  accept(socket: Socket, handlers: HandshakeHandlers): void
  /**
   * Returns why a connection is not authentic after the TLS handshake, or does not match the peer's `name`; undefined
   * if all is well. Called again for open connections when keys or certificates are replaced.
   */
  rejectionReason(socket: TLSSocket, name?: string): string | undefined
  /**
   * Explains an error to the operator; undefined if the network failed, not TLS.
   * @param established whether the error came after the peer's hello
   */
  explainError(error: NodeJS.ErrnoException, established: boolean): string | undefined
  /** Uses the replaced keys or certificates for new handshakes. */
  renew(): void
}

/** Receives the result of a handshake on an incoming connection. */
export interface HandshakeHandlers {
  accepted(socket: TLSSocket): void
  rejected(reason: string, cause: RejectionCause): void
}

/** Options for every dial: by default, NODE_TLS_REJECT_UNAUTHORIZED in the environment can disable verification. */
export const strictTlsOptions = { rejectUnauthorized: true } as const

/** Returns the code of a TLS error; undefined for a system error. Only TLS codes have an underscore, except `EAI_*`. */
export function tlsErrorCode(error: NodeJS.ErrnoException): string | undefined {
  const code = error.code ?? ''
  return code.includes('_') && !code.startsWith('EAI_') ? code : undefined
}
