import type { LinkDown } from '../../net/transport.js'
import type { RPCClient, WorkerLoss } from '../client/client.js'
import type { IncomingCall } from '../server/incoming.js'
import { toWireIncarnation, MessageKind, createSerialListMessages } from './frame.js'
import type { OutgoingCall } from '../client/outgoing.js'
import type { PeerPort } from '../../peer/port.js'
import type { PeerSession, PeerSessions } from './session.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import type { RPCServer } from '../server/server.js'
import { UnresponsivePeerMonitor } from './unresponsive-peer-monitor.js'

/** How long to wait for a peer that has left the cluster to close its connections. */
const leaveTimeoutMs = 1_000

/** A session that has both outgoing and incoming calls. */
export type Session = PeerSession<OutgoingCall, IncomingCall>

/** Detects lost connections, lost peers and restarts, and tells the client and the server to end the affected calls. */
export class ConnectionLossHandler {
  readonly #port: PeerPort
  readonly #sessions: PeerSessions<OutgoingCall, IncomingCall>
  readonly #registry: ServiceRegistry
  readonly #client: RPCClient
  readonly #server: RPCServer
  /**
   * Sessions with peers that have left the cluster but whose last results may still arrive. Each maps to a function
   * that cancels the session's timeout.
   */
  readonly #leavingSessions = new Map<Session, () => void>()
  /**
   * The monitors that watch dead or unreachable peers whose processes may still be running, by peer name. There is at
   * most one per session.
   */
  readonly #monitors = new Map<string, UnresponsivePeerMonitor>()
  /**
   * The incarnation that each cluster member had when it last left or was declared dead. The entry is kept after the
   * session ends, and there is at most one per member.
   */
  readonly #endedIncarnations = new Map<string, number>()
  /** This peer's incarnation as of the last check. A change means that other peers may have dropped its calls. */
  #incarnation = 0

  constructor(
    sessions: PeerSessions<OutgoingCall, IncomingCall>,
    registry: ServiceRegistry,
    client: RPCClient,
    server: RPCServer,
  ) {
    this.#port = sessions.port
    this.#sessions = sessions
    this.#registry = registry
    this.#client = client
    this.#server = server
  }

  start(): void {
    this.#incarnation = this.#port.incarnation
  }

  stop(): void {
    for (const cancelTimer of this.#leavingSessions.values()) cancelTimer()
    this.#leavingSessions.clear()
    for (const peer of this.#monitors.keys()) this.#stopMonitoring(peer)
    this.#endedIncarnations.clear()
  }

  forget(peer: string): void {
    this.#endedIncarnations.delete(peer)
  }

  /** Returns the monitor for an unresponsive peer, or undefined if the peer isn't being monitored. */
  getMonitor(peer: string): UnresponsivePeerMonitor | undefined {
    return this.#monitors.size === 0 ? undefined : this.#monitors.get(peer)
  }

  /**
   * Returns whether to keep the connection to a peer that was declared dead. If there may be calls in flight to or from
   * that peer, the connection is kept for as long as its process may be running.
   */
  shouldKeepConnection(peer: string): boolean {
    const port = this.#port
    const mayHaveCalls = this.#sessions.find(peer) !== undefined || this.#server.services.size > 0
    if (!mayHaveCalls || port.state.view.peer(peer)?.state === 'left') return false
    this.#startMonitoring(this.#sessions.open(peer))
    return true
  }

  /**
   * Monitors an unresponsive peer, so that the session's calls keep waiting for as long as its process may be running.
   */
  #startMonitoring(session: Session): void {
    const port = this.#port
    const peer = session.name
    if (this.#monitors.has(peer)) return
    const monitor = new UnresponsivePeerMonitor(port, peer, {
      // Ping with an empty frame only if the session has calls. If it has none, the other peer may not have a
      // dispatcher, and would then reject the frame.
      ping: () => !session.isIdle && session.scheduleFrame(),
      hasCalls: () => !session.isIdle || port.backlog(peer) > 0,
      onLost: () => {
        this.#stopMonitoring(peer)
        if (port.isConnected(peer)) return
        if (!this.#isLive(peer)) return this.#endSession(session)
        // Only calls that were sent are lost. Unsent calls wait for a connection attempt, and go to another worker if
        // it fails.
        this.#server.handleCallerLost(session)
        this.#client.handleWorkerLost(session, 'sent')
      },
    })
    this.#monitors.set(peer, monitor)
  }

  /** Stops monitoring a peer, and closes its connection unless it is alive again. */
  #stopMonitoring(peer: string): void {
    const monitor = this.#monitors.get(peer)
    if (monitor === undefined) return
    this.#monitors.delete(peer)
    monitor.end()
    if (!this.#isLive(peer)) this.#port.drop(peer)
  }

  #isLive(peer: string): boolean {
    const state = this.#port.state.view.peer(peer)?.state
    return state === 'alive' || state === 'suspect'
  }

  handleLinkUp(peer: string): void {
    if (this.#isLive(peer)) this.#stopMonitoring(peer)
    else this.getMonitor(peer)?.releaseFrames()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    for (const call of session.outgoing.values()) call.mayHaveBeenSent = true
    const wasConnected = session.isConnected
    session.isConnected = true
    if (wasConnected) this.#handleConnectionLost(session)
    if (session.isInterrupted) this.#handleReconnect(session)
    session.handleDrain()
  }

  handleLinkDown(peer: string, how: LinkDown): void {
    this.getMonitor(peer)?.releaseFrames()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    session.isConnected = false
    if (this.#endIfLeaving(session)) return
    if (how === 'refused') this.#handlePeerLost(session, 'unreached')
    else if (how === 'unreachable') this.#handleUnreachable(session)
    else {
      this.#handleConnectionLost(session)
      if (!session.isIdle) session.scheduleFrame()
    }
    if (session.isIdle) this.#stopMonitoring(peer)
    this.#sessions.removeIfIdle(session)
  }

  /**
   * Handles a connection attempt that got no response. Unsent calls go to other workers. Sent calls keep waiting,
   * because the peer may only be blocked.
   */
  #handleUnreachable(session: Session): void {
    session.discard()
    const hasStartedCalls =
      session.outgoing.values().some(({ mayHaveBeenSent }) => mayHaveBeenSent) || session.incoming.size > 0
    if (hasStartedCalls || session.replayBuffer?.isEmpty === false) this.#startMonitoring(session)
    this.#client.handleWorkerLost(session, 'unsent')
    this.#handleConnectionLost(session)
  }

  handlePeerUp(peer: string): void {
    const wasUnresponsive = this.#monitors.has(peer)
    this.#stopMonitoring(peer)
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#leavingSessions.get(session)?.()
    this.#leavingSessions.delete(session)
    const incarnation = this.#memberIncarnation(peer)
    // A frame can reveal a new incarnation before the membership protocol does.
    if (incarnation !== undefined && incarnation !== session.previousIncarnation)
      this.acceptIncarnation(session, incarnation)
    // The other peer may have declared this peer dead too, and ended the calls between them.
    if (wasUnresponsive) this.#verifyCalls(session)
  }

  handlePeerDown(peer: string, hasLeft: boolean): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    // A frame can reveal a restart before the membership protocol does. The session's calls then belong to the new
    // incarnation, whereas this notice is about the previous one.
    if (session.isConnected && this.#isLive(peer) && session.incarnation === this.#memberIncarnation(peer)) return
    this.#endedIncarnations.set(peer, session.incarnation)
    if (!hasLeft && !session.isConnected) {
      // Abort the connection attempt, so that the calls that were waiting for it can safely go to other workers.
      this.#port.drop(peer)
      this.#handleUnreachable(session)
    }
    if (!hasLeft && this.#monitors.has(peer)) return this.#client.handleWorkerUnresponsive(session)
    if (!hasLeft || !session.isConnected || session.isIdle) return this.#endSession(session)
    // Keep the session open for a moment, because a peer's leave message can overtake its last results.
    this.#leavingSessions.set(
      session,
      this.#port.clock.after(leaveTimeoutMs, () => this.#endIfLeaving(session)),
    )
  }

  /**
   * Ends the session of a peer that has left, once its connection closes or times out. Returns false for other peers.
   */
  #endIfLeaving(session: Session): boolean {
    const cancelTimer = this.#leavingSessions.get(session)
    if (cancelTimer === undefined) return false
    cancelTimer()
    this.#leavingSessions.delete(session)
    this.#endSession(session)
    return true
  }

  #endSession(session: Session): void {
    this.#stopMonitoring(session.name)
    this.#handlePeerLost(session, 'gone')
    this.#sessions.removeIfIdle(session)
  }

  /** Called when the connection has been lost or replaced, in which case messages may have been lost too. */
  #handleConnectionLost(session: Session): void {
    session.isInterrupted = true
    this.#client.handleConnectionLost(session)
    this.#server.handleConnectionLost(session)
  }

  /**
   * Recovers after a reconnect. Both peers resend their responses and exchange lists of their calls, so that lost calls
   * fail immediately and running calls continue.
   */
  #handleReconnect(session: Session): void {
    session.isInterrupted = false
    this.#server.handleReconnect(session)
    this.#client.handleReconnect(session)
    this.#verifyCalls(session)
  }

  #verifyCalls(session: Session): void {
    const { outgoing, incoming } = session
    for (const message of createSerialListMessages(MessageKind.verifyRunning, outgoing.values())) session.post(message)
    for (const message of createSerialListMessages(MessageKind.verifyAwaited, incoming.values())) session.post(message)
  }

  #handlePeerLost(session: Session, loss: WorkerLoss): void {
    session.discard()
    this.#server.handleCallerLost(session)
    this.#client.handleWorkerLost(session, loss)
  }

  /**
   * Returns whether `incarnation` is the other peer's current incarnation. If it is a new one, adopts it and ends the
   * calls of the previous one.
   *
   * Incarnations can't be ordered by their 32-bit values, so the last one seen on the connection is normally taken as
   * current: a new process's connection replaces the old one. But the membership list can report a restart before the
   * old connection is gone, so the previous incarnation is rejected unless the membership list still has it.
   */
  acceptIncarnation(session: Session, incarnation: number): boolean {
    const known = session.incarnation
    if (incarnation === known) return true
    const former = session.previousIncarnation || this.#endedIncarnations.get(session.name)
    if (incarnation === former && incarnation !== this.#memberIncarnation(session.name)) return false
    session.previousIncarnation = known
    session.incarnation = incarnation
    if (known === 0) return true
    this.#registry.load(session.name).reset()
    this.#handlePeerLost(session, 'gone')
    return true
  }

  #memberIncarnation(peer: string): number | undefined {
    const member = this.#port.state.view.peer(peer)
    return member && toWireIncarnation(member.incarnation)
  }

  /**
   * If this peer's incarnation has changed while it was running, checks which calls the other peers still have. They
   * interpret a new incarnation as a restart, and drop their calls to and from this peer.
   */
  checkOwnIncarnation(): void {
    if (this.#incarnation === this.#port.incarnation) return
    this.#incarnation = this.#port.incarnation
    for (const session of this.#sessions.values()) {
      if (session.name === this.#port.name) continue
      this.#handleConnectionLost(session)
      this.#handleReconnect(session)
    }
  }
}
