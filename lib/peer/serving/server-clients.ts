import type { Server } from 'node:http'
import type { BlockList, Socket } from 'node:net'
import { Server as TLSServer } from 'node:tls'

/** A peer sends its first bytes at once. A connection that is silent for this long is treated as a client's. */
const detectionTimeoutMs = 250

/** The longest delay of a timer. */
const maxTimerDelayMs = 2 ** 31 - 1

/** Before Node.js 21, a `maxConnections` of 0 means no limit. */
const isZeroUnlimited = Number.parseInt(process.versions.node) < 21

/**
 * The connections of a user's server on a shared port. The server cannot see a connection before its first bytes show
 * that it is no peer's. Until then, this class applies the server's limits to it.
 *
 * A silent connection is not simply passed on: the server would answer a slow peer with status 400.
 */
export class ServerClients {
  readonly #server: Server
  /** The connections that count against `maxConnections`: those of the server, and silent ones. */
  readonly #counted = new Set<Socket>()
  /** The connections that may still be from peers. */
  readonly #unidentified = new Set<Socket>()
  /** Those of them that the server has closed. They end as soon as they are treated as a client's. */
  readonly #pendingClose = new WeakSet<Socket>()
  readonly #timers = new Map<Socket, NodeJS.Timeout>()
  #isOpen = false
  /** Ends a pending `close`, once the last connection is gone. */
  #onEmpty: (() => void) | undefined

  constructor(server: Server) {
    this.#server = server
  }

  /** Whether new clients are admitted. */
  get isOpen(): boolean {
    return this.#isOpen
  }

  /** Whether `close` waits for connections. */
  get isClosing(): boolean {
    return this.#onEmpty !== undefined
  }

  /** The number of connections that are not known to be from peers. */
  get count(): number {
    let count = this.#counted.size
    for (const socket of this.#unidentified) if (!this.#counted.has(socket) && !this.#pendingClose.has(socket)) count++
    return count
  }

  /** Whether a connection has not sent its first bytes. */
  get hasUnidentified(): boolean {
    return this.#unidentified.size > 0
  }

  open(): void {
    this.#isOpen = true
    this.#onEmpty = undefined
  }

  /** See `PortServer.arrived`. */
  add(socket: Socket, stopWaiting: () => void): void {
    this.#unidentified.add(socket)
    socket.on('close', () => this.remove(socket))
    this.#after(socket, detectionTimeoutMs, () => {
      // A closed server must not cost slow peers their connections.
      if (!this.#isOpen && !this.#pendingClose.has(socket)) return
      if (this.#tryAddClient(socket)) this.#startIdleTimeout(socket, stopWaiting)
    })
  }

  /** A connection has closed, or is from a peer. */
  remove(socket: Socket): void {
    this.#unidentified.delete(socket)
    this.#stopTimer(socket)
    if (this.#counted.delete(socket) && this.#counted.size === 0) this.#onEmpty?.()
  }

  /** Returns whether the server gets a connection that is no peer's. If not, closes it. */
  admit(socket: Socket): boolean {
    this.#unidentified.delete(socket)
    if (socket.bytesRead > 0) this.#stopTimer(socket)
    return this.#tryAddClient(socket)
  }

  /** Closes the connections that the server has not seen, except new ones that prove to be from peers. */
  closeUnidentified(): void {
    for (const socket of this.#unidentified) {
      if (this.#counted.has(socket)) socket.destroy()
      else this.#pendingClose.add(socket)
    }
  }

  /** Admits no more clients, and calls `emptied` when the last one is gone. */
  close(onEmpty: () => void): void {
    this.#isOpen = false
    this.closeUnidentified()
    // Browsers open connections in advance. Node.js takes those for busy, and would wait for them.
    for (const socket of this.#counted) if (socket.bytesRead === 0) socket.destroy()
    this.#onEmpty = () => {
      this.#onEmpty = undefined
      onEmpty()
    }
    if (this.#counted.size === 0) this.#onEmpty()
  }

  /** Counts a connection as a client's. Closes it and returns false if the server would have refused it. */
  #tryAddClient(socket: Socket): boolean {
    if (this.#counted.has(socket)) return true
    if (!this.#isOpen || this.#pendingClose.has(socket) || this.#isBlocked(socket)) {
      socket.destroy()
    } else if (this.#isFull()) {
      const { localAddress, localPort, localFamily, remoteAddress, remotePort, remoteFamily } = socket
      socket.destroy()
      this.#server.emit('drop', { localAddress, localPort, localFamily, remoteAddress, remotePort, remoteFamily })
    } else {
      this.#counted.add(socket)
    }
    return this.#counted.has(socket)
  }

  #isFull(): boolean {
    const max = (this.#server.maxConnections as number | null | undefined) ?? Infinity
    return this.#counted.size >= max && !(isZeroUnlimited && !max)
  }

  #isBlocked(socket: Socket): boolean {
    const { blockList } = this.#server as { blockList?: BlockList }
    if (!blockList || socket.remoteAddress === undefined) return false
    return blockList.check(socket.remoteAddress, socket.remoteFamily === 'IPv6' ? 'ipv6' : 'ipv4')
  }

  /** Enforces the first time limit of the server from the arrival on. Its own timers start only when it is passed. */
  #startIdleTimeout(socket: Socket, stopWaiting: () => void): void {
    const [first] = serverTimeouts(this.#server, socket)
      .filter(({ ms }) => ms > 0)
      .toSorted((a, b) => a.ms - b.ms)
    if (first === undefined || first.ms > maxTimerDelayMs) return
    this.#after(socket, Math.max(0, first.ms - detectionTimeoutMs), () => {
      stopWaiting()
      if (!socket.destroyed && socket.bytesRead === 0) first.expire()
    })
  }

  #after(socket: Socket, ms: number, run: () => void): void {
    // After a stall of this process, bytes that arrived in time are still unread: read them first.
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

/** The time limits of a server for a silent connection, and what Node.js does at each. 0 means no limit. */
function serverTimeouts(server: Server, socket: Socket): { ms: number; expire: () => void }[] {
  if (server instanceof TLSServer) {
    // Node.js keeps `handshakeTimeout` only under a symbol of its own.
    const key = Object.getOwnPropertySymbols(server).find(({ description }) => description === 'handshake-timeout')
    return [{ ms: key === undefined ? 0 : Number(Reflect.get(server, key)), expire: () => socket.destroy() }]
  }
  const { timeout, headersTimeout, requestTimeout } = server
  const expire = (): void => {
    socket.emit('error', Object.assign(new Error('Request timeout'), { code: 'ERR_HTTP_REQUEST_TIMEOUT' }))
  }
  return [
    // A listener for `connection` may have given the socket another limit.
    { ms: timeout, expire: () => socket.timeout === timeout && socket.emit('timeout') },
    { ms: headersTimeout, expire },
    { ms: requestTimeout, expire },
  ]
}
