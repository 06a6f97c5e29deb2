import { thresholds } from '../common/pure/thresholds.js'

/** Limits for the sockets of one peer. Sizes are in bytes, durations in milliseconds. */
export interface SocketLimits {
  /**
   * Maximum number of unsent bytes queued for one peer. A frame that would exceed it is dropped, unless the queue is
   * empty.
   */
  readonly maxLinkBytes: number
  /** The number of bytes queued for a peer at which the sender should pause. */
  readonly highWaterBytes: number
  /** The number of bytes queued for a peer at which the `drained` callback tells the sender to resume. */
  readonly lowWaterBytes: number
  /** Maximum total number of incoming connections. */
  readonly maxInbound: number
  /** Maximum number of incoming connections from one remote address. Loopback is exempt. */
  readonly maxInboundPerHost: number
  /**
   * Maximum number of incoming connections that haven't sent their hello message. At the limit, a new one evicts the
   * oldest.
   */
  readonly maxUnidentified: number
  /** The timeout for establishing an outgoing connection. */
  readonly dialTimeoutMs: number
  /** The timeout for each step after connecting: the first bytes, the TLS handshake and the hello message. */
  readonly helloTimeoutMs: number
  /** The timeout for receiving the rest of a partly received chunk of a frame. A chunk is at most 64 KiB. */
  readonly chunkTimeoutMs: number
  /** How long to wait for any data from a peer after sending to it, before pinging it. */
  readonly pingAfterMs: number
  /** How long to wait for a response before replacing the connection, if the OS doesn't report retransmissions. */
  readonly deadAfterMs: number
  /**
   * How long a connection can be idle before the side that opened it closes it. Peers passed to `Transport.keep` are
   * exempt.
   */
  readonly idleTimeoutMs: number
  /**
   * The initial delay before reconnecting to a peer, such as one that was passed to `Transport.keep`. It doubles with
   * each failure, up to `maxRetryDelayMs`. A stable connection that closes is reopened without a delay.
   */
  readonly minRetryDelayMs: number
  readonly maxRetryDelayMs: number
  /**
   * The interval at which all connections are checked. It determines the precision of `chunkTimeoutMs`, `pingAfterMs`,
   * `deadAfterMs` and `idleTimeoutMs`.
   */
  readonly sweepIntervalMs: number
  /**
   * The time budget for processing input from all connections in one event loop iteration. See `tcp/input-limit.ts`.
   */
  readonly inputBudgetMs: number
}

/** The limits of every peer. Only tests change them. */
export const defaultLimits: SocketLimits = {
  maxLinkBytes: 32 << 20,
  // A transfer pauses at this backlog, and resumes only when the `drained` callback is called.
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
