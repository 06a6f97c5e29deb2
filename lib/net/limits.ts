import { thresholds } from '../common/pure/thresholds.js'

/** Limits for the sockets of one peer. Sizes are in bytes, durations in milliseconds. */
export interface SocketLimits {
  /** Unsent bytes per link. A frame beyond it is dropped, except when the queue is empty. */
  readonly maxLinkBytes: number
  /** Backlog of a link at which the sender should pause. */
  readonly highWaterBytes: number
  /** Backlog of a link at which `drained` lets the sender continue. */
  readonly lowWaterBytes: number
  /** Incoming connections in total. */
  readonly maxInbound: number
  /** Incoming connections from one remote address, unless it is loopback. */
  readonly maxInboundPerHost: number
  /** Incoming connections without a hello. One more evicts the oldest. */
  readonly maxUnidentified: number
  /** Time to establish a dialled connection. */
  readonly dialTimeoutMs: number
  /** Time for each step after connecting: the first bytes, the TLS handshake, the hello. */
  readonly helloTimeoutMs: number
  /** Time to receive the rest of a chunk, which has at most 64 KiB. */
  readonly chunkTimeoutMs: number
  /** Time without an answer after which the peer is asked for one. */
  readonly pingAfterMs: number
  /** Time without an answer after which a connection is replaced, if the system does not report retransmissions. */
  readonly deadAfterMs: number
  /** Idle time after which the side that dialled closes a connection, unless the peer is kept. */
  readonly idleTimeoutMs: number
  /** Pause before a kept peer is dialled again. Doubles with each failure, up to `retryMaxMs`. */
  readonly minRetryDelayMs: number
  readonly maxRetryDelayMs: number
  /** Interval between checks of all connections: the precision of `stallMs`, `answerMs`, `deadMs` and `idleMs`. */
  readonly sweepIntervalMs: number
  /** Time for the input of all connections in one turn of the event loop; see `tcp/input-limit.ts`. */
  readonly inputBudgetMs: number
}

/** The limits of every peer. Only tests change them. */
export const defaultLimits: SocketLimits = {
  maxLinkBytes: 32 << 20,
  // A transfer pauses at this backlog, and only `drained` lets it continue.
  get highWaterBytes() {
    return thresholds.highWaterMarkBytes / 2
  },
  get lowWaterBytes() {
    return thresholds.highWaterMarkBytes / 8
  },
  maxInbound: 1_024,
  maxInboundPerHost: 64,
  maxUnidentified: 256,
  dialTimeoutMs: 3_000,
  helloTimeoutMs: 5_000,
  chunkTimeoutMs: 20_000,
  pingAfterMs: 1_000,
  deadAfterMs: 20_000,
  idleTimeoutMs: 30_000,
  minRetryDelayMs: 100,
  maxRetryDelayMs: 5_000,
  sweepIntervalMs: 1_000,
  inputBudgetMs: 5,
}
