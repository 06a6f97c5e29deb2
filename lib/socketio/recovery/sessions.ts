import type { Clock } from '../../common/time/clock.js'
import type { Audience, ClientSession } from './session.js'

/** How often old packets and expired sessions are removed. */
const sweepIntervalMs = 5_000

/** The sessions that one server holds. No other server has a copy of them. */
export class SocketSessionTable {
  readonly #clock: Clock
  readonly #heartbeatTimeoutMs: number
  readonly #byPid = new Map<string, ClientSession>()
  readonly #bySid = new Map<string, ClientSession>()
  /** The sessions without a connected socket, which aren't listed in Socket.IO's own rooms. */
  readonly #disconnected = new Set<ClientSession>()
  readonly #disconnectedByRoom = new Map<string, Set<ClientSession>>()
  #cancelSweep: (() => void) | undefined

  /**
   * @param heartbeatMs the ping interval plus the ping timeout. A client that is still connected this long after a
   *   packet was sent must have received it.
   */
  constructor(clock: Clock, heartbeatMs: number) {
    this.#clock = clock
    this.#heartbeatTimeoutMs = heartbeatMs
  }

  all(): ClientSession[] {
    return [...this.#byPid.values()]
  }

  byPid(pid: string): ClientSession | undefined {
    const session = this.#byPid.get(pid)
    return session !== undefined && this.#isExpired(session, this.#clock.now()) ? undefined : session
  }

  bySid(sid: string): ClientSession | undefined {
    return this.#bySid.get(sid)
  }

  /** Returns the sessions without a connected socket that a broadcast is addressed to. */
  findDisconnected(audience: Audience): ClientSession[] {
    if (this.#disconnected.size === 0) return []
    const { rooms } = audience
    const listed = [...rooms].flatMap((room) => [...(this.#disconnectedByRoom.get(room) ?? [])])
    return [...(rooms.size === 0 ? this.#disconnected : new Set(listed))].filter((session) =>
      session.isInAudience(audience),
    )
  }

  add(session: ClientSession): void {
    this.#byPid.set(session.pid, session)
    this.#bySid.set(session.sid, session)
    this.#cancelSweep ??= this.#clock.after(sweepIntervalMs, () => this.#sweep())
    if (session.state === 'connected') return
    this.#disconnected.add(session)
    for (const room of session.rooms) {
      this.#disconnectedByRoom.set(room, (this.#disconnectedByRoom.get(room) ?? new Set()).add(session))
    }
  }

  /** Updates a session's state or rooms, and keeps the room index consistent. */
  update(session: ClientSession, fields: Partial<Pick<ClientSession, 'state' | 'until' | 'rooms' | 'data'>>): void {
    this.#removeFromIndex(session)
    this.add(Object.assign(session, fields))
  }

  delete(session: ClientSession): void {
    if (this.#byPid.get(session.pid) !== session) return
    this.#byPid.delete(session.pid)
    this.#bySid.delete(session.sid)
    this.#removeFromIndex(session)
  }

  clear(): void {
    for (const session of this.#byPid.values()) this.delete(session)
    this.#cancelSweep?.()
    this.#cancelSweep = undefined
  }

  #removeFromIndex(session: ClientSession): void {
    if (!this.#disconnected.delete(session)) return
    for (const room of session.rooms) {
      const members = this.#disconnectedByRoom.get(room)
      members?.delete(session)
      if (members?.size === 0) this.#disconnectedByRoom.delete(room)
    }
  }

  #isExpired({ state, until }: ClientSession, now: number): boolean {
    return state !== 'connected' && until < now
  }

  #sweep(): void {
    const now = this.#clock.now()
    for (const session of this.#byPid.values()) {
      if (this.#isExpired(session, now)) this.delete(session)
      else if (session.until < now) session.dropPacketsBefore(now - this.#heartbeatTimeoutMs)
    }
    this.#cancelSweep = this.#byPid.size === 0 ? undefined : this.#clock.after(sweepIntervalMs, () => this.#sweep())
  }
}
