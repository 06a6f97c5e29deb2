import { randomBytes } from 'node:crypto'
import { createConnection, createServer, type Server, type Socket } from 'node:net'
import { createDebug } from '../../common/debug.js'
import { lookLine, type NeighboursListener } from '../embedded/notices.js'
import { type LifeLocks, lifeLocks } from './life-lock.js'
import { readLines } from './lines.js'
import { type Gate, Opening } from './opening.js'
import { type SocketFolder, socketFolder } from './socket-folder.js'

const log = createDebug('telepathine:queue')

/** A neighbour gets no more notices while this many bytes wait for it to read. */
const waitingBytesMax = 1 << 20
/** Pause before a connection is tried again that neither succeeded nor proved the neighbour dead. */
const againMs = 1_000

/**
 * The other processes on this machine that have the same queue open. Each listens on a socket and is connected to all
 * others. This serves two purposes:
 *
 * - A process that changes the queue notifies the others.
 * - A failed connection proves that a process is dead. The operating system accepts connections for a process that is
 *   busy, blocked or stopped, and refuses them as soon as the process is gone. So a live process never loses its jobs,
 *   and those of a dead one are free at once, without heartbeats or timeouts. macOS needs {@link LifeLocks} too.
 */
export class Neighbours {
  /** The id of this process: 12 letters, digits, `_` and `.`. */
  readonly id = randomBytes(9).toString('base64url').replaceAll('-', '.')
  readonly sockets: SocketFolder
  readonly opening: Opening
  #listener: NeighboursListener | undefined
  readonly #server: Server
  /** Connections by neighbour. */
  readonly #connections = new Map<string, Set<Socket>>()
  /** Connections on which the other side has not yet sent its id. */
  readonly #strangers = new Set<Socket>()
  /** Connections on which notices were left out, as the neighbour did not read. */
  readonly #behind = new Set<Socket>()
  readonly #timers = new Set<NodeJS.Timeout>()
  readonly #locks: LifeLocks | undefined
  #unlock: (() => void) | undefined
  #isClosed = false

  /** @param folder the folder of the queue, by the same path in all processes */
  constructor(folder: string, gate: Gate, locks = lifeLocks()) {
    this.#locks = locks
    this.sockets = socketFolder(folder, this.id)
    this.opening = new Opening(this.sockets, this.id, gate)
    this.#server = createServer((socket) => this.#welcome(socket))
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
  meet(ids: readonly string[], listener: NeighboursListener): void {
    this.#listener = listener
    for (const id of ids) if (id !== this.id && !this.#connections.has(id)) this.#connect(id)
  }

  /** Sends lines to all neighbours. */
  notify(text: string): void {
    for (const [socket] of this.#connections.values()) {
      if (socket === undefined) continue
      if (socket.writableLength > waitingBytesMax) this.#behind.add(socket)
      else socket.write(text)
    }
  }

  close(): void {
    this.#isClosed = true
    for (const timer of this.#timers) clearTimeout(timer)
    for (const sockets of this.#connections.values()) for (const socket of sockets) socket.destroy()
    for (const socket of this.#strangers) socket.destroy()
    this.#unlock?.()
    this.#unlock = undefined
    // closing the server removes its socket, for which it needs the address
    this.#server.close(() => this.sockets.close())
  }

  #welcome(socket: Socket): void {
    this.#strangers.add(socket)
    socket.unref()
    let known: string | undefined
    socket.on('close', () => {
      this.#strangers.delete(socket)
      if (known !== undefined) this.#disconnected(known, socket)
    })
    readLines(socket, (line) => {
      if (known !== undefined) return this.#listener?.notified(line)
      const [command, id = '', pid, namespace] = line.split(' ')
      if (!isId(id)) return void socket.destroy()
      if (command === 'open') return this.opening.let(id, socket, pid, namespace)
      if (command !== 'hello') return void socket.destroy()
      known = id
      this.#strangers.delete(socket)
      this.#connected(known, socket)
      // either may have sent notices before the two were connected
      socket.write(`${lookLine}\n`)
      this.#listener?.notified(lookLine)
    })
  }

  #connect(id: string): void {
    const socket = createConnection(this.sockets.addressOf(id))
    let isConnected = false
    socket.unref()
    socket.on('connect', () => {
      isConnected = true
      socket.write(`hello ${this.id}\n`)
      this.#connected(id, socket)
    })
    socket.on('close', () => isConnected && this.#disconnected(id, socket))
    socket.on('error', ({ code }: NodeJS.ErrnoException) => {
      if (isConnected || this.#isClosed) return
      // only that process ever listened on this socket, so it is gone
      const isRefused = code === 'ECONNREFUSED' || code === 'ENOENT'
      if (isRefused && !this.#locks?.isHeld(this.sockets.addressOf(id))) return this.#listener?.died(id)
      log('neighbour %s: %s', id, code)
      const timer = setTimeout(() => {
        this.#timers.delete(timer)
        this.#connect(id)
      }, againMs).unref()
      this.#timers.add(timer)
    })
    readLines(socket, (line) => this.#listener?.notified(line))
  }

  #connected(id: string, socket: Socket): void {
    const sockets = this.#connections.get(id)
    if (sockets === undefined) this.#connections.set(id, new Set([socket]))
    else sockets.add(socket)
    socket.on('drain', () => {
      if (this.#behind.delete(socket)) socket.write(`${lookLine}\n`)
    })
  }

  #disconnected(id: string, socket: Socket): void {
    const sockets = this.#connections.get(id)
    this.#behind.delete(socket)
    sockets?.delete(socket)
    // there is another connection: the neighbour may not have read the last notices on this one
    for (const other of sockets ?? []) return void other.write(`${lookLine}\n`)
    if (sockets === undefined) return
    this.#connections.delete(id)
    // a refusal proves that the neighbour is dead
    if (!this.#isClosed) this.#connect(id)
  }
}

function isId(text: string): boolean {
  return /^[\w.]{12}$/.test(text)
}
