import { constants } from 'node:crypto'
import type { Socket, TcpNetConnectOpts } from 'node:net'
import { connect, createSecureContext, type SecureContextOptions, type TLSSocket } from 'node:tls'
import { type Authenticator, type HandshakeHandlers, strictTlsOptions, tlsErrorCode } from './authenticator.js'
import { offersNetworkKey } from './client-hello.js'
import { TlsHandshakes } from '../tcp/handshakes.js'
import type { Keyring, NetworkKey } from './keyring.js'

/**
 * TLS 1.3 with an external pre-shared key and no certificates. OpenSSL combines the key with an ephemeral exchange
 * (`psk_dhe_ke`, its default), which gives forward secrecy: a key that leaks later does not decrypt recorded traffic.
 */
const tlsOptions: SecureContextOptions = {
  minVersion: 'TLSv1.3',
  maxVersion: 'TLSv1.3',
  // OpenSSL accepts a key from `pskCallback` only with cipher suites that use SHA-256.
  ciphers: 'TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256',
  // Don't trust any certificates, not even those from the system's CAs.
  ca: [],
  // Disable session tickets, so that a session can't be resumed after its key has been replaced.
  secureOptions: constants.SSL_OP_NO_TICKET,
}

const noCommonKeyReason = 'no network key in common'

/** Accepts peers that have one of the cluster's pre-shared keys. */
export class KeyAuthenticator implements Authenticator {
  readonly isPeerHello = offersNetworkKey
  readonly #keyring: Keyring
  readonly #context = createSecureContext(tlsOptions)
  readonly #handshakes: TlsHandshakes
  /** The key that authenticated each connection. */
  readonly #keyBySocket = new WeakMap<Socket, NetworkKey>()

  constructor(keyring: Keyring, handshakeMs: number) {
    this.#keyring = keyring
    const pskCallback = (socket: TLSSocket, identity: string): NodeJS.ArrayBufferView | null => {
      const key = keyring.identified(identity)
      if (key === undefined) return null
      this.#keyBySocket.set(socket, key)
      return key.connections.export()
    }
    const options = { ...tlsOptions, pskCallback, handshakeTimeout: handshakeMs }
    this.#handshakes = new TlsHandshakes(options, () => noCommonKeyReason)
  }

  dial(where: TcpNetConnectOpts): TLSSocket {
    const key = this.#keyring.first
    const tls = connect({
      ...where,
      ...strictTlsOptions,
      secureContext: this.#context,
      pskCallback: () => ({ psk: key.connections.export(), identity: key.identity }),
      // Always fail, because this is called only if the server presents a certificate instead of using the pre-shared
      // key.
      checkServerIdentity: () => new Error(noCommonKeyReason),
    })
    this.#keyBySocket.set(tls, key)
    return tls
  }

  accept(socket: Socket, handlers: HandshakeHandlers): void {
    this.#handshakes.start(socket, handlers)
  }

  renew(): void {
    // There is nothing to update, because each handshake reads the current keyring.
  }

  rejectionReason(socket: TLSSocket): string | undefined {
    // OpenSSL reports a handshake with a pre-shared key as a resumed session.
    const key = socket.isSessionReused() ? this.#keyBySocket.get(socket) : undefined
    if (key === undefined) return noCommonKeyReason
    return this.#keyring.find(key.id) === undefined ? 'its network key was replaced' : undefined
  }

  explainError(error: NodeJS.ErrnoException, established: boolean): string | undefined {
    const code = tlsErrorCode(error)
    return code !== undefined && established ? `corrupt TLS data: ${code}` : code && noCommonKeyReason
  }
}
