import type { Server as HTTPServer } from 'node:http'
import type { Server as HTTPSServer } from 'node:https'
import type { Http2SecureServer, Http2Session } from 'node:http2'
import type { AddressInfo, Socket } from 'node:net'
import { Server as TLSServer } from 'node:tls'
import { TelepathineError } from '../../common/errors.js'
import type { PortServer } from '../../net/transport.js'
import { FastifyApp } from './fastify.js'
import type { HTTPService } from './http.js'
import { RouteMount } from './mount.js'
import { isPortTakenInWorker } from './cluster-workers.js'
import { PortCloser } from '../shutdown/port-closer.js'
import { ServerClients } from './server-clients.js'
import { ServerRequests } from './server-requests.js'
import type { PeerPort } from '../port.js'
import type { ShutdownHooks } from '../shutdown/hooks.js'

/** A server that can share a peer's port. See `TelepathineOptions.server`. */
export type SharedServer = HTTPServer | HTTPSServer | Http2SecureServer

/** The server methods that have to be replaced because they assume that the server has its own port. */
type ReplacedMethods = Pick<HTTPServer, 'address' | 'close' | 'getConnections' | 'listen'>

/**
 * Wraps a user's server that shares a peer's port. The server never listens itself, so this class patches `listening`,
 * `address()`, `close()` and the connection methods to behave as if it did.
 */
export class UserServer implements PortServer {
  static readonly #instances = new WeakMap<SharedServer, UserServer>()
  readonly #isSecure: boolean
  readonly #server: SharedServer
  readonly #clients: ServerClients
  readonly #requests: ServerRequests
  /** The HTTP/2 sessions. They stay open while idle, so `close` must end them. */
  readonly #sessions = new Set<Http2Session>()
  readonly #fastify: FastifyApp | undefined
  /** The address of the shared port, or undefined if the port is closed or the server no longer accepts connections. */
  #address: AddressInfo | undefined
  /** Whether a peer is listening on behalf of this server, or is about to. */
  #isReserved = false
  /** Whether a shutdown has closed the server, in which case the program's own `close()` call must still succeed. */
  #isClosedByPeer = false
  #mount: RouteMount | undefined
  #portCloser: PortCloser | undefined

  /** Returns the single wrapper for a server, which is cached because another peer may reuse the server later. */
  static of(server: SharedServer): UserServer {
    let known = this.#instances.get(server)
    if (known === undefined) this.#instances.set(server, (known = new UserServer(server)))
    return known
  }

  private constructor(server: SharedServer) {
    this.#server = server
    this.#isSecure = server instanceof TLSServer
    this.#clients = new ServerClients(server as HTTPServer)
    this.#requests = new ServerRequests(server as HTTPServer, this.#isSecure, () => this.#portCloser?.onRequest())
    this.#fastify = FastifyApp.attach(server as HTTPServer, () => this.#address)
    if ('updateSettings' in server) server.on('session', (session) => this.#addSession(session))
    this.#replaceMethods()
  }

  /**
   * Reserves the server for a starting peer, and mounts the peer's routes under a path.
   *
   * @throws TelepathineError `ERR_OPTION` if the server is already listening or belongs to another peer
   */
  reserve(port: PeerPort, path = '', routes?: HTTPService): void {
    checkNotListening(this.#server)
    if (this.#isReserved) throw alreadyListeningError('option server')
    this.#isReserved = true
    this.#portCloser = PortCloser.of(port)
    if (routes === undefined) return
    this.#mount ??= new RouteMount(this.#server as HTTPServer, this.#isSecure, this.#requests)
    this.#mount.serve(path, routes)
  }

  opened(address: AddressInfo): void {
    this.#address = address
    this.#isReserved = true
    this.#isClosedByPeer = false
    this.#clients.open()
    this.#requests.open()
    // Emit `listening` as if the server had opened the port. Node.js also needs this event to enforce request timeouts.
    process.nextTick(() => this.#address === address && this.#server.emit('listening'))
    this.#fastify?.listen()
  }

  arrived(socket: Socket, stopWaiting: () => void): void {
    this.#clients.add(socket, stopWaiting)
  }

  forget(socket: Socket): void {
    this.#clients.remove(socket)
  }

  accept(socket: Socket): void {
    if (!this.#clients.admit(socket)) return this.#portCloser?.onRequest()
    this.#portCloser?.onConnection()
    applySocketSettings(this.#server, socket)
    this.#server.emit('connection', socket)
    // Resume only plain sockets, because a TLS server starts reading the socket itself.
    if (!this.#isSecure) socket.resume()
  }

  /** Closes each connection after its next response, so that its client can move to another process. */
  drain(): void {
    this.#requests.drain()
  }

  closed(): void {
    this.#requests.endDrain()
    this.#portCloser = undefined
    this.#address = undefined
    this.#isReserved = false
  }

  /** Releases the server after the port failed to open, and returns the error to report to the user. */
  onListenError(error: unknown): unknown {
    this.closed()
    if (!isPortTakenInWorker(error)) return error
    const rule = 'port must differ between the workers of node:cluster, because each of them is a peer'
    return new TelepathineError('ERR_OPTION', `${rule}: add cluster.worker.id to it`, { cause: error })
  }

  /**
   * Returns the server's shutdown hooks for a peer. They do nothing once that peer has stopped, because another peer
   * may be using the server by then.
   */
  shutdownHooks(port: PeerPort): ShutdownHooks {
    const server = this.#server as HTTPServer
    const requests = this.#requests
    const closer = PortCloser.of(port)
    return {
      hasAcceptedWork: () => port.isRunning && requests.hasUnanswered,
      stopAcceptingWork: () => {
        if (!port.isRunning) return
        this.#address = undefined
        if (this.#clients.count > 0) closer.onConnection()
        for (const session of this.#sessions) session.close()
        requests.close()
      },
      isBusy: () =>
        port.isRunning && closer.awaitsFirstRequests && (requests.hasUnusedSockets || this.#clients.hasUnidentified),
      hasWorkOutsideHandlers: () => port.isRunning && requests.count > 0,
      abortWork: () => {
        if (!port.isRunning) return
        this.#isClosedByPeer ||= this.#clients.isOpen
        if (this.#clients.isOpen) this.#close(() => (Object.getPrototypeOf(server) as HTTPServer).close.call(server))
        const { count } = requests
        const cause = `${port.name} stopped before its server had responded to all requests`
        const remedy =
          'raise the grace option of stop(). Before stopping, close long polls and streaming responses, and ' +
          'respond to new ones immediately, because their clients will retry'
        port.reporter.report({
          code: 'ERR_STOPPED',
          subject: 'server',
          cause,
          remedy,
          lossKind: 'requests',
          count,
        })
        requests.abort()
      },
    }
  }

  /** Closes the server but not the port, which belongs to the peer. */
  #close(close: () => void): void {
    this.#address = undefined
    for (const session of this.#sessions) session.close()
    this.#clients.close(close)
  }

  #addSession(session: Http2Session): void {
    if (this.#clients.isClosing) return session.close()
    this.#sessions.add(session)
    session.once('close', () => this.#sessions.delete(session))
  }

  #replaceMethods(): void {
    const server = this.#server as HTTPServer
    const { address, close, getConnections, listen } = server
    const prototype = Object.getPrototypeOf(server) as object
    const isListening = (): boolean => Reflect.get(prototype, 'listening', server) === true
    const replaced: ReplacedMethods = {
      address: () => this.#address ?? address.call(server),
      close: (done) => {
        if (this.#clients.isOpen && !isListening()) {
          if (typeof done === 'function') server.once('close', done)
          if ('closeIdleConnections' in server) server.closeIdleConnections()
          this.#close(() => close.call(server))
        } else if (this.#clients.isClosing && !isListening()) {
          // This is a repeated `close()` call. Don't forward it, because Node.js doesn't know about these connections
          // and would emit `close` immediately.
          server.once('close', done ?? (() => undefined))
        } else close.call(server, this.#isClosedByPeer ? () => done?.() : done)
        return server
      },
      getConnections: (report) => {
        const { count } = this.#clients
        return getConnections.call(server, (error, own) => report(error, own + count))
      },
      listen: (...options: unknown[]) => {
        if (this.#fastify?.interceptListen(options[0], options[1]) === true) return server
        if (this.#isReserved) throw alreadyListeningError('the server')
        return Reflect.apply(listen, server, options) as HTTPServer
      },
    }
    Object.assign(server, replaced)
    const { closeAllConnections } = server as Partial<HTTPServer>
    if (closeAllConnections !== undefined) {
      server.closeAllConnections = () => {
        this.#clients.closeUnidentified()
        closeAllConnections.call(server)
      }
    }
    // Replace `Symbol.asyncDispose` too, because on an HTTP/2 server it does nothing unless the server has its own
    // port.
    const dispose = server[Symbol.asyncDispose]
    server[Symbol.asyncDispose] = () =>
      this.#clients.isOpen ? new Promise((resolve) => server.close(() => resolve())) : dispose.call(server)
    Object.defineProperty(server, 'listening', {
      configurable: true,
      get: () => this.#address !== undefined || isListening(),
    })
  }
}

/** The fields in which a server keeps its options for new sockets. `keepAliveInitialDelay` is in seconds. */
interface SocketSettings {
  readonly allowHalfOpen: boolean
  readonly noDelay: boolean
  readonly keepAlive: boolean
  readonly keepAliveInitialDelay: number
  readonly highWaterMark: number
}

/** Configures a socket as the server would if it had accepted the connection itself. */
function applySocketSettings(server: SharedServer, socket: Socket): void {
  const { allowHalfOpen, noDelay, keepAlive, keepAliveInitialDelay, highWaterMark } = server as Partial<SocketSettings>
  Object.assign(socket, { server, allowHalfOpen: allowHalfOpen ?? !(server instanceof TLSServer) })
  if (noDelay === false) socket.setNoDelay(false)
  if (keepAlive === true) socket.setKeepAlive(true, (keepAliveInitialDelay ?? 0) * 1_000)
  if (highWaterMark === undefined || highWaterMark === socket.writableHighWaterMark) return
  // Streams have no public API for changing `highWaterMark`.
  for (const state of ['_readableState', '_writableState']) {
    Object.assign(Reflect.get(socket, state) as object, { highWaterMark })
  }
}

/** @throws TelepathineError `ERR_OPTION` if the server is already listening */
export function checkNotListening(server: SharedServer): void {
  if (server.listening) throw alreadyListeningError('option server')
}

function alreadyListeningError(what: string): TelepathineError {
  const rule = 'must not be listening, because the peer listens on its behalf: remove its listen() call'
  return new TelepathineError('ERR_OPTION', `${what} ${rule}`)
}
