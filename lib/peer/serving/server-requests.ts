import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { Http2Stream, ServerHttp2Stream, IncomingHttpHeaders } from 'node:http2'
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'

const requestEvents = new Set(['request', 'checkContinue', 'checkExpectation'])

/**
 * Tracks the in-flight requests of a user's server, so that shutdown can wait for them.
 *
 * It wraps `emit` instead of adding listeners, because frameworks remove and count listeners. It also closes idle
 * connections itself, because Node.js treats a connection as idle as soon as `end()` is called, and would truncate a
 * large response.
 */
export class ServerRequests {
  /** The open responses on each HTTP/1 connection. An idle or upgraded connection has none. */
  readonly #responses = new Map<Socket, Set<ServerResponse>>()
  /** Responses from the peer's own routes. The peer's HTTP layer decides whether shutdown waits for them. */
  readonly #peerResponses = new WeakSet<ServerResponse>()
  readonly #streams = new Set<Http2Stream>()
  /** The HTTP/2 streams of `EventSource` clients, which shutdown doesn't wait for. */
  readonly #eventSourceStreams = new Set<Http2Stream>()
  /** The TCP sockets that have yet to carry their first request. */
  readonly #unusedSockets = new Set<Socket>()
  #isDraining = false
  #isClosing = false

  /** @param onRequest called for each request and upgrade that isn't for the peer's own routes */
  constructor(server: Server, isSecure: boolean, onRequest: () => void) {
    const connection = isSecure ? 'secureConnection' : 'connection'
    const emit: (name: string, ...values: unknown[]) => boolean = server.emit.bind(server)
    server.emit = (name: string, ...values: unknown[]) => {
      if (name === 'connection' && !this.#responses.has(values[0] as Socket)) this.#addUnusedSocket(values[0] as Socket)
      if (requestEvents.has(name)) {
        onRequest()
        this.#addResponse(values[1] as ServerResponse)
      } else if (name === connection) this.#addConnection(values[0] as Socket)
      else if (name === 'stream') {
        onRequest()
        this.#addStream(values[0] as Http2Stream, values[1] as IncomingHttpHeaders)
      } else if (name === 'upgrade' || name === 'connect') {
        onRequest()
        this.markUsed((values[0] as IncomingMessage | undefined)?.socket)
      }
      return emit(name, ...values)
    }
  }

  /** Whether any connection has yet to send its first request, which might already be in flight. */
  get hasUnusedSockets(): boolean {
    return this.#unusedSockets.size > 0
  }

  /** The number of open requests, excluding `EventSource` requests and HTTP/1 requests for the peer's own routes. */
  get count(): number {
    let count = this.#streams.size
    for (const responses of this.#responses.values()) count += this.#countUserResponses(responses)
    return count
  }

  /** Whether a request in {@link count} is waiting for its response to start, apart from Socket.IO's polls. */
  get hasUnanswered(): boolean {
    const responses = [...this.#responses.values()].flatMap((each) => [...each])
    return (
      responses.some((each) => !each.headersSent && !this.#peerResponses.has(each) && !isSocketIOPoll(each.req)) ||
      [...this.#streams].some((each) => !(each as ServerHttp2Stream).headersSent)
    )
  }

  /** Tracks a response from the peer's own routes, so that its connection stays open. */
  addPeerResponse(response: ServerResponse): void {
    this.#peerResponses.add(response)
    this.#addResponse(response)
  }

  /** Records that a connection has carried a request. */
  markUsed(socket: Socket | undefined): void {
    if (socket && this.#unusedSockets.size > 0) this.#unusedSockets.delete(getTCPSocket(socket))
  }

  open(): void {
    this.#isClosing = false
  }

  /** Starts responding with `Connection: close`. Idle connections stay open, because a request might be in flight. */
  drain(): void {
    this.#isDraining = true
    for (const responses of this.#responses.values()) disableKeepAlive([...responses].at(-1))
  }

  endDrain(): void {
    this.#isDraining = false
  }

  /** Closes the idle and upgraded connections, and every other connection after its last response. */
  close(): void {
    this.#isClosing = true
    // Wait two event loop iterations, so that requests that have already arrived are read, and other layers can send
    // their last packets.
    setImmediate(() =>
      setImmediate(() => {
        for (const socket of this.#responses.keys()) this.#closeIfIdle(socket)
        for (const stream of this.#eventSourceStreams) stream.destroy()
      }),
    )
  }

  /** Aborts in-flight requests, and destroys connections whose clients have stopped reading. */
  abort(): void {
    for (const each of [...this.#streams, ...this.#eventSourceStreams]) each.destroy()
    for (const [socket, responses] of this.#responses) {
      if (this.#countUserResponses(responses) > 0) socket.destroy()
      else if (responses.size === 0) setImmediate(() => socket.destroy())
    }
  }

  #addUnusedSocket(socket: Socket): void {
    this.#unusedSockets.add(socket)
    socket.once('close', () => this.#unusedSockets.delete(socket))
  }

  #addConnection(socket: Socket): void {
    // An HTTP/2 session closes its own connection.
    if ((socket as TLSSocket).alpnProtocol === 'h2' || this.#responses.has(socket)) return
    this.#responses.set(socket, new Set())
    socket.once('close', () => this.#responses.delete(socket))
  }

  #addResponse(response: ServerResponse): void {
    // Test tools emit requests that have no connection.
    const socket = (response as Partial<ServerResponse> | undefined)?.req?.socket
    this.markUsed(socket)
    const responses = socket && this.#responses.get(socket)
    if (
      socket === undefined ||
      responses === undefined ||
      isEventSourceRequest(response.req.method, response.req.headers)
    )
      return
    responses.add(response)
    if (this.#isDraining || this.#isClosing) disableKeepAlive(response)
    response.on('close', () => {
      responses.delete(response)
      this.#closeIfIdle(socket)
    })
  }

  #addStream(stream: Http2Stream, headers: IncomingHttpHeaders): void {
    const streams = isEventSourceRequest(headers[':method'], headers) ? this.#eventSourceStreams : this.#streams
    const { session } = stream
    this.markUsed(session?.socket)
    // Defer closing, because the client may have sent more requests along with this one.
    if (this.#isClosing) setImmediate(() => session?.close())
    streams.add(stream)
    stream.once('close', () => streams.delete(stream))
  }

  #closeIfIdle(socket: Socket): void {
    if (!this.#isClosing || this.#unusedSockets.has(getTCPSocket(socket))) return
    if (this.#responses.get(socket)?.size === 0) socket.destroySoon()
  }

  #countUserResponses(responses: ReadonlySet<ServerResponse>): number {
    return responses.size === 0 ? 0 : [...responses].filter((response) => !this.#peerResponses.has(response)).length
  }
}

/** Returns the TCP socket underlying a TLS socket. Node.js has no public API for this. */
function getTCPSocket(socket: Socket): Socket {
  return (Reflect.get(socket, '_parent') as Socket | null | undefined) ?? socket
}

/**
 * Whether a request is from an `EventSource`. Shutdown doesn't wait for these, because the response never ends and the
 * client reconnects automatically.
 */
export function isEventSourceRequest(method: string | undefined, { accept }: IncomingHttpHeaders): boolean {
  return method === 'GET' && accept === 'text/event-stream'
}

/** Prevents the client from sending another request on the connection. */
export function disableKeepAlive(response: ServerResponse | undefined): void {
  if (response?.headersSent === false) response.shouldKeepAlive = false
}

export function isSocketIOPoll({ method, url = '' }: IncomingMessage): boolean {
  return method === 'GET' && /[?&]EIO=\d&transport=polling\b/.test(url)
}
