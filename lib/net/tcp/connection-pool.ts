import { randomBytes } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import { setImmediate as immediate } from 'node:timers/promises'
import type { TLSSocket } from 'node:tls'
import type { RejectionCode } from '../../common/pure/rejection-code.js'
import { outsideRequest } from '../../common/async/context.js'
import { dropOldest } from '../../common/pure/bounded.js'
import { refSystemTimers } from '../../common/async/timers.js'
import { deferred, sleep } from '../../common/async/wait.js'
import type { TimerCoalescer } from '../../common/time/timer-coalescer.js'
import { StallDetector } from '../../common/time/stall-detector.js'
import { Acceptor } from './acceptor.js'
import type { AddressBook, Destination } from '../address/address-book.js'
import type { Authenticator } from '../auth/authenticator.js'
import { maxExpansion, negotiateCompression } from './compression.js'
import { Connection, type ConnectionHandlers } from './connection.js'
import { findDeadConnections } from './dead-connections.js'
import { flushAtExit } from './exit-flush.js'
import { type Hello, helloSerialModulus } from './hello.js'
import { InputLimit, largeReadBytes, type ReadHandler } from './input-limit.js'
import { shuffledLookup } from '../address/host-resolver.js'
import type { SocketLimits } from '../limits.js'
import type { PeerConnection, PeerLink } from './link.js'
import { LinkTable } from './links.js'
import type { LinkDown, LinkProgress, Traffic, TransportHandlers } from '../transport.js'

export interface PoolOptions {
  /** This peer's name, which is the address that other peers connect to. */
  readonly name: string
  readonly cluster: string
  readonly maxFrameBytes: number
  readonly compress: boolean | undefined
  /** Authenticates all connections if the cluster is secured. */
  readonly authenticator: Authenticator | undefined
  readonly addresses: AddressBook
  readonly limits: SocketLimits
  readonly coalescer: TimerCoalescer
  readonly traffic: Required<Traffic>
  readonly handlers: TransportHandlers
}

const lookup = shuffledLookup()

/**
 * When two peers both want a connection, the one whose name sorts higher waits this long for the other to dial first.
 */
const dialDelayMs = 300

/** A connection that lasted this long is considered stable, so it is safe to redial without a delay. */
const minStableConnectionMs = 1_000

/**
 * The maximum time to wait for pending connections when the port closes. They are checked every
 * `pendingPollIntervalMs`.
 */
const pendingWaitTimeoutMs = 500
const pendingPollIntervalMs = 5

/** The number of event loop iterations needed to read a connection's pending data and then see that it has closed. */
const closeDetectionIterations = 3

/**
 * How long {@link ConnectionPool.progressOf} keeps returning `receiving` or `failing` after the activity or failure
 * that caused it.
 */
const progressWindowMs = 5_000

/**
 * A connection that has sent at least this many bytes might have a request queued behind an upload, so a slow response
 * doesn't show that it is failing. A smaller upload causes little delay, even on a slow link.
 */
const largeUploadBytes = 32 << 10

const maxOwnAddresses = 64

/**
 * Resolves in the next event loop iteration. It races the global `setImmediate` against the imported one, because
 * either may be a fake timer that never fires. A test can replace the global at any time, and the import stays fake if
 * fake timers were installed when it was loaded.
 */
function nextIteration(): Promise<unknown> {
  return Promise.race([immediate(), new Promise((resolve) => setImmediate(resolve))])
}

/**
 * Maintains one TCP connection per peer. It carries all frames in both directions, regardless of which side opened it.
 */
export class ConnectionPool implements ConnectionHandlers<PeerLink> {
  readonly #options: PoolOptions
  readonly #acceptor: Acceptor
  /**
   * For each incoming connection, the callback that tells `ConnectionLimit` that the peer's hello message has arrived.
   */
  readonly #helloCallbacks = new WeakMap<PeerConnection, () => void>()
  /** A random ID that identifies this pool in its hello messages. */
  readonly #instanceId = randomBytes(8).toString('hex')
  #helloSerial = 0
  readonly #links: LinkTable
  readonly #connections = new Set<PeerConnection>()
  /** Addresses whose most recent dial connected to this pool itself. */
  readonly #ownAddresses = new Set<string>()
  #keepList: ReadonlySet<string> = new Set()
  /** Links to flush at the end of this event loop iteration. */
  #linksToFlush: PeerLink[] = []
  readonly #cancelSweepTimer: () => void
  readonly #stallDetector: StallDetector
  readonly #inputLimit: InputLimit
  #isLivenessCheckRunning = false
  /** Resolves `close()` when the last connection has closed. Undefined until `close()` is called. */
  #onEmpty: (() => void) | undefined

  constructor(options: PoolOptions) {
    this.#options = options
    this.#acceptor = new Acceptor(options.limits, options.authenticator, {
      peer: (socket, identified) => this.#addIncomingConnection(socket, identified),
      http: options.handlers.http?.bind(options.handlers),
      server: options.handlers.server,
      rejected: (from, reason, code) => this.#reportRejection(from, reason, code),
    })
    this.#links = new LinkTable(options.limits, options.traffic)
    this.#inputLimit = new InputLimit(options.limits.inputBudgetMs, () => performance.now())
    // Sweep only after reading pending input. Otherwise, a stall of this process would make the peers appear
    // unresponsive.
    this.#cancelSweepTimer = options.coalescer.every(options.limits.sweepIntervalMs, () =>
      setImmediate(() => this.#sweep()),
    )
    this.#stallDetector = new StallDetector(options.coalescer)
    this.#stallDetector.start()
  }

  /** Open connections, including those still being established. */
  get connections(): number {
    return this.#connections.size
  }

  /** Sends a frame; see {@link Transport.sendFrame}. */
  send(to: string, parts: readonly Uint8Array[], mayCompress: boolean): number {
    if (this.#isClosing) return 0
    const link = this.#links.find(to) ?? this.#links.getOrCreate(to)
    link.add(parts, mayCompress)
    if (link.connection !== undefined) this.#scheduleFlush(link)
    else if (link.isDialDeferred) this.#dialNow(link)
    else this.#dial(link)
    return link.backlogBytes
  }

  /** Sets the peers to stay connected to; see {@link Transport.keep}. */
  keep(names: readonly string[]): void {
    if (this.#isClosing) return
    this.#keepList = new Set(names)
    for (const link of this.#links.all()) {
      link.keepConnected = this.#keepList.has(link.name)
      if (!link.keepConnected && link.retryTimer !== undefined && link.queue.frames === 0) this.#links.remove(link)
    }
    for (const name of this.#keepList) {
      if (name === this.#options.name) continue
      const link = this.#links.getOrCreate(name)
      link.keepConnected = true
      // Both peers usually want this connection. To avoid duplicate connections, the peer whose name sorts higher
      // delays its dial.
      if (this.#options.name > name) this.#deferDial(link)
      else this.#dial(link)
    }
  }

  /**
   * Immediately dials all peers that were passed to `keep`. Resolves when the dials have finished, or after a short
   * timeout.
   */
  connectToKeepList(): Promise<void> {
    const links = [...this.#links.all()].filter(({ keepConnected }) => keepConnected)
    for (const link of links) this.#dialNow(link)
    return this.#waitWhile(() => links.some(({ dialingConnection }) => dialingConnection !== undefined))
  }

  /** Resolves when the protocol of every accepted connection is known, or after a short timeout. */
  waitForDetection(): Promise<void> {
    return this.#waitWhile(() => this.#acceptor.hasPending)
  }

  async #waitWhile(isPending: () => boolean): Promise<void> {
    const until = performance.now() + pendingWaitTimeoutMs
    while (!this.#isClosing && isPending() && performance.now() < until)
      await sleep(refSystemTimers, pendingPollIntervalMs)
  }

  #deferDial(link: PeerLink): void {
    if (link.connection !== undefined || link.dialingConnection !== undefined || link.retryTimer !== undefined) return
    link.isDialDeferred = true
    link.retryTimer = setTimeout(() => this.#dialNow(link), dialDelayMs).unref()
  }

  #dialNow(link: PeerLink): void {
    if (!link.isDialDeferred) return
    link.isDialDeferred = false
    clearTimeout(link.retryTimer)
    link.retryTimer = undefined
    this.#dial(link)
  }

  /** Closes all connections to a peer without calling `linkDown`; see {@link Transport.drop}. */
  drop(name: string): void {
    const link = this.#links.find(name)
    if (link !== undefined) this.#links.remove(link)
  }

  /**
   * Replaces connections that were authenticated with a network key or CA that is no longer in use. See
   * {@link Transport.renew}.
   */
  renew(): void {
    const { authenticator } = this.#options
    authenticator?.renew()
    // Iterate over a copy, because dialing adds to the set.
    const before = Array.from(this.#connections)
    for (const connection of before) {
      const { socket, hello, isOutbound } = connection
      if (hello === undefined) {
        if (isOutbound) this.#restartDial(connection)
      } else if (authenticator?.rejectionReason(socket as TLSSocket, hello.name) !== undefined) {
        connection.finish()
      }
    }
  }

  /** Returns the active connection to a peer. */
  connectionTo(name: string): PeerConnection | undefined {
    return this.#links.find(name)?.connection
  }

  /** Returns the number of unsent bytes for a peer. */
  backlog(to: string): number {
    return this.#links.find(to)?.backlogBytes ?? 0
  }

  /** See {@link Transport.progressOf}. */
  progressOf(name: string): LinkProgress {
    const link = this.#links.find(name)
    if (link === undefined) return 'none'
    const since = performance.now() - progressWindowMs
    if (link.lastPartialReadAtMs > since) return 'receiving'
    const { connection } = link
    const isUnresponsive =
      connection && connection.unansweredMs >= progressWindowMs && connection.socket.bytesWritten < largeUploadBytes
    return isUnresponsive || link.failedAtMs > since ? 'failing' : 'none'
  }

  /** See {@link Transport.isOwnAddress}. */
  isOwnAddress(address: string): boolean {
    return this.#ownAddresses.has(address)
  }

  /** See {@link Transport.unsent}. */
  unsent(to: string): (() => boolean) | undefined {
    return this.#links.find(to)?.trackUnsent()
  }

  /** See {@link Transport.flushAtExit}. */
  flushAtExit(readers: readonly string[]): () => void {
    return flushAtExit(this.#links.all(), readers)
  }

  /** Accepts an incoming connection. */
  accept(socket: Socket): void {
    if (this.#isClosing) return void socket.destroy()
    this.#acceptor.accept(socket)
  }

  #addIncomingConnection(socket: Socket, identified: () => void): void {
    if (this.#isClosing) return void socket.destroy()
    const { limits, maxFrameBytes, traffic } = this.#options
    const connection = new Connection<PeerLink>(socket, undefined, maxFrameBytes, limits, traffic, this)
    this.#helloCallbacks.set(connection, identified)
    this.#connections.add(connection)
    socket.resume()
  }

  /** Sends the queued frames, for at most `lingerMs`, and closes all connections. */
  async close(lingerMs: number): Promise<void> {
    this.#cancelSweepTimer()
    this.#stallDetector.stop()
    this.#acceptor.close()
    const emptied = deferred()
    this.#onEmpty = emptied.resolve
    for (const link of this.#links.all()) {
      clearTimeout(link.retryTimer)
      if (link.backlogBytes === 0) link.dialingConnection?.destroy()
    }
    for (const connection of this.#connections) {
      const link = connection.link
      if (connection.hello === undefined && (!connection.isOutbound || connection.isFinished)) connection.destroy()
      else if (link?.connection === connection && link.backlogBytes === 0) connection.finish()
    }
    const timer = setTimeout(() => {
      for (const connection of this.#connections) connection.destroy()
    }, lingerMs)
    if (this.#connections.size === 0) this.#onEmpty?.()
    await emptied.promise
    clearTimeout(timer)
    this.#acceptor.close()
    this.#acceptor.closeHTTP()
    for (const link of this.#links.all()) this.#links.remove(link)
  }

  read(connection: PeerConnection, bytes: Buffer, handle: ReadHandler): void {
    const expansion = connection.allowsCompression ? maxExpansion : 1
    if (bytes.length * expansion < largeReadBytes || this.#isRecoveringFromStall(connection)) handle(bytes)
    else this.#inputLimit.run(connection.socket, bytes, handle, expansion)
    if (connection.hasPartialFrame && connection.link !== undefined)
      connection.link.lastPartialReadAtMs = performance.now()
  }

  /**
   * Whether to bypass the input time budget for a connection. After a stall, the pending input of a stable connection
   * (see `minStableConnectionMs`) is read immediately, because heartbeats or the end of the stream might be queued
   * behind it.
   */
  #isRecoveringFromStall({ link }: PeerConnection): boolean {
    return (
      this.#stallDetector.recovery() !== undefined &&
      performance.now() - (link?.connectedAtMs ?? Infinity) >= minStableConnectionMs
    )
  }

  identified(connection: PeerConnection, hello: Hello): void {
    const { name, cluster, authenticator, handlers } = this.#options
    const dialledLink = connection.link
    this.#helloCallbacks.get(connection)?.()
    if (!connection.isOutbound) this.#sendHello(connection)
    if (hello.instance === this.#instanceId) {
      // This peer has connected to itself. If both ends are the same socket (a TCP self-connect), no process is
      // listening on that port, so treat the connection as refused.
      const how = connection.isSelfConnected ? 'refused' : 'unreachable'
      if (dialledLink !== undefined) this.#onDialFailed(dialledLink, how)
      else connection.finish()
      if (dialledLink !== undefined && how === 'unreachable') this.#ownAddresses.add(dialledLink.name)
      dropOldest(this.#ownAddresses, maxOwnAddresses)
      return
    }
    this.#ownAddresses.delete(connection.remoteAddress)
    const rejectionReason = authenticator?.rejectionReason(connection.socket as TLSSocket, hello.name)
    if (rejectionReason !== undefined) {
      connection.reject(rejectionReason, 'security')
      if (dialledLink !== undefined) this.#onDialFailed(dialledLink, 'unreachable')
      return
    }
    const foreign = hello.cluster !== cluster
    if (foreign || hello.name === name) {
      const clusters = `in cluster ${JSON.stringify(hello.cluster)}, not ${JSON.stringify(cluster)}`
      if (foreign) connection.reject(clusters, 'cluster')
      else connection.reject(`has the same name as this peer, ${name}`, 'security:name')
      if (dialledLink !== undefined) this.#onDialFailed(dialledLink, 'unreachable')
      return
    }
    connection.allowsCompression = negotiateCompression(this.#options.compress, hello.compress)
    const link = this.#assignToLink(connection, hello.name)
    this.#scheduleFlush(link)
    const current = link.connection
    const isSameInstance = current?.hello?.instance === hello.instance
    // A second connection means either that both peers dialed at the same time, or that the other peer has reconnected.
    // After a reconnect, any frames in flight on the first connection are lost.
    const haveCrossed = connection.isOutbound || performance.now() - link.connectedAtMs < minStableConnectionMs
    const isUninterrupted = isSameInstance && haveCrossed && current?.unansweredMs === 0
    if (
      isSameInstance &&
      current?.isFinished === false &&
      this.#connectionRank(current) > this.#connectionRank(connection)
    ) {
      return connection.finish()
    }
    if (isSameInstance && !isUninterrupted) link.failedAtMs = performance.now()
    if (isSameInstance) current?.finish()
    else current?.destroy()
    // Cancel our own dial only if we haven't sent our hello message on it. Otherwise the peer will respond, and both
    // sides use `#connectionRank` to decide which connection to keep.
    if (link.dialingConnection !== undefined && link.dialingConnection.sentHelloSerial === undefined) {
      link.dialingConnection.cancelDial()
      link.dialingConnection.link = undefined
      link.dialingConnection = undefined
    }
    clearTimeout(link.retryTimer)
    link.retryTimer = undefined
    link.isDialDeferred = false
    link.connection = connection
    link.wasClosedBeforeHello = false
    link.connectedAtMs = performance.now()
    link.queue.rewind()
    if (!connection.isOutbound) void this.#delayFirstWrite(connection)
    if (!isUninterrupted && !this.#isClosing) handlers.linkUp(link.name)
  }

  /**
   * Delays the first write to an incoming connection by two event loop iterations. If this process was blocked, the
   * other peer may have timed out and closed the connection, so frames written to it would be lost. That close is
   * detected only in the next poll phase, which falls between the two iterations.
   */
  async #delayFirstWrite(connection: PeerConnection): Promise<void> {
    connection.isCheckingForClose = true
    await nextIteration()
    await nextIteration()
    connection.isCheckingForClose = false
    if (connection.link?.isFlushScheduled === false) connection.link.flush()
  }

  frame(connection: PeerConnection, bytes: Uint8Array): void {
    const link = connection.link
    // Ignore the frame if the peer's hello message was rejected or its link was dropped.
    if (link === undefined || this.#isClosing) return
    this.#options.traffic.framesIn++
    this.#options.handlers.frame(bytes, link.name)
  }

  written(connection: PeerConnection): void {
    const link = connection.link
    if (link?.connection !== connection) return
    if (!link.continueWriting()) this.#scheduleFlush(link)
    if (this.#isClosing) {
      if (link.backlogBytes === 0) connection.finish()
    } else if (link.hasDrained()) {
      this.#options.handlers.drained(link.name)
    }
  }

  rejected(connection: PeerConnection, reason: string, code: RejectionCode): void {
    // Send our hello message anyway, so that a peer from another release learns which protocol version to use.
    if (!connection.isOutbound && connection.isPeer && connection.sentHelloSerial === undefined)
      this.#sendHello(connection)
    this.#reportRejection(connection.remoteAddress, reason, code)
  }

  closed(connection: PeerConnection, error: NodeJS.ErrnoException | undefined): void {
    const reason = error && this.#options.authenticator?.explainError(error, connection.hello !== undefined)
    if (reason !== undefined) this.#reportRejection(connection.remoteAddress, reason, 'security')
    const link = connection.link
    this.#connections.delete(connection)
    connection.link = undefined
    if (this.#connections.size === 0) this.#onEmpty?.()
    if (link?.dialingConnection === connection) {
      link.dialingConnection = undefined
      if (link.connection === undefined) this.#onCloseBeforeHello(link, error?.code)
    } else if (link?.connection === connection) {
      link.connection = undefined
      if (link.dialingConnection === undefined) this.#onCloseAfterHello(link)
    }
  }

  #reportRejection(from: string, reason: string, code: RejectionCode): void {
    this.#options.traffic.rejected++
    if (!this.#isClosing) this.#options.handlers.rejected(from, reason, code)
  }

  get #isClosing(): boolean {
    return this.#onEmpty !== undefined
  }

  #dial(link: PeerLink): void {
    if (link.connection !== undefined || link.dialingConnection !== undefined || link.retryTimer !== undefined) return
    const destination = this.#options.addresses.find(link.name)
    if (destination === undefined || destination.name === this.#options.name) {
      link.retryTimer = setTimeout(() => this.#onDialFailed(link, 'unreachable'), 0)
    } else this.#connect(link, destination)
  }

  #connect(link: PeerLink, { host, port }: Destination): void {
    const { maxFrameBytes, authenticator, limits, traffic } = this.#options
    const where = { host, port, lookup }
    // The connection outlasts the request that opens it, so it must not keep that request's async context.
    const socket = outsideRequest(() => (authenticator === undefined ? connect(where) : authenticator.dial(where)))
    socket.once('connect', () => socket.setNoDelay().setKeepAlive(true, limits.idleTimeoutMs))
    const connection = new Connection<PeerLink>(socket, link.name, maxFrameBytes, limits, traffic, this)
    socket.once(authenticator === undefined ? 'connect' : 'secureConnect', () => {
      if (!connection.isFinished) this.#sendHello(connection)
    })
    link.dialingConnection = connection
    this.#connections.add(connection)
    connection.link = link
  }

  #sendHello(connection: PeerConnection): void {
    const { name, cluster, compress } = this.#options
    this.#helloSerial = (this.#helloSerial + 1) % helloSerialModulus
    connection.sendHello({ instance: this.#instanceId, serial: this.#helloSerial, cluster, name, compress })
  }

  /** Assigns a connection to the link of the peer named in its hello message, and returns that link. */
  #assignToLink(connection: PeerConnection, name: string): PeerLink {
    const dialledLink = connection.link
    if (dialledLink?.dialingConnection === connection) dialledLink.dialingConnection = undefined
    const link = this.#links.getOrCreate(name)
    link.keepConnected = this.#keepList.has(name)
    connection.link = link
    if (dialledLink === undefined || dialledLink === link) return link
    // The peer that responded has a different name from the address that was dialed. If that address belongs to a peer
    // in the `keep` list, another peer has taken it over. Otherwise, the address is an alias.
    if (dialledLink.keepConnected) this.#onDialFailed(dialledLink, 'unreachable')
    else this.#links.merge(dialledLink, link)
    return link
  }

  /**
   * Returns a connection's rank. If two peers have two connections, they keep the one with the higher rank. The rank is
   * the `serial` in the hello message from the peer whose name sorts higher, so both sides reach the same decision
   * without negotiating. A later connection replaces an earlier one, and if both sides dial concurrently, the
   * connection from the peer whose name sorts lower is kept.
   */
  #connectionRank(connection: PeerConnection): number {
    const { hello, sentHelloSerial } = connection
    if (hello === undefined) return -1
    return this.#options.name > hello.name ? (sentHelloSerial ?? -1) : hello.serial
  }

  /** Closes an outgoing connection that hasn't received the peer's hello message yet, and dials again. */
  #restartDial(connection: PeerConnection): void {
    const link = connection.link
    if (link?.dialingConnection === connection) {
      link.dialingConnection = undefined
      this.#dial(link)
    }
    connection.destroy()
  }

  /**
   * Handles an outgoing connection that closed before the peer's hello message arrived. The peer is probably about to
   * exit, so dial once more to find out. If its process is gone, the connection is refused. If it is closed again, the
   * peer is rejecting us.
   */
  #onCloseBeforeHello(link: PeerLink, code: string | undefined): void {
    const isReset = code === undefined || code === 'ECONNRESET' || code === 'EPIPE'
    const isFirstReset = isReset && !link.wasClosedBeforeHello
    if (isReset && !isFirstReset) {
      const causes = 'it has another key, or is not a peer, or is out of file descriptors (EMFILE)'
      this.#reportRejection(link.name, `closed the connection before its hello: ${causes}`, 'security:closed')
    }
    link.wasClosedBeforeHello = isFirstReset
    if (isFirstReset && !this.#isClosing) this.#dial(link)
    else this.#onDialFailed(link, code === 'ECONNREFUSED' ? 'refused' : 'unreachable')
  }

  #onCloseAfterHello(link: PeerLink): void {
    link.queue.rewind()
    if (performance.now() - link.connectedAtMs >= minStableConnectionMs) link.consecutiveFailures = 0
    if ((link.keepConnected || link.queue.frames > 0) && !this.#isClosing) this.#redial(link)
    else this.#reportLinkDown(link, 'closed')
  }

  /** Handles a failed dial: drops the queued frames, and redials if the peer is in the `keep` list. */
  #onDialFailed(link: PeerLink, how: LinkDown): void {
    this.#ownAddresses.delete(link.name)
    link.dialingConnection = undefined
    link.retryTimer = undefined
    link.discardFrames()
    link.consecutiveFailures = Math.max(1, link.consecutiveFailures)
    if (link.keepConnected && !this.#isClosing) this.#redial(link)
    this.#reportLinkDown(link, how)
  }

  #reportLinkDown(link: PeerLink, how: LinkDown): void {
    if (!link.keepConnected) this.#links.remove(link)
    if (this.#isClosing) return
    this.#options.handlers.linkDown(link.name, how)
    if (link.hasDrained()) this.#options.handlers.drained(link.name)
  }

  /**
   * Redials immediately if a stable connection, or the first one, has closed. After a failed dial or another
   * short-lived connection, redials with exponential backoff.
   */
  #redial(link: PeerLink): void {
    const failures = link.consecutiveFailures++
    if (failures === 0) return this.#dial(link)
    const { minRetryDelayMs: minRetryMs, maxRetryDelayMs: maxRetryMs } = this.#options.limits
    const delayMs = Math.min(maxRetryMs, minRetryMs * 2 ** (failures - 1))
    link.retryTimer = setTimeout(() => {
      link.retryTimer = undefined
      this.#dial(link)
    }, delayMs).unref()
  }

  /**
   * Schedules a link to be flushed at the end of this event loop iteration, so that its frames are batched into one
   * write.
   */
  #scheduleFlush(link: PeerLink): void {
    if (this.#linksToFlush.length === 0) setImmediate(() => this.#flush(closeDetectionIterations))
    if (!link.isFlushScheduled) this.#linksToFlush.push(link)
    link.isFlushScheduled = true
  }

  /**
   * Flushes the scheduled links. After a stall, it first waits up to `iterationsLeft` event loop iterations, so that
   * closed connections are detected before frames are written to them. The wait is bounded because a busy process
   * stalls repeatedly.
   */
  #flush(iterationsLeft: number): void {
    if (iterationsLeft > 0 && this.#stallDetector.recovery() !== undefined) {
      return void setImmediate(() => this.#flush(iterationsLeft - 1))
    }
    const scheduled = this.#linksToFlush
    this.#linksToFlush = []
    for (const each of scheduled) each.flush()
  }

  #sweep(): void {
    const unanswered: PeerConnection[] = []
    for (const connection of this.#connections) {
      const idleMs = connection.sweep()
      const link = connection.link
      if (link?.connection !== connection) continue
      const { limits } = this.#options
      if (connection.unansweredMs >= limits.pingAfterMs) unanswered.push(connection)
      else if (
        connection.isOutbound &&
        idleMs >= limits.idleTimeoutMs &&
        !link.keepConnected &&
        link.backlogBytes === 0
      ) {
        connection.finish()
      }
    }
    if (unanswered.length > 0 && this.#options.handlers.unanswered !== undefined)
      void this.#replaceDeadConnections(unanswered)
  }

  /**
   * Pings the peers whose connections have had no response, and dials a replacement for any connection that is dead.
   */
  async #replaceDeadConnections(unanswered: readonly PeerConnection[]): Promise<void> {
    const { handlers, limits, addresses } = this.#options
    for (const connection of unanswered) {
      const link = connection.link
      if (link !== undefined) handlers.unanswered?.(link.name, connection.unansweredMs)
    }
    // A silent peer usually just had nothing to send. Querying the OS is expensive, so do it only for connections that
    // haven't responded to a ping either.
    const pinged = unanswered.filter(({ unansweredMs }) => unansweredMs >= limits.pingAfterMs + limits.sweepIntervalMs)
    if (this.#isLivenessCheckRunning || pinged.length === 0) return
    this.#isLivenessCheckRunning = true
    const dead = await findDeadConnections(pinged, limits.deadAfterMs)
    this.#isLivenessCheckRunning = false
    for (const connection of dead) {
      const link = connection.link
      const destination = link && addresses.find(link.name)
      const isCurrent =
        link?.connection === connection && link.dialingConnection === undefined && connection.unansweredMs > 0
      if (isCurrent) link.failedAtMs = performance.now()
      // The old connection stays in use until the new one has completed its handshake.
      if (isCurrent && destination !== undefined && !this.#isClosing) this.#connect(link, destination)
    }
  }
}
