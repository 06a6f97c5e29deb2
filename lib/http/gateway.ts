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
import { checkSentPath } from './sent-path.js'
import { parseParameters } from './validation.js'

const log = createDebug('telepathine:http')

/** Options for a {@link Gateway}. */
export interface GatewayOptions extends GuardOptions {
  readonly routes: RouteTable
  /** The path prefix under which the routes are mounted, without a trailing slash. By default, there is no prefix. */
  readonly path?: string
  /** Maximum size of a JSON request body, in bytes. */
  readonly maxBodyBytes: number
  /** Timeout for receiving the request headers. Defaults to 10 s. */
  readonly headersMs?: number
  /** WebSocket handlers, keyed by path. */
  readonly webSockets?: ReadonlyMap<string, UpgradeHandler>
  /**
   * How long a connection can be inactive before it is closed, unless it is waiting for a response. Defaults to 60 s.
   */
  readonly idleMs?: number
  /** Called just before a route handles a request. */
  readonly onRouteStart?: (route: Route, response: ServerResponse) => void
  /** Called if no route matches a request. It can throw an error that is more helpful than the default one. */
  readonly onUnmatched?: (path: string) => void
}

/**
 * Takes over the connection of a WebSocket request. If the handler throws, the error is sent as the HTTP response.
 *
 * The {@link Guard} has already checked the request's `Host` and `Origin` headers, but not its access token.
 */
export type UpgradeHandler = (request: IncomingMessage, socket: Socket, head: Buffer, guard: Guard) => void

/** Timeout for receiving an entire request. */
const requestTimeoutMs = 300_000
/** How often Node.js checks for requests that have timed out, unless `headersMs` is shorter. */
const timeoutCheckIntervalMs = 1_000
/**
 * How long a connection stays open between requests. This must exceed the idle timeout of load balancers, which
 * defaults to 60 s. If the peer closed the connection first, it could lose an in-flight request, and not every request
 * is safe to retry.
 */
const keepAliveTimeoutMs = 75_000
/** Maximum number of open connections. Each one can buffer `maxHeaderBytes` of headers plus a body. */
const maxConnections = 512
const maxHeaderBytes = 16_384
/**
 * How long to keep discarding the body of a rejected request. The client can only read the error response if the
 * connection stays open.
 */
const discardBodyTimeoutMs = 2_000

/** Default response headers, which prevent caching, framing and MIME sniffing. */
const headers: readonly (readonly [name: string, value: string])[] = [
  ['cache-control', 'no-store'],
  ['x-content-type-options', 'nosniff'],
  ['x-frame-options', 'DENY'],
  ['referrer-policy', 'no-referrer'],
  ['content-security-policy', "default-src 'none'; frame-ancestors 'none'"],
]

/**
 * A request class that ignores all protocol upgrades except WebSocket, as RFC 9110, section 7.8 allows. For example,
 * Java's HTTP client sends `Upgrade: h2c`. Node.js would otherwise treat that request as an upgrade, and leave its body
 * unread.
 */
class GatewayRequest extends IncomingMessage {
  /**
   * The backing field for `upgrade`. It uses `declare` because the `IncomingMessage` constructor sets `upgrade`, and a
   * field initializer would then overwrite the value.
   */
  declare private hasUpgrade: boolean

  get upgrade(): boolean {
    return this.hasUpgrade && this.headers.upgrade?.toLowerCase() === 'websocket'
  }

  set upgrade(hasUpgrade: boolean) {
    this.hasUpgrade = hasUpgrade
  }
}

/**
 * Serves HTTP on connections that were accepted on the peer's port. Each request passes the access checks of a
 * {@link Guard}, is validated, and is then dispatched to a route. Errors are sent as a status code with the body
 * `{ "error": { "code", "message" } }`.
 */
export class Gateway {
  readonly #options: GatewayOptions
  readonly #guard: Guard
  readonly #server: Server
  readonly #sockets = new Set<Socket>()
  /** Maps each connection that has a pending request to the response for its latest request. */
  readonly #pendingResponses = new Map<Socket, ServerResponse>()
  /** Pending responses on connections that belong to another HTTP server. */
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
      keepAliveTimeout: keepAliveTimeoutMs,
    }
    const respond = (request: IncomingMessage, response: ServerResponse): void =>
      void this.#handleRequest(request, response)
    const parts = { IncomingMessage: GatewayRequest, maxHeaderSize: maxHeaderBytes, noDelay: true }
    this.#server = createServer({ ...limits, ...parts }, respond)
    // By default, Node.js drops the headers after the first 1,000, which could include a proxy's forwarding header.
    this.#server.maxHeadersCount = 0
    // Defer 100 Continue until a route reads the body, so that it is only sent after the access checks have passed.
    this.#server.on('checkContinue', respond)
    this.#server.on('upgrade', (request, stream, head) => this.upgrade(request, stream as Socket, head))
    // On an idle timeout, keep a connection that is waiting for its task, because a task can take any length of time.
    // Close it if the client isn't reading the response, because the unsent data ties up memory.
    this.#server.timeout = idleMs
    this.#server.on('timeout', (socket: Socket) => {
      if (!this.#pendingResponses.has(socket) || socket.writableLength > 0) socket.destroy()
    })
    // This server never listens on a port, but Node.js only starts enforcing request timeouts after this event.
    this.#server.emit('listening')
  }

  /** Serves a connection. `head` contains the bytes that were already read from it. */
  accept(socket: Socket, head: Uint8Array = new Uint8Array(0)): void {
    if (this.#sockets.size >= maxConnections) {
      this.#server.closeIdleConnections()
      // Remove the destroyed sockets now, because their 'close' events fire later.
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

  /** Returns the latest unfinished response on each open connection. */
  pendingResponses(): ServerResponse[] {
    return [...this.#pendingResponses].flatMap(([socket, response]) => (socket.destroyed ? [] : response))
  }

  /** Handles a request that another HTTP server received. That server continues to own the connection. */
  handle(request: IncomingMessage, response: ServerResponse): void {
    // HTTP/2 uses `:authority` instead of `Host`.
    request.headers.host ??= request.headers[':authority'] as string | undefined
    this.#externalResponses.add(response)
    response.on('close', () => this.#externalResponses.delete(response))
    void this.#handleRequest(request, response)
  }

  /**
   * Closes each connection after its next response. Idle connections stay open, because a load balancer might be about
   * to send a request, which would fail if the connection closed.
   */
  drain(): void {
    this.#isDraining = true
    for (const response of this.pendingResponses()) if (!response.headersSent) response.shouldKeepAlive = false
  }

  /**
   * Closes all connections, giving pending requests `lingerMs` to finish. New requests get a 503 even after this
   * resolves, so that a load balancer retries them on another peer.
   */
  async close(lingerMs: number): Promise<void> {
    this.#isClosing = true
    // This closes idle connections and stops Node's request timeout checks. The server never listened on a port, so the
    // callback ignores the resulting "not running" error.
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

  /** Handles a WebSocket upgrade request received by this server or another one. */
  upgrade(request: IncomingMessage, stream: Socket, head: Buffer): void {
    // If the body is incomplete, Node.js 26 passes a wrapper stream that lacks the socket's methods.
    const { socket } = request
    const handler = this.#options.webSockets?.get(this.#stripPrefix(parseTarget(request)?.path) ?? '')
    // Node.js has detached its parser, so neither a body nor another request can be read from this connection.
    const response = new ServerResponse(request)
    response.shouldKeepAlive = false
    // Node.js has removed its own error listener, and an unhandled 'error' event would crash the process.
    if (!this.#sockets.has(stream)) stream.on('error', (error) => log('connection: %s', error.message))
    try {
      response.assignSocket(socket)
    } catch {
      // The socket is still in use by an earlier, pipelined request. Finish that response, then close the connection so
      // that the client retries the upgrade.
      const previous = this.#pendingResponses.get(socket)
      if (previous === undefined) socket.destroySoon()
      else previous.on('close', () => socket.destroySoon())
      return
    }
    response.on('finish', () => socket.destroySoon())
    void this.#handleRequest(request, response, () => {
      if (request.headers['transfer-encoding'] !== undefined || Number(request.headers['content-length'] ?? 0) > 0) {
        throw new HTTPError(400, 'ERR_OPTION', 'a WebSocket request must not have a body')
      }
      if (!handler) return this.#routeRequest(request, response)
      this.#guard.checkHostAndOrigin(request)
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

  async #handleRequest(
    request: IncomingMessage,
    response: ServerResponse,
    respond: () => void | Promise<void> = () => this.#routeRequest(request, response),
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

  async #routeRequest(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { routes, maxBodyBytes } = this.#options
    const target = parseTarget(request)
    const routePath = this.#stripPrefix(target?.path)
    if (routePath === '') return this.#redirectToTrailingSlash(response)
    const match = routes.find(request.method ?? '', routePath ?? '')
    if (!('route' in match && match.route.anyHost)) this.#guard.checkHostAndOrigin(request)
    if (target === undefined) {
      throw new HTTPError(400, 'ERR_OPTION', `the request target must be a path, got ${JSON.stringify(request.url)}`)
    }
    const { path, query } = target
    checkSentPath(routes, request, match)
    if ('route' in match) {
      this.#guard.checkAccess(request, match.route)
      const values = parseParameters(match.route, query, request.headers)
      this.#options.onRouteStart?.(match.route, response)
      const parameters = { path: match.parameters, values, root: this.#options.path }
      return match.route.handler(new Exchange(request, response, parameters, maxBodyBytes))
    }
    this.#options.onUnmatched?.(routePath ?? '')
    if (match.allowed.length === 0) throw new HTTPError(404, 'ERR_KEY', `there is no route ${path}`)
    const allow = match.allowed.join(', ')
    throw new HTTPError(405, 'ERR_OPTION', `the method must be one of ${allow}, got ${request.method}`, { allow })
  }

  /** Removes the mount prefix from a path. Returns undefined if the path is outside the prefix. */
  #stripPrefix(path: string | undefined): string | undefined {
    const { path: root = '' } = this.#options
    return path === root || path?.startsWith(`${root}/`) ? path.slice(root.length) : undefined
  }

  /** Redirects to add a trailing slash, which the dashboard's relative URLs need in order to resolve correctly. */
  #redirectToTrailingSlash(response: ServerResponse): void {
    const name = this.#options.path?.replace(/.*\//, '')
    response.writeHead(308, { location: `./${name}/` }).end()
  }

  #sendError(request: IncomingMessage, response: ServerResponse, error: unknown): void {
    const { status, body, headers: more } = toHTTPError(error)
    log('%s %s: %d %s', request.method, request.url, status, error)
    if (response.headersSent || response.destroyed) return void response.destroy()
    // A connection with an unread request body can't be reused.
    const closing = request.complete ? {} : { connection: 'close' }
    const text = `${toJSON({ error: body })}\n`
    const length = String(Buffer.byteLength(text))
    response.writeHead(status, { ...more, ...closing, 'content-type': 'application/json', 'content-length': length })
    if (request.complete) return void response.end(text)
    // Keep the connection open for a while, or a client that is still sending would lose the response.
    response.write(text)
    const end = (): void => void response.end()
    const timer = setTimeout(end, discardBodyTimeoutMs).unref()
    response.on('close', () => clearTimeout(timer))
    request.on('end', end).resume()
  }
}

/**
 * Splits the request URL into a path and a query string. If the URL is absolute (RFC 9112, 3.2.2), its host overrides
 * the `Host` header.
 *
 * This can't use `URL`, which would resolve `..` segments, because `..` is a valid key in a path such as `/state/..`.
 */
function parseTarget(request: IncomingMessage): { readonly path: string; readonly query: string } | undefined {
  const parts = /^(?:https?:\/\/([^/?#]+))?(\/[^?]*)?(?:\?(.*))?$/is.exec(request.url ?? '')
  const [, host, path, query = ''] = parts ?? []
  if (host !== undefined) request.headers.host = host
  return path === undefined && host === undefined ? undefined : { path: path ?? '/', query }
}
