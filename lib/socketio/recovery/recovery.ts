import type { Adapter, Session } from 'socket.io-adapter'
import { sleep } from '../../common/async/wait.js'
import type { Clock } from '../../common/time/clock.js'
import { recoveryTimeoutMs, type RecoveryChannel } from './channel.js'
import type { SequenceTracker } from './positions.js'
import { isOffset, SessionRecorder, toReplayArguments } from './recorder.js'
import { ClientSession } from './session.js'
import { SocketSessionTable } from './sessions.js'
import { SessionLookup } from './session-lookup.js'
import { SessionTransfers } from './transfers.js'

/** The state that Socket.IO saves for a client that has lost its connection. */
export type ClosedSession = Omit<Session, 'missedPackets'>

/** The Socket.IO server options that affect recovery. */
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

/** The Socket.IO packet type for events. */
export const eventPacketType = 2

const retryDelayMs = 25
/** How long a closing server keeps trying to hand off its sessions. */
const handoffTimeoutMs = 8_000
/** Maximum number of sessions to hand off in one request. */
const maxHandoffBatchSize = 1_000
const maxPrivateIdLength = 64

/**
 * Implements Socket.IO's connection state recovery for one namespace on one server.
 *
 * Each client's session is held by a single server, which stores every packet for that client in the session. When the
 * client reconnects to a different server, the session moves there. A session that might be missing a packet is never
 * recovered.
 */
export class SessionRecovery {
  readonly recorder: SessionRecorder
  readonly #adapter: Adapter
  readonly #clock: Clock
  readonly #channel: RecoveryChannel
  readonly #sessions: SocketSessionTable
  readonly #lookup: SessionLookup
  readonly #transfers: SessionTransfers
  readonly #maxDisconnectionMs: number
  readonly #heartbeatTimeoutMs: number
  #pendingHandoff: Promise<void> | undefined
  #isClosed = false

  constructor(adapter: Adapter, uid: string, clock: Clock, positions: SequenceTracker, channel: RecoveryChannel) {
    const options = adapter.nsp.server.opts as RecoveryOptions
    // These are Engine.IO's defaults.
    const { connectionStateRecovery, pingInterval = 25_000, pingTimeout = 20_000 } = options
    this.#adapter = adapter
    this.#clock = clock
    this.#channel = channel
    this.#maxDisconnectionMs = connectionStateRecovery ? connectionStateRecovery.maxDisconnectionDuration : 0
    this.#heartbeatTimeoutMs = pingInterval + pingTimeout
    this.#sessions = new SocketSessionTable(clock, this.#heartbeatTimeoutMs)
    this.#transfers = new SessionTransfers(clock, channel, positions, this.#sessions, ({ sid }) =>
      this.#disconnectSocket(sid),
    )
    this.#lookup = new SessionLookup(uid, channel, (pid) => this.#hasSession(pid))
    this.recorder = new SessionRecorder(adapter, uid, clock, positions, this.#sessions, this.#transfers)
    channel.positionRetentionMs = this.#maxDisconnectionMs + this.#heartbeatTimeoutMs
    channel.handlers.set('take', (pids: string[], from) => this.#acceptHandoff(from, pids))
  }

  /**
   * Called when a socket joins a room. This is how new sockets are detected, because a socket joins its own room just
   * before the `connect` event.
   */
  handleRoomJoin(sid: string): void {
    const { nsp } = this.#adapter
    if (nsp.sockets.has(sid) && this.#sessions.bySid(sid)?.state !== 'connected') {
      // Prepend the listener each time, so that it runs before the application's `connect` listeners, even if the
      // application has since added or removed some.
      nsp.off('connect', this.#onConnect).prependOnceListener('connect', this.#onConnect)
    }
  }

  persist({ sid, rooms, data }: ClosedSession): void {
    const session = this.#sessions.bySid(sid)
    if (session?.state !== 'connected') return
    if (session.mayHaveGaps) return this.#sessions.delete(session)
    const until = this.#clock.now() + this.#maxDisconnectionMs
    this.#sessions.update(session, { state: 'away', until, rooms: new Set(rooms), data })
  }

  /**
   * Called when a socket is removed. Discards its session unless Socket.IO has persisted it. Socket.IO doesn't persist
   * a socket that was disconnected deliberately or rejected by a middleware.
   */
  handleSocketRemoved(sid: string): void {
    const session = this.#sessions.bySid(sid)
    if (session !== undefined && session.state !== 'away') this.#sessions.delete(session)
  }

  /**
   * Resolves to a session with the packets that its client missed, or undefined if complete recovery can't be
   * guaranteed.
   */
  async restore(pid: string, offset: string): Promise<Session | undefined> {
    if (pid.length > maxPrivateIdLength || !isOffset(offset) || this.#channel.hasLeft) return undefined
    let misses = 0
    for (
      let end = this.#clock.now() + recoveryTimeoutMs;
      this.#clock.now() < end;
      await sleep(this.#clock, retryDelayMs)
    ) {
      // A closing server is about to drop the connection. Leave the session intact, so that the client can try another
      // server.
      const lookup = this.#isLeaving ? undefined : await this.#lookup.find(pid)
      if (lookup === undefined || this.#isLeaving) continue
      const holder = lookup.holders.get(pid)
      if (this.#hasSession(pid)) await this.#transfers.catchUp([pid], lookup.silent)
      else if (holder !== undefined) {
        // Extend the deadline as long as transfers make progress. A response has a size limit, so it might contain only
        // other clients' sessions, in which case this session has to be requested again.
        if (await this.#transfers.fetch(holder, [[pid, offset]], lookup)) end = this.#clock.now() + recoveryTimeoutMs
      } else if (lookup.isAlone && this.#channel.isJoining) continue
      // Look twice, because a single lookup can miss a session that is moving between servers.
      else if (++misses === 2) break
      if (!this.#isLeaving && this.#sessions.byPid(pid) !== undefined) return this.#resumeSession(pid, offset)
    }
    return undefined
  }

  /**
   * Invalidates all sessions when the peer restarts, because they lack the packets that other servers sent while it was
   * stopped. Waiting for a sequence gap to reveal this isn't safe, since a client could reconnect first.
   */
  handlePeerRestart(): void {
    for (const session of this.#sessions.all()) {
      if (session.state === 'connected') session.mayHaveGaps = true
      else this.#sessions.delete(session)
    }
  }

  /**
   * Hands off the sessions of disconnected clients, including those disconnected by an `io.close()` call in the same
   * tick.
   */
  beforeShutdown(): Promise<void> | undefined {
    const mayHandOff = !this.#channel.isAlone && this.#adapter.sids.size > 0
    return mayHandOff ? Promise.resolve().then(() => this.#handOff()) : this.#handOff()
  }

  /**
   * Hands off the sessions of disconnected clients to another server. Returns undefined if there is nothing to wait
   * for.
   */
  #handOff(): Promise<void> | undefined {
    if (this.#channel.isAlone || (this.#disconnectedPids().length === 0 && !this.#transfers.isFetching)) {
      return this.#pendingHandoff
    }
    return (this.#pendingHandoff ??= this.#transferToSuccessor().finally(() => (this.#pendingHandoff = undefined)))
  }

  /** Hands off the sessions of disconnected clients, and discards the rest. */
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

  #resumeSession(pid: string, offset: string): Session | undefined {
    const session = this.#transfers.reclaim([pid, offset])
    if (session === undefined) return undefined
    this.#sessions.update(session, { state: 'resuming', until: this.#clock.now() + this.#heartbeatTimeoutMs })
    session.replayedCount = session.packets.length
    // Prevent a second recovery from the same offset. A client buffers replayed packets until it is connected, and
    // keeps that buffer if the connection attempt fails. The server then couldn't tell how many of the packets the
    // client has.
    if (session.replayedCount > 0) session.baseOffset = ''
    const { sid, rooms, data, packets } = session
    return { sid, pid, rooms: [...rooms], data, missedPackets: packets.map(toReplayArguments) }
  }

  readonly #onConnect = (socket: Socket): void => {
    const session = this.#sessions.bySid(socket.id)
    if (!socket.recovered) return this.#sessions.add(new ClientSession(socket.id, socket.pid, this.#clock.now()))
    // The session was discarded while the middleware was running.
    if (session === undefined) return socket.conn.close()
    this.#sessions.update(session, { state: 'connected', rooms: new Set(), data: undefined })
    for (const data of session.packets.slice(session.replayedCount).map(toReplayArguments))
      socket.packet({ type: eventPacketType, data })
  }

  #disconnectSocket(sid: string): void {
    const socket = this.#adapter.nsp.sockets.get(sid) as Socket | undefined
    // Pass `discard: true`. Otherwise, Engine.IO would wait for the client before closing.
    socket?.conn.close(true)
  }

  #disconnectedPids(): string[] {
    return this.#sessions.all().flatMap(({ pid }) => (this.#sessions.byPid(pid)?.state === 'away' ? [pid] : []))
  }

  async #transferToSuccessor(): Promise<void> {
    const rejectedBy = new Set<string>()
    for (const end = this.#clock.now() + handoffTimeoutMs; this.#clock.now() < end;) {
      // Prefer the newest server, because a rolling deploy replaces it last.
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

  /**
   * Takes over sessions from the closing server `holder`. Resolves to true when done, false if `holder` should retry,
   * or undefined if it should try another server.
   */
  async #acceptHandoff(holder: string, pids: readonly string[]): Promise<boolean | undefined> {
    // Decline if this server accepts no clients. Such an emit-only server is often a script, which would exit without
    // handing off the sessions.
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
