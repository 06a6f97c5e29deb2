import { type Clock, maxTimerDelayMs } from '../common/time/clock.js'
import type { Notice } from '../gossip/effects.js'
import type { LinkDown } from '../net/transport.js'
import { fromSystemKey, userKey } from '../peer/names.js'
import type { PeerObserver, PeerPort } from '../peer/port.js'
import { DisconnectListeners } from './disconnect-listeners.js'
import { ServerDiscovery, type ServerSearchListener } from './discovery.js'
import { frameMagic, partHeaderBytes, readHeader, splitIntoParts, frameVersion } from './frame.js'
import { decodeMessage, encodeMessage, HubMessageKind } from './message.js'
import { type MessageImportance, RemotePeer } from './remote-peer.js'
import type { ShutdownRegistry } from '../peer/shutdown/hooks.js'
import type { Loss } from '../peer/shutdown/losses.js'

/**
 * The name of the system key with which a peer advertises that it has Socket.IO servers. Its value is the frame
 * format's version.
 */
const advertisementName = 'io'
/** How long messages are kept for a failed peer, in case it was only stalled. */
const failedPeerRetentionMs = 30_000
/** How long a closing server waits for the others to acknowledge its packets. */
const closeTimeoutMs = 10_000
/** For this long after another peer joins, it might have Socket.IO servers that this peer doesn't know about yet. */
const recentJoinWindowMs = 1_000
/** How much longer shutdown waits for `disconnect` listeners when the grace period has ended. */
const listenersAfterGraceMs = 1_000
const ackDelayMs = 50
const maintenanceIntervalMs = 1_000

const lateGoodbyesReport = {
  code: 'ERR_STOPPED',
  subject: 'Socket.IO disconnect',
  cause: 'Socket.IO disconnect listeners emitted packets after this peer had left, so no other server received them',
  remedy: 'pass grace to stop(), or call io.close() first',
} as const

/** One namespace on a local Socket.IO server, with the callbacks through which {@link AdapterHub} notifies it. */
export interface LocalServer {
  readonly uid: string
  /** Servers in the same group exchange messages. The value is the Socket.IO cluster name, a NUL, and the namespace. */
  readonly group: string
  /**
   * Called with a message that another server sent to the whole group. `content` is a private copy, so it can be
   * modified.
   */
  receive(from: string, content: unknown): void
  /** Called with a response that another server sent to this one. */
  receiveResponse(from: string, content: unknown): void
  /** Called when another server in the group has closed, or its peer has stopped or failed. */
  onServerLost(uid: string): void
  /** Called when another server in the group is discovered, or is rediscovered after a failure or dropped messages. */
  onServerFound?(uid: string): void
  /**
   * Called when the local peer restarts, if other servers in the group kept running while it was stopped. The packets
   * that they sent in the meantime are lost.
   */
  onRejoin?(): void
  /**
   * Called just before the local peer stops, so that the server can hand off its sessions. Shutdown waits for the
   * returned promise.
   */
  handOff?(): Promise<void> | undefined
  hasClients?(): boolean
}

interface ServerGroup {
  readonly cluster: string
  readonly local: Set<LocalServer>
  /** The UIDs of the group's servers on each remote peer. */
  readonly remote: Map<RemotePeer, Set<string>>
}

/**
 * Connects one peer's Socket.IO servers to those on other peers. Each peer advertises that it has servers, and sends
 * its server list and all subsequent messages directly to the peers that advertise the same.
 */
export class AdapterHub implements PeerObserver {
  readonly frameByte = frameMagic
  readonly disconnectListeners: DisconnectListeners
  readonly #port: PeerPort
  readonly #discovery: ServerDiscovery
  readonly #localServers = new Map<string, LocalServer>()
  readonly #groups = new Map<string, ServerGroup>()
  /** The remote peers that have Socket.IO servers, by name. Bounded by the number of known peers. */
  readonly #remotePeers = new Map<string, RemotePeer>()
  /** Peers with messages that have been queued since the last flush. */
  readonly #unflushedPeers = new Set<RemotePeer>()
  /** The server groups that still had servers on other live peers when this peer stopped. Cleared on restart. */
  readonly #groupsActiveAtShutdown = new Set<string>()
  /**
   * The first sequence number to use for a newly added remote peer. It never decreases, because a peer that was removed
   * and added again might still remember the old numbers.
   */
  #initialSequence = 1
  #startedAt = -Infinity
  /** The peer that most recently became alive. */
  #lastJoiner = { name: '', at: -Infinity }
  #isAdvertised = false
  /** When the current shutdown started, or Infinity if there is none. */
  #shutdownStartedAt = Infinity
  #isStopped = false
  /** Whether shutdown is waiting for acknowledgments. */
  #isShutdownAwaitingAcks = false
  /** False if the shutdown timed out before the flush, in which case a missing acknowledgment proves nothing. */
  #hasTimeForAcks = true
  /** The loss that makes the current `stop()` reject, unless the peer is restarted first. */
  #loss: Loss | undefined
  /**
   * The number of packets that were emitted too late during shutdown, after the final flush. The servers on other peers
   * haven't received them.
   */
  #latePacketCount = 0
  #cancelDelayedAck: (() => void) | undefined
  #cancelMaintenance: (() => void) | undefined

  /**
   * Returns a peer's hub, creating it on first use. The hub outlives its last server, because it has to keep its
   * sequence numbers so that no message is delivered twice.
   */
  static of(port: PeerPort): AdapterHub {
    return port.getOrCreate(AdapterHub, () => new AdapterHub(port))
  }

  private constructor(port: PeerPort) {
    this.#port = port
    this.#discovery = new ServerDiscovery(port)
    this.disconnectListeners = new DisconnectListeners(port.clock)
    port.observe(this)
    port.shutdown.add({
      pause: () => this.#beginShutdown(),
      stopAcceptingWork: () => this.#beginShutdown(),
      isBusy: () => this.disconnectListeners.isBusy,
      flush: (limitMs) => this.#flushForShutdown(limitMs),
    })
  }

  get shutdownRegistry(): ShutdownRegistry {
    return this.#port.shutdown
  }

  get clock(): Clock {
    return this.#port.clock
  }

  get #isStopping(): boolean {
    return this.#shutdownStartedAt < Infinity
  }

  /** Whether the peer has started to shut down, and hasn't restarted. */
  get isStoppingOrStopped(): boolean {
    return this.#port.shutdown.isStopping || this.#isStopped
  }

  /** When the peer last started, according to its clock, or -Infinity if this hub hasn't seen it start. */
  get startedAt(): number {
    return this.#startedAt
  }

  /** Whether a live peer joined so recently that its servers might still be unknown. */
  get hasRecentJoiner(): boolean {
    const { name, at } = this.#lastJoiner
    const { isRunning, state } = this.#port
    return isRunning && this.clock.now() - at < recentJoinWindowMs && state.view.peer(name)?.state === 'alive'
  }

  open(server: LocalServer): void {
    this.#localServers.set(server.uid, server)
    this.#getOrCreateGroup(server.group).local.add(server)
    this.#enqueueForAllPeers([HubMessageKind.opened, server.uid, server.group])
    for (const uid of this.knownServers(server)) server.onServerFound?.(uid)
  }

  close(server: LocalServer): void {
    if (!this.#localServers.delete(server.uid)) return
    const { local } = this.#getOrCreateGroup(server.group)
    local.delete(server)
    for (const other of local) other.onServerLost(server.uid)
    this.#removeGroupIfEmpty(server.group)
    this.#enqueueForAllPeers([HubMessageKind.closed, server.uid])
  }

  /** Makes `stop()` reject unless the other peers acknowledge the packets sent so far. */
  requireDelivery(): void {
    for (const peer of this.#remotePeers.values()) peer.requireDelivery(this.#shutdownStartedAt)
  }

  /** Resolves once all live peers have acknowledged the packets sent so far, or after `ms`. */
  async waitForDelivery(ms = closeTimeoutMs): Promise<void> {
    await Promise.all([...this.#remotePeers.values()].map((peer) => peer.waitForDelivery(ms)))
  }

  /** Returns the UIDs of the other live servers in the group. */
  otherLiveServers({ uid: own, group }: LocalServer): string[] {
    const { local, remote } = this.#groups.get(group) ?? emptyGroup
    const uids = [...local].flatMap(({ uid }) => (uid === own ? [] : [uid]))
    for (const [{ isAlive }, servers] of remote) if (isAlive) uids.push(...servers)
    return uids
  }

  /** Like {@link AdapterHub.otherLiveServers}, but includes servers on failed peers. */
  knownServers({ uid: own, group }: LocalServer): string[] {
    const { local, remote } = this.#groups.get(group) ?? emptyGroup
    const uids = [...local].flatMap(({ uid }) => (uid === own ? [] : [uid]))
    for (const servers of remote.values()) uids.push(...servers)
    return uids
  }

  /** Whether this peer has stopped while other servers in the group were still running. */
  hasLeft({ group }: LocalServer): boolean {
    return this.#groupsActiveAtShutdown.has(group)
  }

  /**
   * Searches for undiscovered servers that would also receive a message sent now, and reports them to the listener.
   * Returns a function that cancels the search, or undefined if all servers are already known.
   */
  searchForServers({ group }: LocalServer, searcher: ServerSearchListener): (() => void) | undefined {
    return this.#discovery.search(group, this.#remotePeers.values(), searcher)
  }

  /** Reports that a server has missed packets, and has disconnected clients so that they notice the gap. */
  reportGap(clients: number): void {
    this.#port.reporter.report({
      code: 'ERR_PEER_LOST',
      subject: 'Socket.IO gap',
      cause: `a Socket.IO server missed packets from another server, and disconnected ${clients} clients`,
      remedy: 'look for a peer that was partitioned, stalled or crashed',
      lossKind: 'packets',
    })
  }

  isClosed({ uid }: LocalServer): boolean {
    return !this.#localServers.has(uid)
  }

  /** Whether `server` is closed or has no other servers to reach, in which case its requests would get no responses. */
  isAlone(server: LocalServer): boolean {
    if (this.isClosed(server)) return true
    return this.#isStopped && !this.#port.isStarting
      ? this.otherLiveServers(server).length === 0
      : !this.hasReceivers(server)
  }

  /** Whether any other server can receive a message from `server`, including servers that are yet to be discovered. */
  hasReceivers(server: LocalServer): boolean {
    const { cluster, local } = this.#groups.get(server.group) ?? createServerGroup(server.group)
    for (const peer of this.#remotePeers.values()) if (peer.isInCluster(cluster)) return true
    return local.size > (local.has(server) ? 1 : 0) || this.#mayHaveUnknownServers
  }

  /** A stall is ignored if no other peer has had a server, so that a lone server's emits stay cheap. */
  get #mayHaveUnknownServers(): boolean {
    return this.#discovery.isJoining || (this.#remotePeers.size > 0 && this.#discovery.isCatchingUp)
  }

  /**
   * Sends a message to all other servers in the group, including those that recently failed or haven't been discovered
   * yet. This works even if `server` is already closed.
   *
   * @param isVolatile whether to skip peers that can't accept the message immediately
   * @param isOptional whether the message is addressed only to the sender's own clients, so that losing it is harmless
   * @throws any error from {@link encodeMessage}
   */
  publish(server: LocalServer, content: unknown, isVolatile = false, isOptional = false): void {
    if (!this.hasReceivers(server)) return
    const { cluster, local } = this.#groups.get(server.group) ?? createServerGroup(server.group)
    const message = encodeMessage([HubMessageKind.message, server.uid, content])
    const parts = splitIntoParts(message)
    const importance = isVolatile || isOptional ? 'optional' : 'packet'
    if (importance === 'packet' && this.hasLeft(server)) this.#handleLatePacket(server)
    for (const other of local) if (other !== server) this.#deliverLocally(message, other)
    for (const peer of this.#remotePeers.values()) {
      if (peer.isInCluster(cluster) && (!isVolatile || peer.canSendImmediately))
        this.#enqueueFromServer(server, peer, parts, importance)
    }
    if (!isVolatile && this.#mayHaveUnknownServers)
      this.#discovery.bufferMessage({ uid: server.uid, group: server.group, parts })
    if (this.#isStopping && this.disconnectListeners.isInDeliberateCall) this.requireDelivery()
  }

  /** Only goodbyes make `stop()` reject, because a program can't be expected to stop its timers first. */
  #handleLatePacket(server: LocalServer): void {
    this.#latePacketCount++
    const { isInDeliberateCall, isBusy } = this.disconnectListeners
    if (this.#isStopping) {
      if (isInDeliberateCall) this.#loss ??= lateGoodbyesReport
    } else if (isInDeliberateCall && this.#port.shutdown.isStoppingLayers) {
      // The peer had already stopped when `stop()` was called with `grace`.
      this.#port.shutdown.addLoss(lateGoodbyesReport)
    } else if (isInDeliberateCall || isBusy) {
      // It is too late to reject. `io.close()` closes the server after its listeners have run, and rules out a restart.
      queueMicrotask(() => {
        if (this.isClosed(server) && !this.#port.isStarting)
          this.#port.reporter.report({ ...lateGoodbyesReport, lossKind: 'packets' })
      })
    }
  }

  /**
   * Sends a response to one other server.
   *
   * @throws any error from {@link encodeMessage}
   */
  respond(server: LocalServer, to: string, content: unknown, importance?: MessageImportance): void {
    const message = encodeMessage([HubMessageKind.response, server.uid, content, to])
    const local = this.#localServers.get(to)
    if (local !== undefined) return this.#deliverLocally(message, local)
    for (const peer of this.#remotePeers.values())
      if (peer.servers.has(to)) this.#enqueueForPeer(peer, splitIntoParts(message), importance)
  }

  // ---- Peer events

  started(): void {
    this.#startedAt = this.clock.now()
    this.#isAdvertised = this.#isShutdownAwaitingAcks = this.#isStopped = false
    for (const server of this.#localServers.values()) if (this.hasLeft(server)) server.onRejoin?.()
    this.#groupsActiveAtShutdown.clear()
    this.#latePacketCount = 0
    this.#discovery.handleStart()
    this.#runMaintenance()
  }

  #beginShutdown(): void {
    if (this.#port.isRunning && !this.#isStopping) this.#shutdownStartedAt = this.clock.now()
    this.requireDelivery()
  }

  #flushForShutdown(limitMs: number): Promise<void> | undefined {
    // If the peer is already stopped, don't wait. Packets buffered for a restart must not delay a second `stop()`.
    if (this.#isStopped && !this.#port.isStarting) return undefined
    this.#beginShutdown()
    const servers = [...this.#localServers.values()]
    const steps = servers.map((server) => server.handOff?.())
    const first = [...steps, this.#discovery.waitForJoin()].filter((step) => step !== undefined)
    const peers = [...this.#remotePeers.values()]
    // An `io.close()` call can still follow in the same tick.
    const mayEmitGoodbyes = this.disconnectListeners.isBusy || servers.some((server) => server.hasClients?.())
    const isPending = first.length > 0 || peers.some((peer) => peer.blocksShutdown)
    if (!isPending && !(mayEmitGoodbyes && peers.some((peer) => peer.isOpen))) return undefined
    this.#isShutdownAwaitingAcks = isPending
    this.#hasTimeForAcks = limitMs > 0
    // Leave at least half of the time for the acknowledgments.
    const waitMs = Math.min(limitMs / 2, this.#port.shutdown.isStoppingLayers ? listenersAfterGraceMs : Infinity)
    return this.#deliverLastPackets(first, this.clock.now() + waitMs)
  }

  /** Waits for `first`, for `disconnect` listeners up to the time `until`, and then for acknowledgments. */
  async #deliverLastPackets(first: readonly Promise<void>[], until: number): Promise<void> {
    const listeners = this.disconnectListeners
    const { incarnation } = this.#port
    await Promise.all(first)
    let count: number
    do {
      count = listeners.deliberateCount
      if (listeners.isBusy) await listeners.finished(until)
      if (this.#isStopped || this.#port.incarnation !== incarnation) return
      this.#isShutdownAwaitingAcks = true
      this.requireDelivery()
      await this.waitForDelivery(maxTimerDelayMs)
      this.#isShutdownAwaitingAcks = false
    } while (listeners.deliberateCount !== count && this.clock.now() < until)
  }

  startCancelled(): void {
    if (!this.#discovery.hasBufferedMessages) return
    this.#port.reporter.report({
      code: 'ERR_STOPPED',
      subject: 'Socket.IO start',
      cause: 'this peer was stopped while starting, so its Socket.IO packets reached no other peer',
      remedy: 'await ready() before stop()',
      lossKind: 'packets',
    })
  }

  stopping(): void {
    for (const peer of this.#remotePeers.values()) {
      if (peer.isAlive) for (const group of peer.servers.values()) this.#groupsActiveAtShutdown.add(group)
      const isSent = peer.flushFinal() && (peer.isAlive || !peer.lacksRequiredPackets)
      if (isSent && !(this.#isShutdownAwaitingAcks && peer.hasUnackedPackets)) continue
      const remedy = peer.isAlive ? 'raise the timeoutMS option of stop()' : 'that peer is not responding'
      const cause = `Socket.IO servers at ${peer.name} may be missing the last packets from this stopped peer`
      this.#port.reporter.report({
        code: 'ERR_STOPPED',
        subject: peer.name,
        cause,
        remedy,
        lossKind: 'packets',
      })
      if (peer.lacksRequiredPackets && (!isSent || this.#hasTimeForAcks))
        this.#loss ??= { code: 'ERR_TIMEOUT', cause, remedy }
    }
    this.#cancelDelayedAck?.()
    this.#cancelMaintenance?.()
    this.#cancelDelayedAck = this.#cancelMaintenance = undefined
    for (const peer of this.#remotePeers.values()) this.#removeRemote(peer)
    this.#discovery.handleStop()
    this.#isStopped = true
  }

  stopped(): void {
    const count = this.#latePacketCount
    const loss = this.#loss
    this.#latePacketCount = 0
    this.#loss = undefined
    this.#shutdownStartedAt = Infinity
    // If the peer is restarting, the packets will still be delivered.
    if (this.#port.isStarting) return
    if (loss !== undefined) this.#port.shutdown.addLoss(loss)
    this.#port.reporter.report({
      code: 'ERR_STOPPED',
      subject: 'Socket.IO stop',
      cause:
        "Socket.IO packets that were emitted while this peer was leaving the cluster haven't reached other servers",
      remedy: 'clear any timers that emit, and either pass grace to stop() or await io.close() first',
      lossKind: 'packets',
      count,
    })
  }

  notices(batch: readonly Notice[]): void {
    for (const notice of batch) {
      if (notice.kind === 'joined') this.#discovery.finishJoin()
      if (notice.kind === 'peer:start') this.#lastJoiner = { name: notice.peer, at: this.clock.now() }
      if (notice.kind === 'set') {
        if (userKey(notice.key) === undefined && fromSystemKey(notice.key) === advertisementName)
          this.#getOrCreateRemote(notice.peer)
        continue
      }
      const peer = 'peer' in notice ? this.#remotePeers.get(notice.peer) : undefined
      if (peer === undefined) continue
      if (notice.kind === 'peer:new') {
        // The peer has restarted, so remove its old incarnation. It is added again if it advertises Socket.IO servers.
        if (notice.incarnation > peer.incarnation) this.#removeRemote(peer)
      } else if (notice.kind === 'peer:start') this.#handlePeerAlive(peer)
      else if (notice.kind === 'peer:stop') this.#handlePeerStopped(peer, notice.reason === 'left')
      else if (notice.kind === 'peer:forgotten') this.#removeRemote(peer)
    }
  }

  linkUp(name: string): void {
    this.#remotePeers.get(name)?.resend()
  }

  /**
   * Resends unacknowledged messages when a connection closes. This opens a new connection, which either delivers them
   * or reveals that the remote process is gone.
   */
  linkDown(name: string, how: LinkDown): void {
    const peer = this.#remotePeers.get(name)
    if (how === 'closed') peer?.resend()
    else if (how === 'refused' && peer !== undefined) peer.isGone = true
  }

  drained(name: string): void {
    this.#remotePeers.get(name)?.handleDrain()
  }

  frame(bytes: Uint8Array, from: string): void {
    // Frames can still arrive while the peer is stopping.
    if (!this.#port.isRunning) return
    const frame = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
    const header = readHeader(frame)
    if (header === undefined) return this.#port.rejected(from, 'not a Socket.IO adapter frame', 'protocol')
    const peer = this.#getOrCreateRemote(from, header.sender)
    this.#handleNewIncarnation(peer, header.sender)
    // Ignore frames from, or addressed to, an earlier incarnation.
    if (header.sender !== peer.incarnation || (header.receiver !== 0 && header.receiver !== this.#port.incarnation))
      return
    peer.acknowledged(header, frame)
    this.#ensureStreamStarted(peer)
    if (!peer.receive(header, frame)) this.#port.rejected(from, 'malformed Socket.IO adapter frame')
    this.#cancelDelayedAck ??= this.#port.clock.after(ackDelayMs, () => {
      this.#cancelDelayedAck = undefined
      for (const each of this.#remotePeers.values()) each.sendAck()
    })
  }

  // ---- Remote peers

  /**
   * Returns the entry for a remote peer with Socket.IO servers. If the peer is new, it is also sent the local server
   * list.
   *
   * @param sender the peer's incarnation as given in a frame header, because a frame can arrive before any gossip about
   *   the peer
   */
  #getOrCreateRemote(name: string, sender = 0): RemotePeer {
    let peer = this.#remotePeers.get(name)
    if (peer !== undefined) return peer
    peer = new RemotePeer(name, this.#port, this.#initialSequence, (message) =>
      this.#handleRemoteMessage(peer!, message),
    )
    this.#remotePeers.set(name, peer)
    const { incarnation = 0, state } = this.#port.state.view.peer(name) ?? {}
    peer.incarnation = Math.max(incarnation, sender)
    peer.isAlive = state === 'alive' || state === 'suspect'
    peer.failedAt = this.#port.clock.now()
    this.#ensureStreamStarted(peer)
    if (peer.isAlive || sender > 0) this.#sendBufferedMessages(peer)
    return peer
  }

  #sendBufferedMessages(peer: RemotePeer): void {
    for (const message of this.#discovery.handlePeerFound(peer)) this.#enqueueFromServer(message, peer, message.parts)
  }

  #ensureStreamStarted(peer: RemotePeer): void {
    if (peer.isOpen) return
    // Don't open a stream to a peer that has left. Its last frames can arrive after its leave message.
    const member = this.#port.state.view.peer(peer.name)
    if (member?.state === 'left' && member.incarnation >= peer.incarnation) return
    peer.start(
      encodeMessage([HubMessageKind.servers, [...this.#localServers.values()].map(({ uid, group }) => [uid, group])]),
    )
    this.#scheduleFlush(peer)
  }

  #handleNewIncarnation(peer: RemotePeer, incarnation: number): void {
    if (incarnation <= peer.incarnation) return
    this.#removeServers(peer)
    peer.resetForIncarnation(incarnation)
    this.#discovery.stopWaitingForPeer(peer)
    this.#ensureStreamStarted(peer)
    // The peer may have restarted during a stall of this process.
    if (!this.#discovery.isJoining) this.#sendBufferedMessages(peer)
  }

  #handlePeerAlive(peer: RemotePeer): void {
    peer.isAlive = true
    peer.isGone = false
    this.#ensureStreamStarted(peer)
    peer.resend()
    for (const [uid, group] of peer.servers)
      for (const server of this.#getOrCreateGroup(group).local) server.onServerFound?.(uid)
  }

  #handlePeerStopped(peer: RemotePeer, hasLeft: boolean): void {
    peer.markStopped()
    this.#discovery.stopWaitingForPeer(peer)
    peer.isGone ||= hasLeft
    if (hasLeft) peer.close()
    for (const [uid, group] of peer.servers) this.#notifyServerLost(uid, group)
  }

  #removeRemote(peer: RemotePeer): void {
    this.#initialSequence = Math.max(this.#initialSequence, peer.nextSequence)
    peer.isAlive = false
    peer.close()
    this.#removeServers(peer)
    this.#discovery.stopWaitingForPeer(peer)
    this.#remotePeers.delete(peer.name)
    this.#unflushedPeers.delete(peer)
  }

  #handleRemoteMessage(peer: RemotePeer, message: Buffer): void {
    const [kind, uid, third, to] = decodeMessage(message) ?? []
    if (kind === HubMessageKind.servers && Array.isArray(uid)) {
      this.#removeServers(peer)
      for (const pair of uid as unknown[]) if (Array.isArray(pair)) this.#addServer(peer, pair[0], pair[1])
      peer.hasServerList = true
      this.#discovery.stopWaitingForPeer(peer)
    } else if (typeof uid !== 'string') {
      this.#port.rejected(peer.name, 'malformed Socket.IO adapter message')
    } else if (kind === HubMessageKind.message) {
      const [first, ...others] = this.#groups.get(peer.servers.get(uid) ?? '')?.local ?? []
      first?.receive(uid, third)
      for (const server of others) server.receive(uid, decodeMessage(message)?.[2])
    } else if (kind === HubMessageKind.response) {
      this.#localServers.get(to as string)?.receiveResponse(uid, third)
    } else if (kind === HubMessageKind.opened) {
      this.#addServer(peer, uid, third)
    } else if (kind === HubMessageKind.closed) {
      this.#removeServer(peer, uid)
    }
  }

  #addServer(peer: RemotePeer, uid: unknown, group: unknown): void {
    if (typeof uid !== 'string' || typeof group !== 'string' || peer.servers.has(uid)) return
    peer.servers.set(uid, group)
    const { cluster, local, remote } = this.#getOrCreateGroup(group)
    peer.clusters.set(cluster, (peer.clusters.get(cluster) ?? 0) + 1)
    remote.set(peer, (remote.get(peer) ?? new Set()).add(uid))
    for (const server of local) server.onServerFound?.(uid)
  }

  #removeServers(peer: RemotePeer): void {
    for (const uid of peer.servers.keys()) this.#removeServer(peer, uid)
  }

  #removeServer(peer: RemotePeer, uid: string): void {
    const name = peer.servers.get(uid)
    if (name === undefined) return
    peer.servers.delete(uid)
    const { cluster, remote } = this.#getOrCreateGroup(name)
    const left = (peer.clusters.get(cluster) ?? 0) - 1
    if (left > 0) peer.clusters.set(cluster, left)
    else peer.clusters.delete(cluster)
    remote.get(peer)?.delete(uid)
    if (remote.get(peer)?.size === 0) remote.delete(peer)
    this.#notifyServerLost(uid, name)
    this.#removeGroupIfEmpty(name)
  }

  #notifyServerLost(uid: string, group: string): void {
    for (const server of this.#groups.get(group)?.local ?? []) server.onServerLost(uid)
  }

  #getOrCreateGroup(name: string): ServerGroup {
    let group = this.#groups.get(name)
    if (group === undefined) this.#groups.set(name, (group = createServerGroup(name)))
    return group
  }

  #removeGroupIfEmpty(name: string): void {
    const group = this.#groups.get(name)
    if (group?.local.size === 0 && group.remote.size === 0) this.#groups.delete(name)
  }

  // ---- Sending

  #deliverLocally(message: Uint8Array, to: LocalServer): void {
    queueMicrotask(() => {
      if (!this.#localServers.has(to.uid)) return
      const [kind, from, content] = decodeMessage(message.subarray(partHeaderBytes)) as [number, string, unknown]
      if (kind === HubMessageKind.response) to.receiveResponse(from, content)
      else to.receive(from, content)
    })
  }

  #enqueueForAllPeers(fields: readonly unknown[]): void {
    const parts = splitIntoParts(encodeMessage(fields))
    for (const peer of this.#remotePeers.values()) this.#enqueueForPeer(peer, parts, 'control')
    this.#runMaintenance()
  }

  /**
   * Queues a message from a local server for a remote peer. Peers only accept messages from servers that they know to
   * be open. If the server has already closed, it is therefore announced as open again until the next flush.
   */
  #enqueueFromServer(
    { uid, group }: Pick<LocalServer, 'uid' | 'group'>,
    peer: RemotePeer,
    parts: readonly Uint8Array[],
    importance?: MessageImportance,
  ): void {
    if (!this.#localServers.has(uid) && !peer.reannouncedUids.has(uid)) {
      peer.reannouncedUids.add(uid)
      this.#enqueueForPeer(peer, splitIntoParts(encodeMessage([HubMessageKind.opened, uid, group])), 'control')
    }
    this.#enqueueForPeer(peer, parts, importance)
  }

  #enqueueForPeer(peer: RemotePeer, parts: readonly Uint8Array[], importance?: MessageImportance): void {
    if (!peer.add(parts, importance)) {
      const report = {
        code: 'ERR_OVERLOAD',
        subject: peer.name,
        cause: `Socket.IO servers at ${peer.name} are too slow: messages to them were dropped`,
        remedy: 'send less, or look for a stall on that peer',
        lossKind: 'packets',
      } as const
      this.#port.reporter.report(report)
      if (peer.isAlive && this.#isStopping) this.#loss ??= report
      peer.close()
      this.#ensureStreamStarted(peer)
    }
    this.#scheduleFlush(peer)
  }

  #scheduleFlush(peer: RemotePeer): void {
    if (this.#unflushedPeers.size === 0) queueMicrotask(() => this.#flush())
    this.#unflushedPeers.add(peer)
  }

  #flush(): void {
    const unflushed = [...this.#unflushedPeers]
    for (const peer of unflushed) {
      for (const uid of peer.reannouncedUids)
        this.#enqueueForPeer(peer, splitIntoParts(encodeMessage([HubMessageKind.closed, uid])), 'control')
      peer.reannouncedUids.clear()
    }
    this.#unflushedPeers.clear()
    for (const peer of unflushed) peer.flush()
    this.#scheduleMaintenance()
  }

  #scheduleMaintenance(): void {
    this.#cancelMaintenance ??= this.#port.clock.after(maintenanceIntervalMs, () => {
      this.#cancelMaintenance = undefined
      this.#runMaintenance()
    })
  }

  /**
   * Runs the periodic tasks: advertises the local servers, resends unacknowledged messages, and drops the messages
   * buffered for peers that have been down for too long.
   */
  #runMaintenance(): void {
    if (!this.#port.isRunning) return
    const needsAdvert = !this.#isAdvertised && this.#localServers.size > 0
    if (needsAdvert) this.#port.publishStartTime()
    if (needsAdvert) this.#isAdvertised = this.#port.advertise(advertisementName, Uint8Array.of(frameVersion))
    let needsRecheck = needsAdvert && !this.#isAdvertised
    for (const peer of this.#remotePeers.values()) {
      if (!peer.isAlive && this.#port.clock.now() - peer.failedAt > failedPeerRetentionMs) {
        peer.close()
        if (this.#port.state.view.peer(peer.name) === undefined) this.#removeRemote(peer)
      }
      if (peer.resendIfOverdue()) needsRecheck = true
    }
    if (needsRecheck) this.#scheduleMaintenance()
  }
}

function createServerGroup(name: string): ServerGroup {
  const [cluster = ''] = name.split('\0', 1)
  return { cluster, local: new Set(), remote: new Map() }
}

const emptyGroup = createServerGroup('')
