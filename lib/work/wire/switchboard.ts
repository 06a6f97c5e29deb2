import type { Notice } from '../../gossip/effects.js'
import { crossings, thresholds } from '../../common/pure/thresholds.js'
import { systemName, userKey } from '../../peer/names.js'
import type { LinkDown } from '../../net/transport.js'
import type { PeerObserver, PeerPort } from '../../peer/port.js'
import { Advertiser } from '../routing/adverts.js'
import { Client } from '../client/client.js'
import type { DurableJobs } from '../jobs/durable.js'
import { incarnation32, MessageKind, readFrameHead, serialsMessages } from './frame.js'
import { nameBytes, type waitSettings } from '../options.js'
import { receiveMessages } from './receive.js'
import { Roster } from '../routing/roster.js'
import { quietMsMax, Server, type ServerLimits } from '../server/server.js'
import type { Service } from '../server/service.js'
import { type PeerSession, PeerSessions } from './session.js'
import { OutcomeCounts } from '../stats.js'
import { Waiters } from '../jobs/waiters.js'

/** A peer that has left closes its connections within this time. */
const partingMs = 1_000

/** A dispatcher, as its switchboard sees it. */
interface SwitchboardUser {
  /** The peer stops. */
  stop(why: string): void
}

/**
 * Connects the dispatchers of one peer with other peers: passes messages to the client and the server, keeps a session
 * for each peer, and notices lost peers.
 *
 * It outlives the last dispatcher, and refuses calls from peers that have not heard yet that the services are gone.
 * They try another worker at once instead of waiting for a timeout.
 */
export class Switchboard implements PeerObserver {
  readonly port: PeerPort
  readonly roster: Roster
  readonly client: Client
  readonly server: Server
  /** Undefined while the peer has no queue. */
  durable: DurableJobs | undefined
  readonly #adverts: Advertiser
  readonly #users = new Set<SwitchboardUser>()
  readonly #unobserve: () => void
  readonly #sessions: PeerSessions
  /** Sessions with peers that have left, while results may still arrive, and functions that cancel their timers. */
  readonly #parting = new Map<PeerSession, () => void>()
  /** The incarnation of each member that stopped last, which outlives its session. Bounded by the members. */
  readonly #endedIncarnations = new Map<string, number>()
  /** Functions that end the waits of {@link callersRedirected}. */
  readonly #redirections = new Set<() => void>()
  readonly #names = new Map<string, Uint8Array>()
  readonly #waiters: Waiters
  /** Whether the peer runs and takes frames. */
  #isOpen = false
  /** The own incarnation in which the calls of the sessions were last verified. */
  #incarnation = 0

  /** Returns the switchboard of a peer. The first dispatcher creates it, and its limits apply to all. */
  static of(port: PeerPort, limits: ServerLimits): Switchboard {
    const last = port.owned(Switchboard)
    if (last !== undefined && last.#users.size === 0) {
      last.#unobserve()
      port.disown(Switchboard)
    }
    return port.own(Switchboard, () => new Switchboard(port, limits))
  }

  private constructor(port: PeerPort, limits: ServerLimits) {
    const { maxPayloadBytes } = limits
    this.port = port
    this.#sessions = new PeerSessions(port, (frame, from) => this.frame(frame, from))
    this.#waiters = new Waiters(port.clock)
    this.roster = new Roster(() => this.#waiters.check())
    this.server = new Server(port, limits)
    this.client = new Client({ port, roster: this.roster, sessions: this.#sessions, maxPayloadBytes })
    this.#adverts = new Advertiser(port, this.server, this.roster)
    this.#unobserve = port.observe(this)
  }

  join(user: SwitchboardUser): void {
    this.#users.add(user)
  }

  /** A dispatcher has stopped. With the last one all work ends, except that calls are refused. */
  leave(user: SwitchboardUser, why: string): void {
    this.#users.delete(user)
    this.#waiters.stop(user, why)
    if (this.#users.size > 0) return
    this.stopping()
    this.#isOpen = this.port.isRunning
  }

  /** Starts to count the outcomes of calls, for metrics. */
  measure(): void {
    this.client.outcomes ??= new OutcomeCounts()
    this.server.runner.outcomes ??= new OutcomeCounts()
  }

  /** The encoded name of a service. @throws TelepathineError `ERR_KEY` */
  nameBytes(name: string): Uint8Array {
    let bytes = this.#names.get(name)
    if (bytes === undefined) {
      bytes = nameBytes('name', name, 'ERR_KEY')
      if (this.#names.size >= thresholds.serviceNamesMax) {
        crossings.serviceNamesMax++
        this.#names.clear()
      }
      this.#names.set(name, bytes)
    }
    return bytes
  }

  /** Resolves once `count` peers serve a name. */
  waitFor(
    user: SwitchboardUser,
    name: string,
    { count, timeoutMs, signal }: ReturnType<typeof waitSettings>,
  ): Promise<void> {
    const isMet = (): boolean => this.roster.endpoints(name).length >= count
    const what = `waiting for ${count} workers of ${JSON.stringify(name)}`
    return this.#waiters.wait(user, { what, isMet, timeoutMs, signal })
  }

  // ---- services

  /** @throws TelepathineError `ERR_TOO_LARGE`, and the service is not served then */
  offer(service: Service): void {
    this.#adverts.offer(service)
    this.#serve(service)
  }

  #serve(service: Service): void {
    const { name, offer, settings } = service
    const { port } = this
    this.server.services.set(name, service)
    if (port.isRunning) this.roster.offer(port.name, name, offer)
    if (settings.durable && port.isRunning && this.durable?.isStopping === false) this.durable.consumers.serve(service)
  }

  withdraw(service: Service): void {
    this.roster.offer(this.port.name, service.name, undefined)
    this.#adverts.withdraw(service)
  }

  /** Resolves when callers seem to know which services were withdrawn; see {@link Server.whenRedirected}. */
  async callersRedirected(): Promise<void> {
    if (this.server.counts.served === 0) return
    // A caller that stands still sends no calls either. They would come later.
    const others = [...this.#sessions.values()].filter(({ name }) => name !== this.port.name)
    const callers = others.filter(({ isConnected }) => isConnected)
    await new Promise<void>((resolve) => {
      const end = (): void => {
        cancel()
        this.#redirections.delete(end)
        resolve()
      }
      let cancel = this.client.whenAnswered(callers, quietMsMax, () => {
        cancel = this.server.whenRedirected(end)
      })
      this.#redirections.add(end)
    })
  }

  /** The user's measure of the peer's load; undefined for the machine's load average. */
  get status(): (() => unknown) | undefined {
    return this.#adverts.status
  }

  set status(status: (() => unknown) | undefined) {
    this.#adverts.status = status
  }

  // ---- events of the peer

  started(): void {
    this.#isOpen = true
    this.#incarnation = this.port.incarnation
    this.roster.setAlive(this.port.name, true)
    for (const service of this.server.services.values()) {
      this.#adverts.renew(service)
      this.#serve(service)
    }
    this.durable?.started()
  }

  stopping(): void {
    this.#isOpen = false
    this.durable?.stopping()
    this.server.stop()
    const why = `${this.port.name} was stopped`
    this.client.stop(undefined, why)
    this.#waiters.stop(undefined, why)
    for (const user of this.#users) user.stop(why)
    for (const end of this.#redirections) end()
    this.#adverts.stop()
    this.#sessions.flush()
    this.roster.forget(this.port.name)
    for (const cancelTimer of this.#parting.values()) cancelTimer()
    this.#parting.clear()
    this.#endedIncarnations.clear()
    this.#sessions.clear()
  }

  frame(bytes: Uint8Array, from: string): void {
    if (!this.#isOpen) return
    const head = readFrameHead(bytes)
    if (head === undefined) return this.port.rejected(from, 'not a frame of work')
    const session = this.#sessions.open(from)
    this.#followOwnIncarnation()
    if (from !== this.port.name) {
      if (!this.#isCurrent(session, head.sender)) return
      // meant for a predecessor of this peer: answer, so that the sender learns the new incarnation
      if (head.receiver !== 0 && head.receiver !== this.#sessions.incarnation) return session.greet()
    }
    const frame = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
    const isWellFormed = receiveMessages(this, session, frame)
    if (!isWellFormed) this.port.rejected(from, 'malformed frame of work')
  }

  linkUp(peer: string): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    for (const call of session.outgoing.values()) call.mayHaveLeft = true
    if (session.isConnected) this.#connectionLost(session)
    session.isConnected = true
    session.drained()
  }

  linkDown(peer: string, how: LinkDown): void {
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    session.isConnected = false
    if (this.#parted(session)) return
    if (how === 'closed') this.#connectionLost(session)
    else this.#peerLost(session, true)
    this.#sessions.endIdle(session)
  }

  drained(peer: string): void {
    this.#sessions.find(peer)?.drained()
  }

  notices(batch: readonly Notice[]): void {
    this.#followOwnIncarnation()
    for (const notice of batch) {
      switch (notice.kind) {
        case 'peer:start':
          this.#peerUp(notice.peer)
          break
        case 'peer:stop':
          this.#peerDown(notice.peer, notice.reason === 'left')
          break
        case 'peer:forgotten':
          this.roster.forget(notice.peer)
          this.#endedIncarnations.delete(notice.peer)
          break
        case 'set':
          this.#advert(notice.peer, notice.key, notice.value)
          break
        case 'delete':
        case 'expired':
          this.#advert(notice.peer, notice.key, undefined)
          break
        default:
      }
    }
  }

  #peerUp(peer: string): void {
    this.roster.setAlive(peer, true)
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#parting.get(session)?.()
    this.#parting.delete(session)
    const incarnation = this.#memberIncarnation(peer)
    // a frame can bring a new incarnation before the membership does
    if (incarnation !== undefined && incarnation !== session.formerIncarnation) this.#isCurrent(session, incarnation)
  }

  #peerDown(peer: string, hasLeft: boolean): void {
    this.roster.setAlive(peer, false)
    // the engine gives the peer's jobs to others, once it is certain
    this.durable?.engine.lost(peer)
    const session = this.#sessions.find(peer)
    if (session === undefined) return
    this.#endedIncarnations.set(peer, session.incarnation)
    if (!hasLeft || !session.isConnected || session.isIdle) return this.#ended(session)
    // The news that it leaves can overtake its last results.
    this.#parting.set(
      session,
      this.port.clock.after(partingMs, () => this.#parted(session)),
    )
  }

  /** The connection of a peer that has left is closed, or should be. Returns false for other peers. */
  #parted(session: PeerSession): boolean {
    const cancelTimer = this.#parting.get(session)
    if (cancelTimer === undefined) return false
    cancelTimer()
    this.#parting.delete(session)
    this.#ended(session)
    return true
  }

  #ended(session: PeerSession): void {
    this.#peerLost(session, false)
    this.#sessions.endIdle(session)
  }

  /** Adverts are keys of the peer's log that users cannot see. */
  #advert(peer: string, key: string, value: Uint8Array | undefined): void {
    if (userKey(key) === undefined) this.roster.advert(peer, systemName(key), value)
  }

  // ---- sessions

  /**
   * The connection was lost or replaced, and messages with it. Both sides list their calls, so that lost ones fail at
   * once and running ones go on.
   */
  #connectionLost(session: PeerSession): void {
    const { outgoing, incoming } = session
    this.client.connectionLost(session)
    this.server.connectionLost(session)
    for (const message of serialsMessages(MessageKind.verifyRunning, outgoing.values())) session.post(message)
    for (const message of serialsMessages(MessageKind.verifyAwaited, incoming.values())) session.post(message)
  }

  #peerLost(session: PeerSession, isUnreached: boolean): void {
    session.discard()
    this.server.callerLost(session)
    this.client.workerLost(session, isUnreached)
  }

  /**
   * Whether an incarnation of the other peer is the current one. A new one ends the calls of its predecessor.
   *
   * Their 32 bits cannot order incarnations. The connection does: that of a new process replaces the old one. Only the
   * membership can be ahead of it, so the incarnation replaced last is refused unless the membership lists it.
   */
  #isCurrent(session: PeerSession, incarnation: number): boolean {
    const known = session.incarnation
    if (incarnation === known) return true
    const former = session.formerIncarnation || this.#endedIncarnations.get(session.name)
    if (incarnation === former && incarnation !== this.#memberIncarnation(session.name)) return false
    session.formerIncarnation = known
    session.incarnation = incarnation
    if (known === 0) return true
    this.roster.load(session.name).reset()
    this.#peerLost(session, false)
    return true
  }

  #memberIncarnation(peer: string): number | undefined {
    const standing = this.port.state.standing(peer)
    return standing && incarnation32(standing.incarnation)
  }

  /** Other peers take a new incarnation for a restart and drop their calls with this peer, even if it went on. */
  #followOwnIncarnation(): void {
    if (this.#incarnation === this.port.incarnation) return
    this.#incarnation = this.port.incarnation
    for (const session of this.#sessions.values()) if (session.name !== this.port.name) this.#connectionLost(session)
  }
}
