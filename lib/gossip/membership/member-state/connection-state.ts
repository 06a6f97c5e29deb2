import { thresholdHits, thresholds } from '../../../common/pure/thresholds.js'

/** A connection is overloaded above this multiple of `highWaterMarkBytes`. */
const overloadFactor = 4

/** The property of `Member` that only this file writes. */
interface HasConnectionState {
  connection: Readonly<ConnectionState>
}

/** The condition of the TCP and UDP routes to a member. See `Member` for why the methods are static. */
export class ConnectionState {
  static readonly initial: Readonly<ConnectionState> = Object.freeze(new ConnectionState())

  /** The number of consecutive datagrams that asked for a response and got none. */
  unansweredDatagrams = 0
  datagramResponseAt = -Infinity
  /** The shortest time in which the member has responded to a request. */
  roundTripMs: number | undefined = undefined
  /** When a broadcast started waiting for the connection to drain, or Infinity if none is waiting. */
  blockingSince = Infinity
  /**
   * The send backlog at the host's last report, plus the bytes sent since. The transport reports a drained connection
   * only after the backlog has reached half of `highWaterMarkBytes`, so a lower value can stay here indefinitely
   * although the connection is idle. That's why callers only get the three comparisons below.
   */
  #lastKnownBacklogBytes = 0

  /** Whether a message would queue behind earlier writes. */
  get hasBacklog(): boolean {
    return this.#lastKnownBacklogBytes >= thresholds.highWaterMarkBytes / 2
  }

  /** Whether local broadcasts should wait for the connection, or skip it. */
  get isCongested(): boolean {
    return this.#lastKnownBacklogBytes >= thresholds.highWaterMarkBytes
  }

  /**
   * Whether the backlog is so large that even relayed broadcasts should skip this connection. Anti-entropy later sends
   * only the entries that are still current.
   */
  get isOverloaded(): boolean {
    return this.#lastKnownBacklogBytes > overloadFactor * thresholds.highWaterMarkBytes
  }

  static #getWritableState(member: HasConnectionState): ConnectionState {
    const connection = member.connection as ConnectionState
    return connection === ConnectionState.initial ? (member.connection = new ConnectionState()) : connection
  }

  // ---- the send backlog

  static addToBacklog(member: HasConnectionState, bytes: number): void {
    ConnectionState.#getWritableState(member).#lastKnownBacklogBytes += bytes
  }

  /** Records the backlog that the host has reported, and returns whether it has shrunk. */
  static reportBacklog(member: HasConnectionState, bytes: number): boolean {
    const connection = ConnectionState.#getWritableState(member)
    const hasShrunk = bytes < connection.#lastKnownBacklogBytes
    connection.#lastKnownBacklogBytes = bytes
    if (connection.isCongested) thresholdHits.highWaterMarkBytes++
    else connection.blockingSince = Infinity
    return hasShrunk
  }

  static clearBacklog(member: HasConnectionState): void {
    if (member.connection !== ConnectionState.initial) ConnectionState.reportBacklog(member, 0)
  }

  /** Records that a broadcast is waiting for the connection to drain. */
  static markBlocking(member: HasConnectionState, now: number): void {
    if (member.connection.blockingSince === Infinity) ConnectionState.#getWritableState(member).blockingSince = now
  }

  // ---- requests and responses

  /** Counts a datagram that asks for a response, and returns `unansweredDatagrams`. */
  static recordDatagramRequest(member: HasConnectionState): number {
    return ++ConnectionState.#getWritableState(member).unansweredDatagrams
  }

  static markDatagramResponse(member: HasConnectionState, now: number): void {
    const connection = ConnectionState.#getWritableState(member)
    connection.unansweredDatagrams = 0
    connection.datagramResponseAt = now
  }

  static recordRoundTrip(member: HasConnectionState, ms: number): void {
    const connection = ConnectionState.#getWritableState(member)
    connection.roundTripMs = Math.min(connection.roundTripMs ?? ms, ms)
  }
}
