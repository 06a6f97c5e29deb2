import type { Socket } from 'node:net'
import { createServer, type SecureContextOptions, type Server, type TLSSocket, type TlsOptions } from 'node:tls'
import { type HandshakeHandlers, tlsErrorCode } from '../auth/authenticator.js'

/** Performs the server side of TLS handshakes, on sockets that a plain TCP server has accepted. */
export class TlsHandshakes {
  /** A TLS server that never listens. `start` passes connections to it. */
  readonly #server: Server
  /** Handshakes in progress, by remote address and port. */
  readonly #pendingHandshakes = new Map<string, HandshakeHandlers>()

  /** @param explain turns a TLS error code into a reason for the operator */
  constructor(options: TlsOptions, explain: (code: string) => string) {
    this.#server = createServer(options)
    this.#server.on('secureConnection', (socket) => this.#takeHandlers(socket)?.accepted(socket))
    this.#server.on('tlsClientError', (error, socket) => {
      const handlers = this.#takeHandlers(socket)
      socket.destroy()
      const code = tlsErrorCode(error)
      if (code === 'ERR_TLS_HANDSHAKE_TIMEOUT') handlers?.rejected('slow TLS handshake', 'slow')
      else if (code !== undefined) handlers?.rejected(explain(code), 'security')
    })
  }

  /** Starts a handshake. Any bytes already read must have been put back with `unshift`. */
  start(socket: Socket, handlers: HandshakeHandlers): void {
    const key = remoteAddressKey(socket)
    this.#pendingHandshakes.set(key, handlers)
    socket.on('close', () => {
      if (this.#pendingHandshakes.get(key) !== handlers) return
      this.#pendingHandshakes.delete(key)
      handlers.rejected('aborted the TLS handshake', 'security')
    })
    this.#server.emit('connection', socket)
  }

  /** Replaces the key, certificate and CA for future handshakes. */
  renew(options: SecureContextOptions): void {
    this.#server.setSecureContext(options)
  }

  #takeHandlers(socket: TLSSocket): HandshakeHandlers | undefined {
    const key = remoteAddressKey(socket)
    const handlers = this.#pendingHandshakes.get(key)
    this.#pendingHandshakes.delete(key)
    return handlers
  }
}

function remoteAddressKey(socket: Socket): string {
  return `${socket.remoteAddress} ${socket.remotePort}`
}
