import type { Socket } from 'node:net'
import type { RejectionCode, RejectionReason } from '../../common/pure/rejection-code.js'
import { formatAddress, remoteHost } from '../address/address.js'
import type { Authenticator } from '../auth/authenticator.js'
import { offersNetworkKey } from '../auth/client-hello.js'
import { ConnectionLimit, type ConnectionPermit } from './connection-limit.js'
import type { SocketLimits } from '../limits.js'
import { preamble, type SniffedProtocol, sniffProtocol, sniffSharedPort } from './sniff.js'
import type { PortServer } from '../transport.js'

/** Receives connections from an {@link Acceptor} once their protocol is known. */
export interface AcceptorHandlers {
  /**
   * Takes over a paused socket that speaks the peer protocol, with all its bytes still unread. The handler must call
   * `onHello` when the peer's hello message arrives.
   */
  peer(socket: Socket, onHello: () => void): void
  /** Takes over an HTTP connection. See {@link TransportHandlers.http}. */
  http: ((socket: Socket, head: Uint8Array) => void) | undefined
  /** If set, receives all non-peer connections, and `http` is never called. */
  server?: PortServer | undefined
  /** Reports a connection that was rejected and closed. */
  rejected(from: string, reason: string, code: RejectionCode): void
}

/** Receives the result of reading the first bytes of a connection. The socket is paused. */
interface DetectionHandlers<P> {
  detected(protocol: P, head: Buffer): void
  /** Called if the first bytes don't arrive in time, or if the acceptor closes first. */
  undecided(head: Buffer, cause: AbandonReason): void
}

/** Why the acceptor has stopped waiting for a connection's first bytes. */
type AbandonReason = 'late' | 'closing'

const protocolRejections: Record<SniffedProtocol, RejectionReason> = {
  peer: { code: 'security', reason: 'unencrypted connection without a key' },
  tls: { code: 'security', reason: 'uses TLS, but this peer has no key' },
  http: { code: 'protocol', reason: 'uses HTTP' },
  unknown: { code: 'protocol', reason: 'not a peer' },
}

const emptyBuffer = Buffer.alloc(0)
const ignore = (): void => undefined

/**
 * Accepts incoming connections: enforces the connection limit, detects the protocol from the first bytes, and passes
 * the socket to the authenticator, the peer protocol or the HTTP server.
 */
export class Acceptor {
  readonly #limits: SocketLimits
  readonly #authenticator: Authenticator | undefined
  readonly #handlers: AcceptorHandlers
  readonly #connectionLimit: ConnectionLimit
  /**
   * Sockets whose protocol is still unknown or whose TLS handshake is unfinished. Each maps to a cleanup function that
   * runs if the acceptor closes.
   */
  readonly #pendingSockets = new Map<Socket, () => void>()
  readonly #httpSockets = new Set<Socket>()

  /** @param authenticator if set, must authenticate every non-HTTP connection */
  constructor(limits: SocketLimits, authenticator: Authenticator | undefined, handlers: AcceptorHandlers) {
    this.#limits = limits
    this.#authenticator = authenticator
    this.#handlers = handlers
    this.#connectionLimit = new ConnectionLimit(limits)
  }

  /** Whether any accepted connection is still in protocol detection or its TLS handshake. */
  get hasPending(): boolean {
    return this.#pendingSockets.size > 0
  }

  accept(socket: Socket): void {
    const { server } = this.#handlers
    if (server !== undefined) return this.#detectOnSharedPort(socket, server)
    const permit = this.#admit(socket)
    if (permit === undefined) return
    this.#detectProtocol(socket, sniffProtocol, {
      detected: (protocol, head) => this.#route(socket, permit, protocol, head),
      undecided: (head, cause) => this.#closeUnidentified(socket, head, cause),
    })
  }

  /**
   * Detects the protocol on a port that is shared with the user's server. Only peers count toward the connection
   * limits, because that server can have many clients, which can stay silent for a long time.
   */
  #detectOnSharedPort(socket: Socket, server: PortServer): void {
    const isPeer = (hello: Uint8Array) => (this.#authenticator?.isPeerHello ?? offersNetworkKey)(hello)
    const serve = (head: Buffer): void => {
      if (socket.destroyed) return
      // Remove our `error` listener, because the user's server handles this socket's errors from now on.
      socket.off('error', ignore)
      if (head.length > 0) socket.unshift(head)
      server.accept(socket)
    }
    const stopWaiting = this.#detectProtocol(socket, (bytes) => sniffSharedPort(bytes, isPeer), {
      detected: (protocol, head) => {
        if (protocol === 'client') return serve(head)
        server.forget(socket)
        socket.setKeepAlive(true, this.#limits.idleTimeoutMs)
        const permit = this.#admit(socket)
        if (permit !== undefined) this.#route(socket, permit, protocol, head)
      },
      undecided: (head, cause) => {
        if (head[0] === preamble[0]) this.#closeUnidentified(socket, head, cause)
        else serve(head)
      },
    })
    server.arrived(socket, stopWaiting)
  }

  /** Counts a connection toward the limits. If a limit is reached, it rejects the connection and returns undefined. */
  #admit(socket: Socket): ConnectionPermit | undefined {
    const { remoteAddress } = socket
    if (remoteAddress === undefined) {
      // The remote end has closed the connection already.
      socket.destroy()
      return undefined
    }
    const evict = (): void =>
      this.#reject(socket, 'slow to send its hello while the connection limit was reached', 'slow')
    const permit = this.#connectionLimit.acquire(remoteHost(remoteAddress), evict)
    if (typeof permit !== 'string') {
      socket.on('close', permit.release)
      return permit
    }
    this.#reject(socket, permit, 'limit:connections')
    return undefined
  }

  #route(socket: Socket, permit: ConnectionPermit, protocol: SniffedProtocol, head: Buffer): void {
    if (protocol === 'http' && this.#handlers.http !== undefined) {
      this.#httpSockets.add(socket)
      socket.on('close', () => this.#httpSockets.delete(socket))
      this.#handlers.http(socket, head)
    } else if (protocol === 'tls' && this.#authenticator !== undefined) {
      socket.unshift(head)
      this.#authenticate(this.#authenticator, socket, permit)
    } else if (protocol === 'peer' && this.#authenticator === undefined) {
      socket.unshift(head)
      this.#handlers.peer(socket, permit.markIdentified)
    } else {
      const { reason, code } = protocolRejections[protocol]
      this.#reject(socket, reason, code)
    }
  }

  #authenticate(authenticator: Authenticator, socket: Socket, permit: ConnectionPermit): void {
    this.#pendingSockets.set(socket, () => socket.destroy())
    authenticator.accept(socket, {
      accepted: (tls) => {
        this.#pendingSockets.delete(socket)
        this.#handlers.peer(tls, permit.markIdentified)
      },
      rejected: (reason, code) => this.#pendingSockets.has(socket) && this.#reject(socket, reason, code),
    })
    socket.on('close', () => this.#pendingSockets.delete(socket))
  }

  /**
   * Closes the connections that haven't reached a handler yet. On a shared port, any that might be from clients are
   * passed to the user's server instead.
   */
  close(): void {
    for (const end of this.#pendingSockets.values()) end()
  }

  /** Closes the connections that speak HTTP. */
  closeHTTP(): void {
    for (const socket of this.#httpSockets) socket.destroy()
  }

  /** Reads from a socket until its first bytes identify the protocol. Returns a function that ends the wait early. */
  #detectProtocol<P>(
    socket: Socket,
    find: (bytes: Uint8Array) => P | undefined,
    handlers: DetectionHandlers<P>,
  ): () => void {
    let head: Buffer = emptyBuffer
    let isWaiting = true
    const data = (bytes: Buffer): void => {
      head = head.length === 0 ? bytes : Buffer.concat([head, bytes])
      const protocol = find(head)
      if (protocol === undefined) return
      stop()
      socket.pause()
      handlers.detected(protocol, head)
    }
    const end = (): void => void socket.destroy()
    const abandon = (cause: AbandonReason): void => {
      stop()
      socket.pause()
      handlers.undecided(head, cause)
    }
    const stopWaiting = (): void => {
      if (isWaiting) abandon('late')
    }
    // After a stall, bytes that arrived in time may still be unread, so let the event loop read them first.
    const timer = setTimeout(() => setImmediate(stopWaiting), this.#limits.helloTimeoutMs).unref()
    const stop = (): void => {
      isWaiting = false
      this.#pendingSockets.delete(socket)
      clearTimeout(timer)
      socket.off('data', data).off('end', end).off('close', stop)
    }
    this.#pendingSockets.set(socket, () => abandon('closing'))
    socket.on('data', data).on('end', end).on('close', stop)
    // Without this listener, an error would crash the process if it occurred before the next handler adds its own.
    socket.on('error', ignore)
    return stopWaiting
  }

  /**
   * Closes an unidentified connection. Silent ones aren't reported, because port scans and health checks connect
   * without sending anything.
   */
  #closeUnidentified(socket: Socket, head: Buffer, cause: AbandonReason): void {
    if (head.length > 0 && cause === 'late')
      this.#reject(socket, `no hello within ${this.#limits.helloTimeoutMs} ms`, 'slow')
    else socket.destroy()
  }

  #reject(socket: Socket, reason: string, code: RejectionCode): void {
    const from = formatAddress(remoteHost(socket.remoteAddress), socket.remotePort ?? 0)
    this.#pendingSockets.delete(socket)
    socket.destroy()
    this.#handlers.rejected(from, reason, code)
  }
}
