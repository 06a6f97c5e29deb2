import type { LinkDown } from '../../net/transport.js'
import type { RPCClient, WorkerLoss } from '../client/client.js'
import type { IncomingCall } from '../server/incoming.js'
import { incarnation32, MessageKind, serialsMessages } from './frame.js'
import type { OutgoingCall } from '../client/outgoing.js'
import type { PeerPort } from '../../peer/port.js'
import type { PeerSession, PeerSessions } from './session.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import type { RPCServer } from '../server/server.js'
import { UnresponsivePeerMonitor } from './unresponsive-peer-monitor.js'

/** A peer that has left closes its connections within this time. */
const leaveTimeoutMs = 1_000

/** A session with the calls of both directions. */
export type Session = PeerSession<OutgoingCall, IncomingCall>

/** Notices lost connections, lost peers and restarts, and has the client and the server end the calls concerned. */
export class ConnectionLossHandler {
  readonly #port: PeerPort
  readonly #sessions: PeerSessions<OutgoingCall, IncomingCall>
  readonly #registry: ServiceRegistry
  readonly #client: RPCClient
  readonly #server: RPCServer
  /** Sessions with peers that have left, while results may still arrive, and functions that cancel their timers. */
  readonly #leaving = new Map<Session, () => void>()
  /** Dead or unreachable peers that may still run, by name. Bounded by the sessions. */
  readonly #monitors = new Map<string, UnresponsivePeerMonitor>()
  /** The incarnation of each member that stopped last, which outlives its session. Bounded by the members. */
  readonly #endedIncarnations = new Map<string, number>()
  /** The own incarnation in which the calls of the sessions were last verified. */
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
    for (const cancelTimer of this.#leaving.values()) cancelTimer()
    this.#leaving.clear()
    for (const peer of this.#monitors.keys()) this.#stopMonitoring(peer)
    this.#endedIncarnations.clear()
  }

  forget(peer: string): void {
    this.#endedIncarnations.delete(peer)
  }

  /** The watch over a peer that is silent. */
  getMonitor(peer: string): UnresponsivePeerMonitor | undefined {
    return this.#monitors.size === 0 ? undefined : this.#monitors.get(peer)
  }

  /** Keeps the connection to a dead peer that may have calls with this one, for as long as its process may run. */
  keepsLink(peer: string): boolean {
    const port = this.#port
    const mayHaveCalls = this.#sessions.find(peer) !== undefined || this.#server.services.size > 0
    if (!mayHaveCalls || port.state.view.peer(peer)?.state === 'left') return false
    this.#startMonitoring(this.#sessions.open(peer))
    return true
  }

  /** Lets the calls of a session wait for as long as the other process may run. */
  #startMonitoring(session: Session): void {
    const port = this.#port
    const peer = session.name
    if (this.#monitors.has(peer)) return
    const monitor = new UnresponsivePeerMonitor(port, peer, {
      // An idle session sends no greeting, because the other peer may have no dispatcher and would reject the frame.
      ping: () => !session.isIdle && session.scheduleFrame(),
      hasCalls: () => !session.isIdle || port.backlog(peer) > 0,
      lost: () => {
        this.#stopMonitoring(peer)
        if (port.isConnected(peer)) return
        if (!this.#isLive(peer)) return this.#endSession(session)
        // Only sent calls are lost. Unsent calls wait for a dial, and go to another worker if the dial fails.
        this.#server.callerLost(session)
        this.#client.workerLost(session, 'sent')
      },
    })
    this.#monitors.set(peer, monitor)
  }

  /** Ends the watch over a peer, and closes its connection unless it is alive again. */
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

  linkUp(peer: string): void {
    if (this.#isLive(peer)) this.#stopMonitoring(peer)
    else this.getMonitor(peer)?.releaseFrames()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    for (const call of session.outgoing.values()) call.mayHaveBeenSent = true
    const wasConnected = session.isConnected
    session.isConnected = true
    if (wasConnected) this.#connectionLost(session)
    if (session.isInterrupted) this.#reconnected(session)
    session.drained()
  }

  linkDown(peer: string, how: LinkDown): void {
    this.getMonitor(peer)?.releaseFrames()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    session.isConnected = false
    if (this.#endIfLeaving(session)) return
    if (how === 'refused') this.#peerLost(session, 'unreached')
    else if (how === 'unreachable') this.#handleUnreachable(session)
    else {
      this.#connectionLost(session)
      if (!session.isIdle) session.scheduleFrame()
    }
    if (session.isIdle) this.#stopMonitoring(peer)
    this.#sessions.removeIfIdle(session)
  }

  /** Handles an unanswered dial. Unsent calls go to other workers. Sent calls wait, as the peer may only be blocked. */
  #handleUnreachable(session: Session): void {
    session.discard()
    const hasStartedCalls =
      session.outgoing.values().some(({ mayHaveBeenSent }) => mayHaveBeenSent) || session.incoming.size > 0
    if (hasStartedCalls || session.replayBuffer?.isEmpty === false) this.#startMonitoring(session)
    this.#client.workerLost(session, 'unsent')
    this.#connectionLost(session)
  }

  peerUp(peer: string): void {
    const wasUnresponsive = this.#monitors.has(peer)
    this.#stopMonitoring(peer)
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#leaving.get(session)?.()
    this.#leaving.delete(session)
    const incarnation = this.#memberIncarnation(peer)
    // a frame can bring a new incarnation before the membership does
    if (incarnation !== undefined && incarnation !== session.previousIncarnation) this.isCurrent(session, incarnation)
    // The other peer may have declared this peer dead too, and ended the calls between them.
    if (wasUnresponsive) this.#verify(session)
  }

  peerDown(peer: string, hasLeft: boolean): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#endedIncarnations.set(peer, session.incarnation)
    if (!hasLeft && !session.isConnected) {
      // Once the dial is given up, the calls that waited for it can safely go elsewhere.
      this.#port.drop(peer)
      this.#handleUnreachable(session)
    }
    if (!hasLeft && this.#monitors.has(peer)) return this.#client.workerUnresponsive(session)
    if (!hasLeft || !session.isConnected || session.isIdle) return this.#endSession(session)
    // The session stays open for a moment, because a peer's leave message can overtake its last results.
    this.#leaving.set(
      session,
      this.#port.clock.after(leaveTimeoutMs, () => this.#endIfLeaving(session)),
    )
  }

  /**
   * Ends the session of a peer that has left, once its connection closes or times out. Returns false for other peers.
   */
  #endIfLeaving(session: Session): boolean {
    const cancelTimer = this.#leaving.get(session)
    if (cancelTimer === undefined) return false
    cancelTimer()
    this.#leaving.delete(session)
    this.#endSession(session)
    return true
  }

  #endSession(session: Session): void {
    this.#stopMonitoring(session.name)
    this.#peerLost(session, 'gone')
    this.#sessions.removeIfIdle(session)
  }

  /** The connection was lost or replaced, and messages with it. */
  #connectionLost(session: Session): void {
    session.isInterrupted = true
    this.#client.connectionLost(session)
    this.#server.connectionLost(session)
  }

  /** Both sides repeat their answers and list their calls, so that lost calls fail at once and running calls go on. */
  #reconnected(session: Session): void {
    session.isInterrupted = false
    this.#server.reconnected(session)
    this.#client.reconnected(session)
    this.#verify(session)
  }

  #verify(session: Session): void {
    const { outgoing, incoming } = session
    for (const message of serialsMessages(MessageKind.verifyRunning, outgoing.values())) session.post(message)
    for (const message of serialsMessages(MessageKind.verifyAwaited, incoming.values())) session.post(message)
  }

  #peerLost(session: Session, loss: WorkerLoss): void {
    session.discard()
    this.#server.callerLost(session)
    this.#client.workerLost(session, loss)
  }

  /**
   * Whether an incarnation of the other peer is the current one. A new one ends the calls of its predecessor.
   *
   * Their 32 bits cannot order incarnations. The connection does: that of a new process replaces the old one. Only the
   * membership can be ahead of it, so the incarnation replaced last is refused unless the membership lists it.
   */
  isCurrent(session: Session, incarnation: number): boolean {
    const known = session.incarnation
    if (incarnation === known) return true
    const former = session.previousIncarnation || this.#endedIncarnations.get(session.name)
    if (incarnation === former && incarnation !== this.#memberIncarnation(session.name)) return false
    session.previousIncarnation = known
    session.incarnation = incarnation
    if (known === 0) return true
    this.#registry.load(session.name).reset()
    this.#peerLost(session, 'gone')
    return true
  }

  #memberIncarnation(peer: string): number | undefined {
    const member = this.#port.state.view.peer(peer)
    return member && incarnation32(member.incarnation)
  }

  /**
   * Verifies all calls after this peer has begun a new incarnation while running. Other peers take the new incarnation
   * for a restart, and drop their calls with this peer.
   */
  checkOwnIncarnation(): void {
    if (this.#incarnation === this.#port.incarnation) return
    this.#incarnation = this.#port.incarnation
    for (const session of this.#sessions.values()) {
      if (session.name === this.#port.name) continue
      this.#connectionLost(session)
      this.#reconnected(session)
    }
  }
}
