import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { Http2Stream, IncomingHttpHeaders } from 'node:http2'
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'

const requestEvents = new Set(['request', 'checkContinue', 'checkExpectation'])

/**
 * The open requests of a user's server, so that a stop can wait for them.
 *
 * It wraps `emit`, because frameworks remove and count listeners. It closes idle connections itself: Node.js treats a
 * connection as idle once `end()` was called, and would cut off a large answer.
 */
export class ServerRequests {
  /** The open responses on each connection of HTTP/1. An idle or upgraded connection has none. */
  readonly #responses = new Map<Socket, Set<ServerResponse>>()
  /** Responses of the peer's own routes. Their own layer decides whether a stop waits for them. */
  readonly #peerResponses = new WeakSet<ServerResponse>()
  readonly #streams = new Set<Http2Stream>()
  /** The streams of `EventSource` clients. */
  readonly #eventSourceStreams = new Set<Http2Stream>()
  /** The TCP sockets that have yet to carry their first request. */
  readonly #unusedSockets = new Set<Socket>()
  #isDraining = false
  #isClosing = false

  /** @param requested called for each request and upgrade that is not for the peer's own routes */
  constructor(server: Server, isSecure: boolean, onRequest: () => void) {
    const connection = isSecure ? 'secureConnection' : 'connection'
    const emit: (name: string, ...values: unknown[]) => boolean = server.emit.bind(server)
    server.emit = (name: string, ...values: unknown[]) => {
      if (name === 'connection' && !this.#responses.has(values[0] as Socket)) this.#addUnused(values[0] as Socket)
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

  /** Whether the first request of a connection may be on its way. */
  get hasUnused(): boolean {
    return this.#unusedSockets.size > 0
  }

  /** The number of open requests. */
  get count(): number {
    let count = this.#streams.size
    for (const responses of this.#responses.values()) count += this.#countUserResponses(responses)
    return count
  }

  /** Keeps the connection open for a response of the peer's own routes. */
  addPeerResponse(response: ServerResponse): void {
    this.#peerResponses.add(response)
    this.#addResponse(response)
  }

  /** A connection has carried a request. */
  markUsed(socket: Socket | undefined): void {
    if (socket && this.#unusedSockets.size > 0) this.#unusedSockets.delete(tcpSocketOf(socket))
  }

  open(): void {
    this.#isClosing = false
  }

  /** Answers with `Connection: close`. Idle connections stay open, because a request may be on its way. */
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
    // Waits two turns, so that requests that have arrived are read, and other layers can send their last packets.
    setImmediate(() =>
      setImmediate(() => {
        for (const socket of this.#responses.keys()) this.#closeIfIdle(socket)
        for (const stream of this.#eventSourceStreams) stream.destroy()
      }),
    )
  }

  /** Cuts off the open requests, and the connections whose clients do not read. */
  abort(): void {
    for (const each of [...this.#streams, ...this.#eventSourceStreams]) each.destroy()
    for (const [socket, responses] of this.#responses) {
      if (this.#countUserResponses(responses) > 0) socket.destroy()
      else if (responses.size === 0) setImmediate(() => socket.destroy())
    }
  }

  #addUnused(socket: Socket): void {
    this.#unusedSockets.add(socket)
    socket.once('close', () => this.#unusedSockets.delete(socket))
  }

  #addConnection(socket: Socket): void {
    // a session of HTTP/2 closes its connection itself
    if ((socket as TLSSocket).alpnProtocol === 'h2' || this.#responses.has(socket)) return
    this.#responses.set(socket, new Set())
    socket.once('close', () => this.#responses.delete(socket))
  }

  #addResponse(response: ServerResponse): void {
    // test tools emit requests that have no connection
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
    // The client may have sent further requests together with this one.
    if (this.#isClosing) setImmediate(() => session?.close())
    streams.add(stream)
    stream.once('close', () => streams.delete(stream))
  }

  #closeIfIdle(socket: Socket): void {
    if (!this.#isClosing || this.#unusedSockets.has(tcpSocketOf(socket))) return
    if (this.#responses.get(socket)?.size === 0) socket.destroySoon()
  }

  #countUserResponses(responses: ReadonlySet<ServerResponse>): number {
    return responses.size === 0 ? 0 : [...responses].filter((response) => !this.#peerResponses.has(response)).length
  }
}

/** Node.js has no public way from a TLS socket to the socket below it. */
function tcpSocketOf(socket: Socket): Socket {
  return (Reflect.get(socket, '_parent') as Socket | null | undefined) ?? socket
}

/** A response to an `EventSource` never ends, and its client reconnects. So a stop does not wait for it. */
function isEventSourceRequest(method: string | undefined, { accept }: IncomingHttpHeaders): boolean {
  return method === 'GET' && accept === 'text/event-stream'
}

/** Keeps the client from sending a further request on the connection. */
function disableKeepAlive(response: ServerResponse | undefined): void {
  if (response?.headersSent === false) response.shouldKeepAlive = false
}
