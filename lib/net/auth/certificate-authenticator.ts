import { X509Certificate } from 'node:crypto'
import type { Socket, TcpNetConnectOpts } from 'node:net'
import { connect, type TLSSocket } from 'node:tls'
import { parseAddress } from '../address/address.js'
import { type Authenticator, type HandshakeHandlers, strictTlsOptions, tlsErrorCode } from './authenticator.js'
import { type Certificates, isValidForHost } from './certificates.js'
import { TlsHandshakes } from '../tcp/handshakes.js'

/**
 * Authenticates peers with mutual TLS. A peer's certificate must come from the cluster's CA and be valid for the peer's
 * name.
 */
export class CertificateAuthenticator implements Authenticator {
  readonly #certificates: Certificates
  readonly #handshakes: TlsHandshakes
  /** The CA that was trusted when each connection was authenticated. */
  readonly #authorityBySocket = new WeakMap<Socket, string>()

  constructor(certificates: Certificates, handshakeMs: number) {
    this.#certificates = certificates
    // Let TLS accept any certificate and check the result in `accept`, because only there is the reason for a failure
    // available.
    const options = { requestCert: true, rejectUnauthorized: false, handshakeTimeout: handshakeMs }
    this.#handshakes = new TlsHandshakes({ ...certificates.context, ...options }, certificateErrorReason)
  }

  dial(where: TcpNetConnectOpts): TLSSocket {
    // Skip the hostname check here, because the peer's name arrives only after the handshake, in its hello message.
    // `rejectionReason` checks it against the certificate then.
    const tls = connect({
      ...this.#certificates.context,
      ...where,
      ...strictTlsOptions,
      checkServerIdentity: () => undefined,
    })
    this.#authorityBySocket.set(tls, this.#certificates.authority)
    return tls
  }

  /** Always true, because a ClientHello looks the same whether or not the client has a certificate. */
  isPeerHello(): boolean {
    return true
  }

  accept(socket: Socket, handlers: HandshakeHandlers): void {
    this.#handshakes.start(socket, {
      accepted: (tls) => {
        if (tls.authorized) {
          this.#authorityBySocket.set(tls, this.#certificates.authority)
          handlers.accepted(tls)
        } else {
          tls.destroy()
          handlers.rejected(certificateErrorReason(String(tls.authorizationError)), 'security')
        }
      },
      rejected: (reason, code) => handlers.rejected(reason, code),
    })
  }

  renew(): void {
    this.#handshakes.renew(this.#certificates.context)
  }

  rejectionReason(socket: TLSSocket, name?: string): string | undefined {
    if (this.#authorityBySocket.get(socket) !== this.#certificates.authority)
      return 'certificate from a previous authority'
    if (name === undefined) return undefined
    // Avoid `getPeerX509Certificate`, because on the dialing side, Node.js 20 returns its result only once.
    const { raw } = socket.getPeerCertificate() as { raw?: Buffer }
    if (raw !== undefined && isValidForHost(new X509Certificate(raw), parseAddress(name).host)) return undefined
    return `its certificate is not valid for the name ${name}`
  }

  explainError(error: NodeJS.ErrnoException, established: boolean): string | undefined {
    const code = tlsErrorCode(error)
    return code !== undefined && established ? `corrupt TLS data: ${code}` : code && certificateErrorReason(code)
  }
}

function certificateErrorReason(code: string): string {
  return `certificate rejected: ${code}`
}
