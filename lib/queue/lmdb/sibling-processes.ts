import { randomBytes } from 'node:crypto'
import { createConnection, createServer, type Server, type Socket } from 'node:net'
import { createDebug } from '../../common/debug.js'
import { recheckNotification, type SiblingListener } from '../embedded/notices.js'
import { type LivenessLocks, createLivenessLocks } from './liveness-locks.js'
import { readLines } from './lines.js'
import { type TransactionGate, OpenCoordinator } from './open-coordinator.js'
import { type SocketDirectory, openSocketDirectory } from './socket-directory.js'

const log = createDebug('telepathine:queue')

/**
 * Maximum number of bytes to buffer for another process. While more are buffered, change notifications to that process
 * are dropped.
 */
const maxBufferedBytes = 1 << 20
/**
 * Delay before retrying a connection to another process, after an error that doesn't prove that the process is dead.
 */
const retryDelayMs = 1_000

/**
 * Connects to the other processes on this machine that have the same queue open (its *siblings*). Each process listens
 * on a socket and is connected to all of the others. This serves two purposes:
 *
 * - A process that changes the queue notifies the others.
 * - A refused connection proves that a process is dead. The operating system accepts connections for a process that is
 *   busy, blocked or suspended, and refuses them as soon as it is gone. A live process therefore never loses its jobs,
 *   and a dead one's jobs are released immediately, without heartbeats or timeouts. macOS also needs
 *   {@link LivenessLocks}.
 */
export class SiblingProcesses {
  /** The ID of this process: 12 characters, which are letters, digits, `_` or `.`. */
  readonly id = randomBytes(9).toString('base64url').replaceAll('-', '.')
  readonly sockets: SocketDirectory
  readonly openCoordinator: OpenCoordinator
  #listener: SiblingListener | undefined
  readonly #server: Server
  /** The open connections, by sibling process ID. */
  readonly #connections = new Map<string, Set<Socket>>()
  /** Connections on which the other process hasn't sent its ID yet. */
  readonly #unidentifiedSockets = new Set<Socket>()
  /** Connections on which change notifications were dropped because the other process wasn't reading. */
  readonly #socketsWithDroppedNotices = new Set<Socket>()
  readonly #timers = new Set<NodeJS.Timeout>()
  readonly #livenessLocks: LivenessLocks | undefined
  #releaseLivenessLock: (() => void) | undefined
  #isClosed = false

  /** @param dir the queue's directory, whose path must be the same in all processes */
  constructor(dir: string, gate: TransactionGate, locks = createLivenessLocks()) {
    this.#livenessLocks = locks
    this.sockets = openSocketDirectory(dir, this.id)
    this.openCoordinator = new OpenCoordinator(this.sockets, this.id, gate)
    this.#server = createServer((socket) => this.#accept(socket))
    this.#server.on('error', (error) => log('neighbours: %s', error.message))
  }

  async listen(): Promise<void> {
    this.#releaseLivenessLock = this.#livenessLocks?.hold(this.sockets.addressOf(this.id))
    await new Promise<void>((resolve, reject) => {
      this.#server.once('error', reject)
      this.#server.listen(this.sockets.addressOf(this.id), () => resolve())
    })
    this.#server.unref()
  }

  /**
   * Connects to these processes, and starts reporting events to the listener. Processes that are gone are reported as
   * dead.
   */
  connectTo(ids: readonly string[], listener: SiblingListener): void {
    this.#listener = listener
    for (const id of ids) if (id !== this.id && !this.#connections.has(id)) this.#connect(id)
  }

  /** Sends lines to all sibling processes. */
  notify(text: string): void {
    for (const [socket] of this.#connections.values()) {
      if (socket === undefined) continue
      if (socket.writableLength > maxBufferedBytes) this.#socketsWithDroppedNotices.add(socket)
      else socket.write(text)
    }
  }

  close(): void {
    this.#isClosed = true
    for (const timer of this.#timers) clearTimeout(timer)
    for (const sockets of this.#connections.values()) for (const socket of sockets) socket.destroy()
    for (const socket of this.#unidentifiedSockets) socket.destroy()
    this.#releaseLivenessLock?.()
    this.#releaseLivenessLock = undefined
    // Closing the server removes its socket file, so the socket addresses must stay valid until then.
    this.#server.close(() => this.sockets.close())
  }

  #accept(socket: Socket): void {
    this.#unidentifiedSockets.add(socket)
    socket.unref()
    let siblingId: string | undefined
    socket.on('close', () => {
      this.#unidentifiedSockets.delete(socket)
      if (siblingId !== undefined) this.#onDisconnect(siblingId, socket)
    })
    readLines(socket, (line) => {
      if (siblingId !== undefined) return this.#listener?.onNotice(line)
      const [command, id = '', pid, namespace] = line.split(' ')
      if (!isProcessId(id)) return void socket.destroy()
      if (command === 'open') return this.openCoordinator.handleOpenRequest(id, socket, pid, namespace)
      if (command !== 'hello') return void socket.destroy()
      siblingId = id
      this.#unidentifiedSockets.delete(socket)
      this.#onConnect(siblingId, socket)
      // Both processes must recheck the queue, because either may have sent change notifications before they were
      // connected.
      socket.write(`${recheckNotification}\n`)
      this.#listener?.onNotice(recheckNotification)
    })
  }

  #connect(id: string): void {
    const socket = createConnection(this.sockets.addressOf(id))
    let isConnected = false
    socket.unref()
    socket.on('connect', () => {
      isConnected = true
      socket.write(`hello ${this.id}\n`)
      this.#onConnect(id, socket)
    })
    socket.on('close', () => isConnected && this.#onDisconnect(id, socket))
    socket.on('error', ({ code }: NodeJS.ErrnoException) => {
      if (isConnected || this.#isClosed) return
      // No other process ever listens on this socket, so a refused connection means that its owner is gone.
      const isRefused = code === 'ECONNREFUSED' || code === 'ENOENT'
      if (isRefused && !this.#livenessLocks?.isHeld(this.sockets.addressOf(id)))
        return this.#listener?.onProcessDied(id)
      log('neighbour %s: %s', id, code)
      const timer = setTimeout(() => {
        this.#timers.delete(timer)
        this.#connect(id)
      }, retryDelayMs).unref()
      this.#timers.add(timer)
    })
    readLines(socket, (line) => this.#listener?.onNotice(line))
  }

  #onConnect(id: string, socket: Socket): void {
    const sockets = this.#connections.get(id)
    if (sockets === undefined) this.#connections.set(id, new Set([socket]))
    else sockets.add(socket)
    socket.on('drain', () => {
      if (this.#socketsWithDroppedNotices.delete(socket)) socket.write(`${recheckNotification}\n`)
    })
  }

  #onDisconnect(id: string, socket: Socket): void {
    const sockets = this.#connections.get(id)
    this.#socketsWithDroppedNotices.delete(socket)
    sockets?.delete(socket)
    // If there is still another connection to that process, use it to tell the process to recheck the queue. The
    // process may have missed the last notifications on the closed connection.
    for (const other of sockets ?? []) return void other.write(`${recheckNotification}\n`)
    if (sockets === undefined) return
    this.#connections.delete(id)
    // Reconnect to find out whether the sibling is dead, in which case the connection is refused.
    if (!this.#isClosed) this.#connect(id)
  }
}

function isProcessId(text: string): boolean {
  return /^[\w.]{12}$/.test(text)
}
