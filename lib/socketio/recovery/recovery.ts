import type { Adapter, Session } from 'socket.io-adapter'
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { answerMs, type RecoveryChannel } from './channel.js'
import type { Positions } from './positions.js'
import { isOffset, Recorder, replay } from './recorder.js'
import { ClientSession } from './session.js'
import { SessionTable } from './sessions.js'
import { Surveyor } from './surveyor.js'
import { Transfers } from './transfers.js'

/** What Socket.IO stores of a client that lost its connection. */
export type ClosedSession = Omit<Session, 'missedPackets'>

/** The options of a Socket.IO server that matter for recovery. */
export interface RecoveryOptions {
  readonly connectionStateRecovery?: { readonly maxDisconnectionDuration: number } | false
  readonly pingInterval?: number
  readonly pingTimeout?: number
}

/** The part of a Socket.IO socket that recovery uses. */
interface Socket {
  readonly id: string
  readonly pid: string
  readonly recovered: boolean
  readonly conn: { close(discard?: boolean): void }
  packet(packet: { type: number; data: unknown[] }): void
}

/** The type of a packet with an event. */
export const eventType = 2

const retryMs = 25
/** How long a server that closes looks for a successor. */
const handOverMs = 8_000
/** Sessions that a successor takes at once. */
const batchMax = 1_000
const pidLengthMax = 64

/**
 * Socket.IO's connection state recovery for one namespace of one server.
 *
 * One server holds a session, and adds each packet for the client to it. A returning client takes its session along to
 * its new server. A session ends as soon as a packet for it may be missing.
 */
export class Recovery {
  readonly recorder: Recorder
  readonly #adapter: Adapter
  readonly #clock: Clock
  readonly #channel: RecoveryChannel
  readonly #sessions: SessionTable
  readonly #surveyor: Surveyor
  readonly #transfers: Transfers
  readonly #durationMs: number
  readonly #heartbeatMs: number
  #handover: Promise<void> | undefined
  #isClosed = false

  constructor(adapter: Adapter, uid: string, clock: Clock, positions: Positions, channel: RecoveryChannel) {
    const options = adapter.nsp.server.opts as RecoveryOptions
    // the defaults are those of Engine.IO
    const { connectionStateRecovery, pingInterval = 25_000, pingTimeout = 20_000 } = options
    this.#adapter = adapter
    this.#clock = clock
    this.#channel = channel
    this.#durationMs = connectionStateRecovery ? connectionStateRecovery.maxDisconnectionDuration : 0
    this.#heartbeatMs = pingInterval + pingTimeout
    this.#sessions = new SessionTable(clock, this.#heartbeatMs)
    this.#transfers = new Transfers(clock, channel, positions, this.#sessions, ({ sid }) => this.#disconnect(sid))
    this.#surveyor = new Surveyor(uid, channel, (pid) => this.#holds(pid))
    this.recorder = new Recorder(adapter, uid, clock, positions, this.#sessions, this.#transfers)
    channel.windowMs = this.#durationMs + this.#heartbeatMs
    channel.handlers.set('take', (pids: string[], from) => this.#take(from, pids))
  }

  /** A socket enters a room. Its first is its own, right before the event `connect`. */
  joined(sid: string): void {
    const { nsp } = this.#adapter
    if (nsp.sockets.has(sid) && this.#sessions.bySid(sid)?.state !== 'connected') {
      // ahead of the program's listeners, whenever it has added or removed them
      nsp.off('connect', this.#connected).prependOnceListener('connect', this.#connected)
    }
  }

  persist({ sid, rooms, data }: ClosedSession): void {
    const session = this.#sessions.bySid(sid)
    if (session?.state !== 'connected') return
    if (session.isInDoubt) return this.#sessions.delete(session)
    const until = this.#clock.now() + this.#durationMs
    this.#sessions.change(session, { state: 'away', until, rooms: new Set(rooms), data })
  }

  /** A socket is gone. Unless its session was persisted, it was disconnected on purpose or refused by a middleware. */
  removed(sid: string): void {
    const session = this.#sessions.bySid(sid)
    if (session !== undefined && session.state !== 'away') this.#sessions.delete(session)
  }

  /** Returns a session with the packets that its client has missed; undefined if anything is in doubt. */
  async restore(pid: string, offset: string): Promise<Session | undefined> {
    if (pid.length > pidLengthMax || !isOffset(offset) || this.#channel.hasLeft) return undefined
    let misses = 0
    for (let end = this.#clock.now() + answerMs; this.#clock.now() < end; await sleep(this.#clock, retryMs)) {
      // A server that closes is about to end the connection. The client then tries another with its session intact.
      const survey = this.#isLeaving ? undefined : await this.#surveyor.survey(pid)
      if (survey === undefined || this.#isLeaving) continue
      const holder = survey.holders.get(pid)
      if (this.#holds(pid)) await this.#transfers.catchUp([pid], survey.silent)
      else if (holder !== undefined) {
        // a full parcel leaves sessions for the next round
        if (await this.#transfers.fetch(holder, [[pid, offset]], survey)) end = this.#clock.now() + answerMs
      } else if (survey.isAlone && this.#channel.isJoining) continue
      // one survey can miss a session that moves from one server to another
      else if (++misses === 2) break
      if (!this.#isLeaving && this.#sessions.byPid(pid) !== undefined) return this.#resume(pid, offset)
    }
    return undefined
  }

  /** The sessions lack what others sent while the peer was stopped. A client may return before a gap shows that. */
  rejoined(): void {
    for (const session of this.#sessions.all()) {
      if (session.state === 'connected') session.isInDoubt = true
      else this.#sessions.delete(session)
    }
  }

  /** Hands over the sessions of absent clients, and those of an `io.close()` that follows in this turn. */
  beforeStop(): Promise<void> | undefined {
    const mayHandOver = !this.#channel.staysAlone && this.#adapter.sids.size > 0
    return mayHandOver ? Promise.resolve().then(() => this.#handOver()) : this.#handOver()
  }

  /** Gives the sessions of absent clients to another server. Returns undefined if there is nothing to wait for. */
  #handOver(): Promise<void> | undefined {
    if (this.#channel.staysAlone || (this.#away().length === 0 && !this.#transfers.isFetching)) {
      return this.#handover
    }
    return (this.#handover ??= this.#findSuccessor().finally(() => (this.#handover = undefined)))
  }

  /** Hands over the sessions of absent clients, and ends the others. */
  close(): Promise<void> | undefined {
    this.#isClosed = true
    const handover = this.#handOver()
    if (handover === undefined) this.#sessions.clear()
    return handover?.finally(() => this.#sessions.clear())
  }

  get #isLeaving(): boolean {
    return this.#isClosed || this.#handover !== undefined
  }

  #holds(pid: string): boolean {
    return this.#sessions.byPid(pid) !== undefined || this.#transfers.awaits(pid)
  }

  #resume(pid: string, offset: string): Session | undefined {
    const session = this.#transfers.reclaim([pid, offset])
    if (session === undefined) return undefined
    this.#sessions.change(session, { state: 'resuming', until: this.#clock.now() + this.#heartbeatMs })
    session.replayed = session.packets.length
    // A client buffers replayed packets until it is connected, and keeps them if the connection fails before that.
    // So if it comes with this offset again, it may have any number of them.
    if (session.replayed > 0) session.base = ''
    const { sid, rooms, data, packets } = session
    return { sid, pid, rooms: [...rooms], data, missedPackets: packets.map(replay) }
  }

  readonly #connected = (socket: Socket): void => {
    const session = this.#sessions.bySid(socket.id)
    if (!socket.recovered) return this.#sessions.add(new ClientSession(socket.id, socket.pid, this.#clock.now()))
    // the session has ended while the middleware ran
    if (session === undefined) return socket.conn.close()
    this.#sessions.change(session, { state: 'connected', rooms: new Set(), data: undefined })
    for (const data of session.packets.slice(session.replayed).map(replay)) socket.packet({ type: eventType, data })
  }

  #disconnect(sid: string): void {
    const socket = this.#adapter.nsp.sockets.get(sid) as Socket | undefined
    // without `discard`, the connection would wait for the client
    socket?.conn.close(true)
  }

  #away(): string[] {
    return this.#sessions.all().flatMap(({ pid }) => (this.#sessions.byPid(pid)?.state === 'away' ? [pid] : []))
  }

  async #findSuccessor(): Promise<void> {
    const refusing = new Set<string>()
    for (const end = this.#clock.now() + handOverMs; this.#clock.now() < end;) {
      // the newest server is the last that a deploy replaces
      const successor = this.#channel.servers.findLast((uid) => !refusing.has(uid))
      const pids = this.#away().slice(0, batchMax)
      if (pids.length === 0 && !this.#transfers.isFetching) return
      if (successor === undefined) {
        if (refusing.size > 0 || this.#channel.staysAlone) return
      } else if (pids.length > 0) {
        const answer = await this.#channel.request<boolean>(successor, 'take', pids)
        if (answer?.body === undefined) refusing.add(successor)
        if (answer?.body !== false) continue
      }
      await sleep(this.#clock, retryMs)
    }
  }

  /** Returns false if the caller should try again, and undefined if it should try another server. */
  async #take(holder: string, pids: readonly string[]): Promise<boolean | undefined> {
    // a server that only emits is often a script, which ends without a handover
    if (this.#adapter.nsp.server.engine === undefined) return undefined
    const survey = await this.#surveyor.survey()
    if (this.#isLeaving) return undefined
    if (survey === undefined) return false
    await this.#transfers.fetch(
      holder,
      pids.map((pid) => [pid, '']),
      survey,
    )
    return true
  }
}
