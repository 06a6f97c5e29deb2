import type { Adapter, Session } from 'socket.io-adapter'
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { recoveryTimeoutMs, type RecoveryChannel } from './channel.js'
import type { SequenceTracker } from './positions.js'
import { isOffset, SessionRecorder, toReplayArguments } from './recorder.js'
import { ClientSession } from './session.js'
import { SessionTable } from './sessions.js'
import { SessionLookup } from './session-lookup.js'
import { SessionTransfers } from './transfers.js'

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
export const eventPacketType = 2

const retryDelayMs = 25
/** How long a server that closes looks for a successor. */
const handoffTimeoutMs = 8_000
/** Sessions that a successor takes at once. */
const maxHandoffBatchSize = 1_000
const maxPidLength = 64

/**
 * Socket.IO's connection state recovery for one namespace of one server.
 *
 * One server holds a session, and adds each packet for the client to it. A returning client takes its session along to
 * its new server. A session ends as soon as a packet for it may be missing.
 */
export class SessionRecovery {
  readonly recorder: SessionRecorder
  readonly #adapter: Adapter
  readonly #clock: Clock
  readonly #channel: RecoveryChannel
  readonly #sessions: SessionTable
  readonly #lookup: SessionLookup
  readonly #transfers: SessionTransfers
  readonly #durationMs: number
  readonly #heartbeatMs: number
  #pendingHandoff: Promise<void> | undefined
  #isClosed = false

  constructor(adapter: Adapter, uid: string, clock: Clock, positions: SequenceTracker, channel: RecoveryChannel) {
    const options = adapter.nsp.server.opts as RecoveryOptions
    // the defaults are those of Engine.IO
    const { connectionStateRecovery, pingInterval = 25_000, pingTimeout = 20_000 } = options
    this.#adapter = adapter
    this.#clock = clock
    this.#channel = channel
    this.#durationMs = connectionStateRecovery ? connectionStateRecovery.maxDisconnectionDuration : 0
    this.#heartbeatMs = pingInterval + pingTimeout
    this.#sessions = new SessionTable(clock, this.#heartbeatMs)
    this.#transfers = new SessionTransfers(clock, channel, positions, this.#sessions, ({ sid }) =>
      this.#disconnect(sid),
    )
    this.#lookup = new SessionLookup(uid, channel, (pid) => this.#hasSession(pid))
    this.recorder = new SessionRecorder(adapter, uid, clock, positions, this.#sessions, this.#transfers)
    channel.windowMs = this.#durationMs + this.#heartbeatMs
    channel.handlers.set('take', (pids: string[], from) => this.#acceptHandoff(from, pids))
  }

  /** A socket enters a room. Its first is its own, right before the event `connect`. */
  handleJoin(sid: string): void {
    const { nsp } = this.#adapter
    if (nsp.sockets.has(sid) && this.#sessions.bySid(sid)?.state !== 'connected') {
      // ahead of the program's listeners, whenever it has added or removed them
      nsp.off('connect', this.#onConnect).prependOnceListener('connect', this.#onConnect)
    }
  }

  persist({ sid, rooms, data }: ClosedSession): void {
    const session = this.#sessions.bySid(sid)
    if (session?.state !== 'connected') return
    if (session.mayHaveGaps) return this.#sessions.delete(session)
    const until = this.#clock.now() + this.#durationMs
    this.#sessions.update(session, { state: 'away', until, rooms: new Set(rooms), data })
  }

  /** A socket is gone. Unless its session was persisted, it was disconnected on purpose or refused by a middleware. */
  handleRemoved(sid: string): void {
    const session = this.#sessions.bySid(sid)
    if (session !== undefined && session.state !== 'away') this.#sessions.delete(session)
  }

  /** Returns a session with the packets that its client has missed; undefined if anything is in doubt. */
  async restore(pid: string, offset: string): Promise<Session | undefined> {
    if (pid.length > maxPidLength || !isOffset(offset) || this.#channel.hasLeft) return undefined
    let misses = 0
    for (
      let end = this.#clock.now() + recoveryTimeoutMs;
      this.#clock.now() < end;
      await sleep(this.#clock, retryDelayMs)
    ) {
      // A server that closes is about to end the connection. The client then tries another with its session intact.
      const lookup = this.#isLeaving ? undefined : await this.#lookup.find(pid)
      if (lookup === undefined || this.#isLeaving) continue
      const holder = lookup.holders.get(pid)
      if (this.#hasSession(pid)) await this.#transfers.catchUp([pid], lookup.silent)
      else if (holder !== undefined) {
        // a full parcel leaves sessions for the next round
        if (await this.#transfers.fetch(holder, [[pid, offset]], lookup)) end = this.#clock.now() + recoveryTimeoutMs
      } else if (lookup.isAlone && this.#channel.isJoining) continue
      // one survey can miss a session that moves from one server to another
      else if (++misses === 2) break
      if (!this.#isLeaving && this.#sessions.byPid(pid) !== undefined) return this.#resume(pid, offset)
    }
    return undefined
  }

  /** The sessions lack what others sent while the peer was stopped. A client may return before a gap shows that. */
  handleRejoin(): void {
    for (const session of this.#sessions.all()) {
      if (session.state === 'connected') session.mayHaveGaps = true
      else this.#sessions.delete(session)
    }
  }

  /** Hands over the sessions of absent clients, and those of an `io.close()` that follows in this turn. */
  beforeShutdown(): Promise<void> | undefined {
    const mayHandOff = !this.#channel.isAlone && this.#adapter.sids.size > 0
    return mayHandOff ? Promise.resolve().then(() => this.#handOff()) : this.#handOff()
  }

  /** Gives the sessions of absent clients to another server. Returns undefined if there is nothing to wait for. */
  #handOff(): Promise<void> | undefined {
    if (this.#channel.isAlone || (this.#disconnectedPids().length === 0 && !this.#transfers.isFetching)) {
      return this.#pendingHandoff
    }
    return (this.#pendingHandoff ??= this.#transferToSuccessor().finally(() => (this.#pendingHandoff = undefined)))
  }

  /** Hands over the sessions of absent clients, and ends the others. */
  close(): Promise<void> | undefined {
    this.#isClosed = true
    const handoff = this.#handOff()
    if (handoff === undefined) this.#sessions.clear()
    return handoff?.finally(() => this.#sessions.clear())
  }

  get #isLeaving(): boolean {
    return this.#isClosed || this.#pendingHandoff !== undefined
  }

  #hasSession(pid: string): boolean {
    return this.#sessions.byPid(pid) !== undefined || this.#transfers.isIncoming(pid)
  }

  #resume(pid: string, offset: string): Session | undefined {
    const session = this.#transfers.reclaim([pid, offset])
    if (session === undefined) return undefined
    this.#sessions.update(session, { state: 'resuming', until: this.#clock.now() + this.#heartbeatMs })
    session.replayedCount = session.packets.length
    // A client buffers replayed packets until it is connected, and keeps them if the connection fails before that.
    // So if it comes with this offset again, it may have any number of them.
    if (session.replayedCount > 0) session.baseOffset = ''
    const { sid, rooms, data, packets } = session
    return { sid, pid, rooms: [...rooms], data, missedPackets: packets.map(toReplayArguments) }
  }

  readonly #onConnect = (socket: Socket): void => {
    const session = this.#sessions.bySid(socket.id)
    if (!socket.recovered) return this.#sessions.add(new ClientSession(socket.id, socket.pid, this.#clock.now()))
    // the session has ended while the middleware ran
    if (session === undefined) return socket.conn.close()
    this.#sessions.update(session, { state: 'connected', rooms: new Set(), data: undefined })
    for (const data of session.packets.slice(session.replayedCount).map(toReplayArguments))
      socket.packet({ type: eventPacketType, data })
  }

  #disconnect(sid: string): void {
    const socket = this.#adapter.nsp.sockets.get(sid) as Socket | undefined
    // without `discard`, the connection would wait for the client
    socket?.conn.close(true)
  }

  #disconnectedPids(): string[] {
    return this.#sessions.all().flatMap(({ pid }) => (this.#sessions.byPid(pid)?.state === 'away' ? [pid] : []))
  }

  async #transferToSuccessor(): Promise<void> {
    const rejectedBy = new Set<string>()
    for (const end = this.#clock.now() + handoffTimeoutMs; this.#clock.now() < end;) {
      // the newest server is the last that a deploy replaces
      const successor = this.#channel.servers.findLast((uid) => !rejectedBy.has(uid))
      const pids = this.#disconnectedPids().slice(0, maxHandoffBatchSize)
      if (pids.length === 0 && !this.#transfers.isFetching) return
      if (successor === undefined) {
        if (rejectedBy.size > 0 || this.#channel.isAlone) return
      } else if (pids.length > 0) {
        const response = await this.#channel.request<boolean>(successor, 'take', pids)
        if (response?.body === undefined) rejectedBy.add(successor)
        if (response?.body !== false) continue
      }
      await sleep(this.#clock, retryDelayMs)
    }
  }

  /** Returns false if the caller should try again, and undefined if it should try another server. */
  async #acceptHandoff(holder: string, pids: readonly string[]): Promise<boolean | undefined> {
    // a server that only emits is often a script, which ends without a handover
    if (this.#adapter.nsp.server.engine === undefined) return undefined
    const lookup = await this.#lookup.find()
    if (this.#isLeaving) return undefined
    if (lookup === undefined) return false
    await this.#transfers.fetch(
      holder,
      pids.map((pid) => [pid, '']),
      lookup,
    )
    return true
  }
}
