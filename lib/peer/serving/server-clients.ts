import type { Server } from 'node:http'
import type { BlockList, Socket } from 'node:net'
import { Server as TLSServer } from 'node:tls'

/** A peer sends its first bytes immediately, so a connection that is silent for this long is treated as a client. */
const detectionTimeoutMs = 250

/** The longest delay that `setTimeout` supports. */
const maxTimerDelayMs = 2 ** 31 - 1

/** Before Node.js 21, a `maxConnections` of 0 means no limit. */
const zeroMeansUnlimited = Number.parseInt(process.versions.node) < 21

/**
 * Tracks the connections of a user's server on a shared port. The server doesn't see a connection until its first bytes
 * show that it isn't from a peer, so this class enforces the server's limits until then.
 *
 * A silent connection can't simply be handed to the server, which would respond to a slow peer with status 400.
 */
export class ServerClients {
  readonly #server: Server
  /**
   * The connections that count toward `maxConnections`: those passed to the server, and those that have sent nothing
   * for `detectionTimeoutMs`.
   */
  readonly #clientSockets = new Set<Socket>()
  /** The connections that haven't been identified by their first bytes yet, and so might turn out to be from peers. */
  readonly #unidentifiedSockets = new Set<Socket>()
  /**
   * Connections that the server asked to close before it was known whether they came from peers. Each is destroyed as
   * soon as it is classified as a client.
   */
  readonly #pendingClose = new WeakSet<Socket>()
  readonly #timers = new Map<Socket, NodeJS.Timeout>()
  #isOpen = false
  /** Completes a pending `close` once the last connection is gone. */
  #onEmpty: (() => void) | undefined

  constructor(server: Server) {
    this.#server = server
  }

  /** Whether new clients are admitted. */
  get isOpen(): boolean {
    return this.#isOpen
  }

  /** Whether `close` is waiting for connections to end. */
  get isClosing(): boolean {
    return this.#onEmpty !== undefined
  }

  /** The number of connections that aren't known to be from peers, excluding those that are waiting to be closed. */
  get count(): number {
    let count = this.#clientSockets.size
    for (const socket of this.#unidentifiedSockets)
      if (!this.#clientSockets.has(socket) && !this.#pendingClose.has(socket)) count++
    return count
  }

  /** Whether any connection has yet to send its first bytes. */
  get hasUnidentified(): boolean {
    return this.#unidentifiedSockets.size > 0
  }

  open(): void {
    this.#isOpen = true
    this.#onEmpty = undefined
  }

  /**
   * Starts tracking a new connection, before it is known whether it comes from a client or a peer. See
   * `PortServer.arrived`.
   */
  add(socket: Socket, stopWaiting: () => void): void {
    this.#unidentifiedSockets.add(socket)
    socket.on('close', () => this.remove(socket))
    this.#setSocketTimer(socket, detectionTimeoutMs, () => {
      // Closing the server must not disconnect peers that are slow to send their first bytes.
      if (!this.#isOpen && !this.#pendingClose.has(socket)) return
      if (this.#tryAddClient(socket)) this.#startIdleTimeout(socket, stopWaiting)
    })
  }

  /** Stops tracking a connection that has closed or has turned out to be from a peer. */
  remove(socket: Socket): void {
    this.#unidentifiedSockets.delete(socket)
    this.#stopTimer(socket)
    if (this.#clientSockets.delete(socket) && this.#clientSockets.size === 0) this.#onEmpty?.()
  }

  /** Returns whether a non-peer connection should be passed to the server, and closes it if not. */
  admit(socket: Socket): boolean {
    this.#unidentifiedSockets.delete(socket)
    if (socket.bytesRead > 0) this.#stopTimer(socket)
    return this.#tryAddClient(socket)
  }

  /**
   * Closes the connections that haven't been passed to the server yet. Very new ones are closed later, and only if they
   * turn out not to be from peers.
   */
  closeUnidentified(): void {
    for (const socket of this.#unidentifiedSockets) {
      if (this.#clientSockets.has(socket)) socket.destroy()
      else this.#pendingClose.add(socket)
    }
  }

  /** Stops admitting clients, and calls `onEmpty` when the last one has disconnected. */
  close(onEmpty: () => void): void {
    this.#isOpen = false
    this.closeUnidentified()
    // Browsers open connections in advance. Node.js treats those as busy and would wait for them.
    for (const socket of this.#clientSockets) if (socket.bytesRead === 0) socket.destroy()
    this.#onEmpty = () => {
      this.#onEmpty = undefined
      onEmpty()
    }
    if (this.#clientSockets.size === 0) this.#onEmpty()
  }

  /** Counts a connection as a client. Closes it and returns false if the server would have rejected it. */
  #tryAddClient(socket: Socket): boolean {
    if (this.#clientSockets.has(socket)) return true
    if (!this.#isOpen || this.#pendingClose.has(socket) || this.#isBlocked(socket)) {
      socket.destroy()
    } else if (this.#isFull()) {
      const { localAddress, localPort, localFamily, remoteAddress, remotePort, remoteFamily } = socket
      socket.destroy()
      this.#server.emit('drop', { localAddress, localPort, localFamily, remoteAddress, remotePort, remoteFamily })
    } else {
      this.#clientSockets.add(socket)
    }
    return this.#clientSockets.has(socket)
  }

  #isFull(): boolean {
    const max = (this.#server.maxConnections as number | null | undefined) ?? Infinity
    return this.#clientSockets.size >= max && !(zeroMeansUnlimited && !max)
  }

  #isBlocked(socket: Socket): boolean {
    const { blockList } = this.#server as { blockList?: BlockList }
    if (!blockList || socket.remoteAddress === undefined) return false
    return blockList.check(socket.remoteAddress, socket.remoteFamily === 'IPv6' ? 'ipv6' : 'ipv4')
  }

  /**
   * Enforces the server's shortest timeout, measured from when the connection arrived. The server's own timers don't
   * start until it receives the connection.
   */
  #startIdleTimeout(socket: Socket, stopWaiting: () => void): void {
    const [first] = serverTimeouts(this.#server, socket)
      .filter(({ ms }) => ms > 0)
      .toSorted((a, b) => a.ms - b.ms)
    if (first === undefined || first.ms > maxTimerDelayMs) return
    this.#setSocketTimer(socket, Math.max(0, first.ms - detectionTimeoutMs), () => {
      stopWaiting()
      if (!socket.destroyed && socket.bytesRead === 0) first.expire()
    })
  }

  #setSocketTimer(socket: Socket, ms: number, run: () => void): void {
    // After a stall, bytes that arrived in time may still be unread, so let the event loop read them first.
    const timer = setTimeout(
      () =>
        setImmediate(() => {
          if (this.#timers.delete(socket) && !socket.destroyed) run()
        }),
      ms,
    )
    this.#timers.set(socket, timer.unref())
  }

  #stopTimer(socket: Socket): void {
    clearTimeout(this.#timers.get(socket))
    this.#timers.delete(socket)
  }
}

/**
 * Returns the server's timeouts for a silent connection, each with the action that Node.js takes. 0 means no timeout.
 */
function serverTimeouts(server: Server, socket: Socket): { ms: number; expire: () => void }[] {
  if (server instanceof TLSServer) {
    // Node.js stores `handshakeTimeout` only under a private symbol.
    const key = Object.getOwnPropertySymbols(server).find(({ description }) => description === 'handshake-timeout')
    return [{ ms: key === undefined ? 0 : Number(Reflect.get(server, key)), expire: () => socket.destroy() }]
  }
  const { timeout, headersTimeout, requestTimeout } = server
  const expire = (): void => {
    socket.emit('error', Object.assign(new Error('Request timeout'), { code: 'ERR_HTTP_REQUEST_TIMEOUT' }))
  }
  return [
    // A `connection` listener may have set a different timeout on the socket.
    { ms: timeout, expire: () => socket.timeout === timeout && socket.emit('timeout') },
    { ms: headersTimeout, expire },
    { ms: requestTimeout, expire },
  ]
}
