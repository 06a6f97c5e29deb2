/** Finds the web servers that listen on their own port, so that a signal doesn't cut off their requests. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { Server, ServerResponse } from 'node:http'
import type { Http2Server, Http2Session, Http2Stream, IncomingHttpHeaders } from 'node:http2'
import type { Socket } from 'node:net'
import { disableKeepAlive, isEventSourceRequest, isSocketIOPoll } from '../serving/server-requests.js'

type WebServer = Server | Http2Server

/** Doesn't wait for the open-ended requests of `EventSource` and Socket.IO clients, which reconnect. */
export class OwnPortServers {
  readonly #isPeerPort: (port: number | undefined) => boolean
  readonly #servers = new Set<WebServer>()
  readonly #sessions = new Set<Http2Session>()
  readonly #streams = new Set<Http2Stream>()
  /** The last unfinished response on each HTTP/1 connection. Any earlier ones finish before it. */
  readonly #responses = new Map<Socket, ServerResponse | undefined>()
  #isDraining = false
  #isClosing = false

  constructor(isPeerPort: (port: number | undefined) => boolean) {
    this.#isPeerPort = isPeerPort
  }

  get isBusy(): boolean {
    return this.#streams.size > 0 || [...this.#responses.values()].some(Boolean)
  }

  setTracking(isTracking: boolean): void {
    const update = isTracking ? subscribe : unsubscribe
    update('http.server.request.start', this.#onRequest)
    update('net.server.socket', this.#onSocket)
  }

  /** Starts responding with `Connection: close`. Idle connections stay open, because a request might be in flight. */
  drain(): void {
    this.#isDraining = true
    for (const response of this.#responses.values()) disableKeepAlive(response)
    // Node.js has no public API for finding the servers that haven't had a request yet.
    const handles = (process as { _getActiveHandles?(): object[] })._getActiveHandles?.() ?? []
    for (const each of handles) if (isWebServer(each)) this.#addServer(each)
  }

  stopAccepting(): void {
    this.#isClosing = true
    for (const server of this.#servers) if (!isHelper(server)) closePort(server)
    for (const session of this.#sessions) session.close()
  }

  /** A later request couldn't use the peer, so close idle connections, and ports that were opened in the meantime. */
  onGraceEnd(): void {
    if (!this.#isClosing) return
    this.stopAccepting()
    if (!this.isBusy) this.closeConnections()
  }

  closeConnections(): void {
    for (const server of this.#servers)
      if (!isHelper(server) && 'closeAllConnections' in server) server.closeAllConnections()
    for (const session of this.#sessions) session.destroy()
    // A helper's connections stay open, but must not keep the event loop busy.
    for (const socket of this.#responses.keys()) if (isHelper(Reflect.get(socket, 'server'))) socket.unref()
  }

  readonly #onRequest = (message: unknown): void => {
    const { server, socket, response } = message as { server: WebServer; socket: Socket; response: ServerResponse }
    if (this.#isPeerPort(socket.localPort)) return
    this.#addServer(server)
    if (this.#isDraining) disableKeepAlive(response)
    const { req } = response
    if (isEventSourceRequest(req.method, req.headers) || isSocketIOPoll(req)) return
    if (!this.#responses.has(socket)) socket.once('close', () => this.#responses.delete(socket))
    this.#responses.set(socket, response)
    response.once('close', () => this.#responses.get(socket) === response && this.#responses.set(socket, undefined))
  }

  /** Finds HTTP/2 servers, whose streams have no diagnostics channel in Node.js 20. */
  readonly #onSocket = (message: unknown): void => {
    const { server } = (message as { socket: { server?: object } }).socket
    if (server && 'updateSettings' in server) this.#addServer(server as Http2Server)
  }

  readonly #onStream = (stream: Http2Stream, headers: IncomingHttpHeaders): void => {
    if (stream.session !== undefined) addUntilClosed(this.#sessions, stream.session)
    // Defer closing, because the client may have sent more requests along with this one.
    if (this.#isClosing) setImmediate(() => stream.session?.close())
    if (!isEventSourceRequest(headers[':method'], headers)) addUntilClosed(this.#streams, stream)
  }

  #addServer(server: WebServer): void {
    if (this.#servers.has(server)) return
    addUntilClosed(this.#servers, server)
    if ('updateSettings' in server) server.on('stream', this.#onStream)
  }
}

function isWebServer(handle: object): handle is WebServer {
  return 'closeAllConnections' in handle || 'updateSettings' in handle
}

/** An `unref()`ed server stays open, because the program may need it until the exit. */
function isHelper(server: unknown): boolean {
  return (server as { _unref?: boolean } | null)?._unref === true
}

function addUntilClosed<T extends NodeJS.EventEmitter>(items: Set<T>, item: T): void {
  if (!items.has(item)) items.add(item.once('close', () => items.delete(item)))
}

/**
 * Stops a server from accepting connections. Node.js has no public API for only that: `close()` would also truncate
 * large responses, and make the program's own `close()` call fail.
 */
function closePort(server: WebServer): void {
  const handle = Reflect.get(server, '_handle') as { close(): void } | null | undefined
  if (!handle) return
  // The closed handle would make `address()` throw.
  const address = server.address()
  server.address = () => address
  handle.close()
}
