import { randomBytes } from 'node:crypto'
import { createConnection, createServer, type Server, type Socket } from 'node:net'
import { createDebug } from '../../common/debug.js'
import { recheckNotice, type SiblingListener } from '../embedded/notices.js'
import { type LivenessLocks, createLivenessLocks } from './liveness-locks.js'
import { readLines } from './lines.js'
import { type TransactionGate, OpenCoordinator } from './open-coordinator.js'
import { type SocketDirectory, openSocketDirectory } from './socket-directory.js'

const log = createDebug('telepathine:queue')

/** A neighbour gets no more notices while this many bytes wait for it to read. */
const maxBufferedBytes = 1 << 20
/** Pause before a connection is tried again that neither succeeded nor proved the neighbour dead. */
const retryDelayMs = 1_000

/**
 * The other processes on this machine that have the same queue open. Each listens on a socket and is connected to all
 * others. This serves two purposes:
 *
 * - A process that changes the queue notifies the others.
 * - A failed connection proves that a process is dead. The operating system accepts connections for a process that is
 *   busy, blocked or stopped, and refuses them as soon as the process is gone. So a live process never loses its jobs,
 *   and those of a dead one are free at once, without heartbeats or timeouts. macOS needs {@link LifeLocks} too.
 */
export class SiblingProcesses {
  /** The id of this process: 12 letters, digits, `_` and `.`. */
  readonly id = randomBytes(9).toString('base64url').replaceAll('-', '.')
  readonly sockets: SocketDirectory
  readonly openCoordinator: OpenCoordinator
  #listener: SiblingListener | undefined
  readonly #server: Server
  /** Connections by neighbour. */
  readonly #connections = new Map<string, Set<Socket>>()
  /** Connections on which the other side has not yet sent its id. */
  readonly #unidentified = new Set<Socket>()
  /** Connections on which notices were left out, as the neighbour did not read. */
  readonly #missedNotices = new Set<Socket>()
  readonly #timers = new Set<NodeJS.Timeout>()
  readonly #locks: LivenessLocks | undefined
  #unlock: (() => void) | undefined
  #isClosed = false

  /** @param folder the folder of the queue, by the same path in all processes */
  constructor(dir: string, gate: TransactionGate, locks = createLivenessLocks()) {
    this.#locks = locks
    this.sockets = openSocketDirectory(dir, this.id)
    this.openCoordinator = new OpenCoordinator(this.sockets, this.id, gate)
    this.#server = createServer((socket) => this.#accept(socket))
    this.#server.on('error', (error) => log('neighbours: %s', error.message))
  }

  async listen(): Promise<void> {
    this.#unlock = this.#locks?.hold(this.sockets.addressOf(this.id))
    await new Promise<void>((resolve, reject) => {
      this.#server.once('error', reject)
      this.#server.listen(this.sockets.addressOf(this.id), () => resolve())
    })
    this.#server.unref()
  }

  /** Connects to these processes, and reports events from now on. Processes that are gone are reported as dead. */
  connectTo(ids: readonly string[], listener: SiblingListener): void {
    this.#listener = listener
    for (const id of ids) if (id !== this.id && !this.#connections.has(id)) this.#connect(id)
  }

  /** Sends lines to all neighbours. */
  notify(text: string): void {
    for (const [socket] of this.#connections.values()) {
      if (socket === undefined) continue
      if (socket.writableLength > maxBufferedBytes) this.#missedNotices.add(socket)
      else socket.write(text)
    }
  }

  close(): void {
    this.#isClosed = true
    for (const timer of this.#timers) clearTimeout(timer)
    for (const sockets of this.#connections.values()) for (const socket of sockets) socket.destroy()
    for (const socket of this.#unidentified) socket.destroy()
    this.#unlock?.()
    this.#unlock = undefined
    // closing the server removes its socket, for which it needs the address
    this.#server.close(() => this.sockets.close())
  }

  #accept(socket: Socket): void {
    this.#unidentified.add(socket)
    socket.unref()
    let siblingId: string | undefined
    socket.on('close', () => {
      this.#unidentified.delete(socket)
      if (siblingId !== undefined) this.#onDisconnect(siblingId, socket)
    })
    readLines(socket, (line) => {
      if (siblingId !== undefined) return this.#listener?.onNotice(line)
      const [command, id = '', pid, namespace] = line.split(' ')
      if (!isId(id)) return void socket.destroy()
      if (command === 'open') return this.openCoordinator.handleOpenRequest(id, socket, pid, namespace)
      if (command !== 'hello') return void socket.destroy()
      siblingId = id
      this.#unidentified.delete(socket)
      this.#onConnect(siblingId, socket)
      // either may have sent notices before the two were connected
      socket.write(`${recheckNotice}\n`)
      this.#listener?.onNotice(recheckNotice)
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
      // only that process ever listened on this socket, so it is gone
      const isRefused = code === 'ECONNREFUSED' || code === 'ENOENT'
      if (isRefused && !this.#locks?.isHeld(this.sockets.addressOf(id))) return this.#listener?.onProcessDied(id)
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
      if (this.#missedNotices.delete(socket)) socket.write(`${recheckNotice}\n`)
    })
  }

  #onDisconnect(id: string, socket: Socket): void {
    const sockets = this.#connections.get(id)
    this.#missedNotices.delete(socket)
    sockets?.delete(socket)
    // there is another connection: the neighbour may not have read the last notices on this one
    for (const other of sockets ?? []) return void other.write(`${recheckNotice}\n`)
    if (sockets === undefined) return
    this.#connections.delete(id)
    // a refusal proves that the neighbour is dead
    if (!this.#isClosed) this.#connect(id)
  }
}

function isId(text: string): boolean {
  return /^[\w.]{12}$/.test(text)
}
