import { createServer, IncomingMessage, ServerResponse, type Server } from 'node:http'
import type { Socket } from 'node:net'
import { refSystemTimers } from '../common/async/timers.js'
import { deferred, raceTimeout } from '../common/async/wait.js'
import { createDebug } from '../common/debug.js'
import { toHTTPError, HTTPError } from './errors.js'
import { Exchange } from './exchange.js'
import { Guard, type GuardOptions } from './guard.js'
import { toJSON } from './json.js'
import type { Route, RouteTable } from './routes.js'

const log = createDebug('telepathine:http')

/** Settings of a {@link Gateway}. */
export interface GatewayOptions extends GuardOptions {
  readonly routes: RouteTable
  /** Where the routes begin, without a slash at the end. Default: at the root. */
  readonly path?: string
  /** Largest JSON body. */
  readonly maxBodyBytes: number
  /** Time to receive the headers of a request. Default 10 s. */
  readonly headersMs?: number
  /** Handlers of WebSockets by path. */
  readonly webSockets?: ReadonlyMap<string, UpgradeHandler>
  /** Time without progress after which a connection is closed. Default 60 s. */
  readonly idleMs?: number
  /** Called when a route is about to answer a request. */
  readonly onRouteStart?: (route: Route, response: ServerResponse) => void
}

/**
 * Takes over the connection of a WebSocket request. An error that it throws becomes the answer.
 *
 * The guard has checked where the request comes from, but not its token.
 */
export type UpgradeHandler = (request: IncomingMessage, socket: Socket, head: Buffer, guard: Guard) => void

/** Time to receive a whole request. */
const requestTimeoutMs = 300_000
/** Interval of the search for slow requests, unless `headersMs` is shorter. */
const timeoutCheckIntervalMs = 1_000
/**
 * Time that an idle connection stays open. It must be longer than in load balancers, which default to 60 s. If the peer
 * closed first, it could lose a request that is on its way, and a balancer cannot safely repeat every request.
 */
const keepAliveMs = 75_000
/** Open connections. Each can take `headBytesMax` and a body. */
const maxConnections = 512
const maxHeaderBytes = 16_384
/** Time to discard the rest of a refused request. The client can read the answer only if the connection stays open. */
const discardBodyTimeoutMs = 2_000

/** Default headers: clients must not cache, frame or reinterpret an answer. */
const headers: readonly (readonly [name: string, value: string])[] = [
  ['cache-control', 'no-store'],
  ['x-content-type-options', 'nosniff'],
  ['x-frame-options', 'DENY'],
  ['referrer-policy', 'no-referrer'],
  ['content-security-policy', "default-src 'none'; frame-ancestors 'none'"],
]

/**
 * A request that ignores all upgrades but WebSockets, as RFC 9110, 7.8 allows. Java's client sends `Upgrade: h2c`, for
 * example. Node.js would treat that as an upgrade and not read the body.
 */
class GatewayRequest extends IncomingMessage {
  /** The constructor of IncomingMessage sets `upgrade`, so an initialised field would overwrite this. */
  declare private hasUpgrade: boolean

  get upgrade(): boolean {
    return this.hasUpgrade && this.headers.upgrade?.toLowerCase() === 'websocket'
  }

  set upgrade(hasUpgrade: boolean) {
    this.hasUpgrade = hasUpgrade
  }
}

/**
 * Serves HTTP on connections that it receives from the peer's port. The guard checks each request, and a route answers
 * it. An error becomes a status and `{ "error": { "code", "message" } }`.
 */
export class Gateway {
  readonly #options: GatewayOptions
  readonly #guard: Guard
  readonly #server: Server
  readonly #sockets = new Set<Socket>()
  /** Connections with a pending request, and the response to the last one. */
  readonly #pendingResponses = new Map<Socket, ServerResponse>()
  /** Pending responses on connections of another server. */
  readonly #externalResponses = new Set<ServerResponse>()
  #isDraining = false
  #isClosing = false

  constructor(options: GatewayOptions) {
    this.#options = options
    this.#guard = new Guard(options)
    const { headersMs = 10_000, idleMs = 60_000 } = options
    const connectionsCheckingInterval = Math.min(timeoutCheckIntervalMs, headersMs)
    const limits = {
      headersTimeout: headersMs,
      requestTimeout: requestTimeoutMs,
      connectionsCheckingInterval,
      keepAliveTimeout: keepAliveMs,
    }
    const respond = (request: IncomingMessage, response: ServerResponse): void => void this.#serve(request, response)
    const parts = { IncomingMessage: GatewayRequest, maxHeaderSize: maxHeaderBytes, noDelay: true }
    this.#server = createServer({ ...limits, ...parts }, respond)
    // the exchange sends 100 Continue when a route reads the body, after the guard has accepted the request
    this.#server.on('checkContinue', respond)
    this.#server.on('upgrade', (request, stream, head) => this.upgrade(request, stream as Socket, head))
    // a task may take any time, but a client that does not read its answer holds memory
    this.#server.timeout = idleMs
    this.#server.on('timeout', (socket: Socket) => {
      if (!this.#pendingResponses.has(socket) || socket.writableLength > 0) socket.destroy()
    })
    // This server never listens itself. Without the event, Node.js would not search for slow requests.
    this.#server.emit('listening')
  }

  /** Serves a connection. `head` contains the bytes that were already read from it. */
  accept(socket: Socket, head: Uint8Array = new Uint8Array(0)): void {
    if (this.#sockets.size >= maxConnections) {
      this.#server.closeIdleConnections()
      // their 'close' events follow later
      for (const each of this.#sockets) if (each.destroyed) this.#sockets.delete(each)
    }
    if (this.#sockets.size >= maxConnections) return void socket.destroy()
    this.#sockets.add(socket)
    socket.on('close', () => this.#sockets.delete(socket))
    socket.on('error', (error) => log('connection: %s', error.message))
    if (head.length > 0) socket.unshift(head)
    this.#server.emit('connection', socket)
    socket.resume()
  }

  /** The last unfinished response of each open connection. */
  responses(): ServerResponse[] {
    return [...this.#pendingResponses].flatMap(([socket, response]) => (socket.destroyed ? [] : response))
  }

  /** Answers a request that another server has received. The connection stays with that server. */
  handle(request: IncomingMessage, response: ServerResponse): void {
    // HTTP/2 has another name for it
    request.headers.host ??= request.headers[':authority'] as string | undefined
    this.#externalResponses.add(response)
    response.on('close', () => this.#externalResponses.delete(response))
    void this.#serve(request, response)
  }

  /**
   * Closes each connection after its next answer. Idle connections stay open, because a load balancer may be sending a
   * request and would fail it if the connection closed.
   */
  drain(): void {
    this.#isDraining = true
    for (const response of this.responses()) if (!response.headersSent) response.shouldKeepAlive = false
  }

  /**
   * Closes all connections. Pending requests have `lingerMs` to finish. New ones get 503 even after this resolves, so
   * that a load balancer repeats them at another peer.
   */
  async close(lingerMs: number): Promise<void> {
    this.#isClosing = true
    // closes idle connections and ends the search for slow requests; the error is that it never listened
    this.#server.close(() => undefined)
    const allClosed = (): boolean => this.#sockets.size + this.#externalResponses.size === 0
    if (!allClosed()) {
      const { promise, resolve } = deferred()
      for (const each of [...this.#sockets, ...this.#externalResponses])
        each.on('close', () => allClosed() && resolve())
      await raceTimeout(refSystemTimers, lingerMs, promise)
    }
    for (const each of [...this.#sockets, ...this.#externalResponses]) each.destroy()
  }

  /** Answers a request for a WebSocket, which this server or another one has received. */
  upgrade(request: IncomingMessage, stream: Socket, head: Buffer): void {
    // while a body is incomplete, Node.js 26 passes a stream that wraps the socket and lacks its methods
    const { socket } = request
    const handler = this.#options.webSockets?.get(this.#stripPrefix(parseTarget(request)?.path) ?? '')
    // Node.js has detached its parser, so the connection can carry neither a body nor another request
    const response = new ServerResponse(request)
    response.shouldKeepAlive = false
    // Node.js has removed its own listener, and an error without one would end the process
    if (!this.#sockets.has(stream)) stream.on('error', (error) => log('connection: %s', error.message))
    try {
      response.assignSocket(socket)
    } catch {
      // a pipelined upgrade: finish the answer to the earlier request, and let the client try again
      const previous = this.#pendingResponses.get(socket)
      if (previous === undefined) socket.destroySoon()
      else previous.on('close', () => socket.destroySoon())
      return
    }
    response.on('finish', () => socket.destroySoon())
    void this.#serve(request, response, () => {
      if (request.headers['transfer-encoding'] !== undefined || Number(request.headers['content-length'] ?? 0) > 0) {
        throw new HTTPError(400, 'ERR_OPTION', 'a WebSocket request must not have a body')
      }
      if (!handler) return this.#route(request, response)
      this.#guard.checkSource(request)
      response.detachSocket(socket)
      this.#pendingResponses.delete(socket)
      try {
        return handler(request, socket, head, this.#guard)
      } catch (error) {
        response.assignSocket(socket)
        throw error
      }
    })
  }

  async #serve(
    request: IncomingMessage,
    response: ServerResponse,
    respond: () => void | Promise<void> = () => this.#route(request, response),
  ): Promise<void> {
    const { socket } = request
    this.#pendingResponses.set(socket, response)
    response.on('close', () => this.#pendingResponses.get(socket) === response && this.#pendingResponses.delete(socket))
    for (const [name, value] of headers) response.setHeader(name, value)
    if (this.#isDraining || this.#isClosing) response.setHeader('connection', 'close')
    try {
      if (this.#isClosing) throw new HTTPError(503, 'ERR_DRAINING', 'this peer is leaving', { 'retry-after': '1' })
      await respond()
    } catch (error) {
      this.#sendError(request, response, error)
    }
  }

  async #route(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { routes, maxBodyBytes } = this.#options
    const target = parseTarget(request)
    const routePath = this.#stripPrefix(target?.path)
    if (routePath === '') return this.#redirect(response)
    const match = routes.find(request.method ?? '', routePath ?? '')
    if (!('route' in match && match.route.anyHost)) this.#guard.checkSource(request)
    if (target === undefined) {
      throw new HTTPError(400, 'ERR_OPTION', `the request target must be a path, got ${JSON.stringify(request.url)}`)
    }
    const { path, query } = target
    if ('route' in match) {
      this.#guard.checkAccess(request, match.route)
      this.#options.onRouteStart?.(match.route, response)
      const parameters = { path: match.parameters, query: new URLSearchParams(query), root: this.#options.path }
      return match.route.handler(new Exchange(request, response, parameters, maxBodyBytes))
    }
    if (match.allowed.length === 0) throw new HTTPError(404, 'ERR_KEY', `there is no route ${path}`)
    const allow = match.allowed.join(', ')
    throw new HTTPError(405, 'ERR_OPTION', `the method must be one of ${allow}, got ${request.method}`, { allow })
  }

  /** The part of a path behind the one where the routes begin. Undefined if it is elsewhere. */
  #stripPrefix(path: string | undefined): string | undefined {
    const { path: root = '' } = this.#options
    return path === root || path?.startsWith(`${root}/`) ? path.slice(root.length) : undefined
  }

  /** Adds the slash without which the relative addresses in the dashboard lead elsewhere. */
  #redirect(response: ServerResponse): void {
    const name = this.#options.path?.replace(/.*\//, '')
    response.writeHead(308, { location: `./${name}/` }).end()
  }

  #sendError(request: IncomingMessage, response: ServerResponse, error: unknown): void {
    const { status, body, headers: more } = toHTTPError(error)
    log('%s %s: %d %s', request.method, request.url, status, error)
    if (response.headersSent || response.destroyed) return void response.destroy()
    // a connection with an unread body cannot be used again
    const closing = request.complete ? {} : { connection: 'close' }
    const text = `${toJSON({ error: body })}\n`
    const length = String(Buffer.byteLength(text))
    response.writeHead(status, { ...more, ...closing, 'content-type': 'application/json', 'content-length': length })
    if (request.complete) return void response.end(text)
    // a client that is still sending would lose the answer if the connection closed now
    response.write(text)
    const end = (): void => void response.end()
    const timer = setTimeout(end, discardBodyTimeoutMs).unref()
    response.on('close', () => clearTimeout(timer))
    request.on('end', end).resume()
  }
}

/**
 * Parses the target of a request. In an absolute URL (RFC 9112, 3.2.2), the host replaces the one in the header.
 *
 * `URL` is no help here: it resolves `..`, which is a valid key.
 */
function parseTarget(request: IncomingMessage): { readonly path: string; readonly query: string } | undefined {
  const parts = /^(?:https?:\/\/([^/?#]+))?(\/[^?]*)?(?:\?(.*))?$/is.exec(request.url ?? '')
  const [, host, path, query = ''] = parts ?? []
  if (host !== undefined) request.headers.host = host
  return path === undefined && host === undefined ? undefined : { path: path ?? '/', query }
}
