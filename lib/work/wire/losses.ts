import type { LinkDown } from '../../net/transport.js'
import type { Client, WorkerLoss } from '../client/client.js'
import type { IncomingCall } from '../server/incoming.js'
import { incarnation32, MessageKind, serialsMessages } from './frame.js'
import type { OutgoingCall } from '../client/outgoing.js'
import type { PeerPort } from '../../peer/port.js'
import type { PeerSession, PeerSessions } from './session.js'
import type { Roster } from '../routing/roster.js'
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
  readonly #roster: Roster
  readonly #client: Client
  readonly #server: Server
  /** Sessions with peers that have left, while results may still arrive, and functions that cancel their timers. */
  readonly #parting = new Map<Session, () => void>()
  /** Dead peers that may still run, by name. Bounded by the connections. */
  readonly #silences = new Map<string, Silence>()
  /** The incarnation of each member that stopped last, which outlives its session. Bounded by the members. */
  readonly #endedIncarnations = new Map<string, number>()
  /** The own incarnation in which the calls of the sessions were last verified. */
  #incarnation = 0

  constructor(sessions: PeerSessions<OutgoingCall, IncomingCall>, roster: Roster, client: Client, server: Server) {
    this.#port = sessions.port
    this.#sessions = sessions
    this.#roster = roster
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
    if (!mayHaveCalls || port.state.standing(peer)?.state === 'left') return false
    if (this.#silences.has(peer)) return true
    const session = this.#sessions.open(peer)
    const silence = new Silence(port, peer, {
      // a peer without a dispatcher would reject the frame
      greet: () => !session.isIdle && session.greet(),
      hasCalls: () => !session.isIdle || port.backlog(peer) > 0,
      lost: () => {
        this.#endSilence(peer)
        if (!port.isConnected(peer)) this.#ended(session)
      },
    })
    this.#silences.set(peer, silence)
    return true
  }

  /** Ends the watch over a peer, and closes its connection unless it is alive again. */
  #endSilence(peer: string): void {
    const silence = this.#silences.get(peer)
    if (silence === undefined) return
    this.#silences.delete(peer)
    silence.end()
    const state = this.#port.state.standing(peer)?.state
    if (state !== 'alive' && state !== 'suspect') this.#port.drop(peer)
  }

  linkUp(peer: string): void {
    this.silenceOf(peer)?.release()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    for (const call of session.outgoing.values()) call.mayHaveLeft = true
    if (session.isConnected) this.#connectionLost(session)
    session.isConnected = true
    session.drained()
  }

  linkDown(peer: string, how: LinkDown): void {
    this.silenceOf(peer)?.release()
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    session.isConnected = false
    if (this.#parted(session)) return
    if (how === 'closed') this.#connectionLost(session)
    else this.#peerLost(session, 'unreached')
    if (session.isIdle) this.#endSilence(peer)
    this.#sessions.endIdle(session)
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
    // it may have taken this peer for dead too, and ended its calls
    if (wasSilent) this.#verify(session)
  }

  peerDown(peer: string, hasLeft: boolean): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#endedIncarnations.set(peer, session.incarnation)
    if (!hasLeft && this.#silences.has(peer)) return this.#client.workerSilent(session)
    if (!hasLeft && session.outgoing.values().some(({ mayHaveLeft }) => !mayHaveLeft)) {
      // A blocked peer has not answered the dial. Once that is given up, these calls can safely go elsewhere.
      this.#port.drop(peer)
      this.#peerLost(session, 'unreached')
    }
    if (!hasLeft || !session.isConnected || session.isIdle) return this.#ended(session)
    // Its leave can overtake its last results.
    this.#parting.set(
      session,
      this.#port.clock.after(partingMs, () => this.#parted(session)),
    )
  }

  /** The connection of a peer that has left is closed, or should be. Returns false for other peers. */
  #parted(session: Session): boolean {
    const cancelTimer = this.#parting.get(session)
    if (cancelTimer === undefined) return false
    cancelTimer()
    this.#parting.delete(session)
    this.#ended(session)
    return true
  }

  #ended(session: Session): void {
    this.#peerLost(session, 'gone')
    this.#sessions.endIdle(session)
  }

  /**
   * The connection was lost or replaced, and messages with it. Both sides list their calls, so that lost ones fail at
   * once and running ones go on.
   */
  #connectionLost(session: Session): void {
    this.#client.connectionLost(session)
    this.#server.connectionLost(session)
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
    this.#roster.load(session.name).reset()
    this.#peerLost(session, 'gone')
    return true
  }

  #memberIncarnation(peer: string): number | undefined {
    const standing = this.#port.state.standing(peer)
    return standing && incarnation32(standing.incarnation)
  }

  /** Other peers take a new incarnation for a restart and drop their calls with this peer, even if it went on. */
  followOwnIncarnation(): void {
    if (this.#incarnation === this.#port.incarnation) return
    this.#incarnation = this.#port.incarnation
    for (const session of this.#sessions.values()) if (session.name !== this.#port.name) this.#connectionLost(session)
  }
}
