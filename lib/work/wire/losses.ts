import type { LinkDown } from '../../net/transport.js'
import type { Client, WorkerLoss } from '../client/client.js'
import type { IncomingCall } from '../server/incoming.js'
import { incarnation32, MessageKind, serialsMessages } from './frame.js'
import type { OutgoingCall } from '../client/outgoing.js'
import type { PeerPort } from '../../peer/port.js'
import type { PeerSession, PeerSessions } from './session.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import type { Server } from '../server/server.js'
import { Silence } from './silence.js'

/** A peer that has left closes its connections within this time. */
const partingMs = 1_000

/** A session with the calls of both directions. */
export type Session = PeerSession<OutgoingCall, IncomingCall>

/** Notices lost connections, lost peers and restarts, and has the client and the server end the calls concerned. */
export class Losses {
  readonly #port: PeerPort
  readonly #sessions: PeerSessions<OutgoingCall, IncomingCall>
  readonly #registry: ServiceRegistry
  readonly #client: Client
  readonly #server: Server
  /** Sessions with peers that have left, while results may still arrive, and functions that cancel their timers. */
  readonly #parting = new Map<Session, () => void>()
  /** Dead or unreachable peers that may still run, by name. Bounded by the sessions. */
  readonly #silences = new Map<string, Silence>()
  /** The incarnation of each member that stopped last, which outlives its session. Bounded by the members. */
  readonly #endedIncarnations = new Map<string, number>()
  /** The own incarnation in which the calls of the sessions were last verified. */
  #incarnation = 0

  constructor(
    sessions: PeerSessions<OutgoingCall, IncomingCall>,
    registry: ServiceRegistry,
    client: Client,
    server: Server,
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
    for (const cancelTimer of this.#parting.values()) cancelTimer()
    this.#parting.clear()
    for (const peer of this.#silences.keys()) this.#endSilence(peer)
    this.#endedIncarnations.clear()
  }

  forget(peer: string): void {
    this.#endedIncarnations.delete(peer)
  }

  /** The watch over a peer that is silent. */
  silenceOf(peer: string): Silence | undefined {
    return this.#silences.size === 0 ? undefined : this.#silences.get(peer)
  }

  /** Keeps the connection to a dead peer that may have calls with this one, for as long as its process may run. */
  keepsLink(peer: string): boolean {
    const port = this.#port
    const mayHaveCalls = this.#sessions.find(peer) !== undefined || this.#server.services.size > 0
    if (!mayHaveCalls || port.state.view.peer(peer)?.state === 'left') return false
    this.#watch(this.#sessions.open(peer))
    return true
  }

  /** Lets the calls of a session wait for as long as the other process may run. */
  #watch(session: Session): void {
    const port = this.#port
    const peer = session.name
    if (this.#silences.has(peer)) return
    const silence = new Silence(port, peer, {
      // An idle session sends no greeting, because the other peer may have no dispatcher and would reject the frame.
      greet: () => !session.isIdle && session.greet(),
      hasCalls: () => !session.isIdle || port.backlog(peer) > 0,
      lost: () => {
        this.#endSilence(peer)
        if (port.isConnected(peer)) return
        if (!this.#isLive(peer)) return this.#ended(session)
        // Only sent calls are lost. Unsent calls wait for a dial, and go to another worker if the dial fails.
        this.#server.callerLost(session)
        this.#client.workerLost(session, 'sent')
      },
    })
    this.#silences.set(peer, silence)
  }

  /** Ends the watch over a peer, and closes its connection unless it is alive again. */
  #endSilence(peer: string): void {
    const silence = this.#silences.get(peer)
    if (silence === undefined) return
    this.#silences.delete(peer)
    silence.end()
    if (!this.#isLive(peer)) this.#port.drop(peer)
  }

  #isLive(peer: string): boolean {
    const state = this.#port.state.view.peer(peer)?.state
    return state === 'alive' || state === 'suspect'
  }

  linkUp(peer: string): void {
    if (this.#isLive(peer)) this.#endSilence(peer)
    else this.silenceOf(peer)?.release()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    for (const call of session.outgoing.values()) call.mayHaveLeft = true
    const wasConnected = session.isConnected
    session.isConnected = true
    if (wasConnected) this.#connectionLost(session)
    if (session.isInterrupted) this.#reconnected(session)
    session.drained()
  }

  linkDown(peer: string, how: LinkDown): void {
    this.silenceOf(peer)?.release()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    session.isConnected = false
    if (this.#parted(session)) return
    if (how === 'refused') this.#peerLost(session, 'unreached')
    else if (how === 'unreachable') this.#unreached(session)
    else {
      this.#connectionLost(session)
      if (!session.isIdle) session.greet()
    }
    if (session.isIdle) this.#endSilence(peer)
    this.#sessions.endIdle(session)
  }

  /** Handles an unanswered dial. Unsent calls go to other workers. Sent calls wait, as the peer may only be blocked. */
  #unreached(session: Session): void {
    session.discard()
    const hasBegunCalls = session.outgoing.values().some(({ mayHaveLeft }) => mayHaveLeft) || session.incoming.size > 0
    if (hasBegunCalls || session.answers?.isEmpty === false) this.#watch(session)
    this.#client.workerLost(session, 'unsent')
    this.#connectionLost(session)
  }

  peerUp(peer: string): void {
    const wasSilent = this.#silences.has(peer)
    this.#endSilence(peer)
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#parting.get(session)?.()
    this.#parting.delete(session)
    const incarnation = this.#memberIncarnation(peer)
    // a frame can bring a new incarnation before the membership does
    if (incarnation !== undefined && incarnation !== session.formerIncarnation) this.isCurrent(session, incarnation)
    // The other peer may have declared this peer dead too, and ended the calls between them.
    if (wasSilent) this.#verify(session)
  }

  peerDown(peer: string, hasLeft: boolean): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#endedIncarnations.set(peer, session.incarnation)
    if (!hasLeft && !session.isConnected) {
      // Once the dial is given up, the calls that waited for it can safely go elsewhere.
      this.#port.drop(peer)
      this.#unreached(session)
    }
    if (!hasLeft && this.#silences.has(peer)) return this.#client.workerSilent(session)
    if (!hasLeft || !session.isConnected || session.isIdle) return this.#ended(session)
    // The session stays open for a moment, because a peer's leave message can overtake its last results.
    this.#parting.set(
      session,
      this.#port.clock.after(partingMs, () => this.#parted(session)),
    )
  }

  /**
   * Ends the session of a peer that has left, once its connection closes or times out. Returns false for other peers.
   */
  #parted(session: Session): boolean {
    const cancelTimer = this.#parting.get(session)
    if (cancelTimer === undefined) return false
    cancelTimer()
    this.#parting.delete(session)
    this.#ended(session)
    return true
  }

  #ended(session: Session): void {
    this.#endSilence(session.name)
    this.#peerLost(session, 'gone')
    this.#sessions.endIdle(session)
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
    const former = session.formerIncarnation || this.#endedIncarnations.get(session.name)
    if (incarnation === former && incarnation !== this.#memberIncarnation(session.name)) return false
    session.formerIncarnation = known
    session.incarnation = incarnation
    if (known === 0) return true
    this.#registry.load(session.name).reset()
    this.#peerLost(session, 'gone')
    return true
  }

  #memberIncarnation(peer: string): number | undefined {
    const standing = this.#port.state.view.peer(peer)
    return standing && incarnation32(standing.incarnation)
  }

  /**
   * Verifies all calls after this peer has begun a new incarnation while running. Other peers take the new incarnation
   * for a restart, and drop their calls with this peer.
   */
  followOwnIncarnation(): void {
    if (this.#incarnation === this.#port.incarnation) return
    this.#incarnation = this.#port.incarnation
    for (const session of this.#sessions.values()) {
      if (session.name === this.#port.name) continue
      this.#connectionLost(session)
      this.#reconnected(session)
    }
  }
}
