import { thresholds } from '../common/pure/thresholds.js'

/** Limits for the sockets of one peer. Sizes are in bytes, durations in milliseconds. */
export interface SocketLimits {
  /** Unsent bytes per link. A frame beyond it is dropped, except when the queue is empty. */
  readonly linkBytesMax: number
  /** Backlog of a link at which the sender should pause. */
  readonly highWaterBytes: number
  /** Backlog of a link at which `drained` lets the sender continue. */
  readonly lowWaterBytes: number
  /** Incoming connections in total. */
  readonly inboundMax: number
  /** Incoming connections from one remote address, unless it is loopback. */
  readonly inboundPerHostMax: number
  /** Incoming connections without a hello. One more evicts the oldest. */
  readonly unidentifiedMax: number
  /** Time to establish a dialled connection. */
  readonly dialMs: number
  /** Time for each step after connecting: the first bytes, the TLS handshake, the hello. */
  readonly helloMs: number
  /** Time to receive the rest of a chunk, which has at most 64 KiB. */
  readonly stallMs: number
  /** Time without an answer after which the peer is asked for one. */
  readonly answerMs: number
  /** Time without an answer after which a connection is replaced, if the system does not report retransmissions. */
  readonly deadMs: number
  /** Idle time after which the side that dialled closes a connection, unless the peer is kept. */
  readonly idleMs: number
  /** Pause before a kept peer is dialled again. Doubles with each failure, up to `retryMaxMs`. */
  readonly retryMinMs: number
  readonly retryMaxMs: number
  /** Interval between checks of all connections: the precision of `stallMs`, `answerMs`, `deadMs` and `idleMs`. */
  readonly sweepMs: number
  /** Time for the input of all connections in one turn of the event loop; see `tcp/input-limit.ts`. */
  readonly inputMs: number
}

/** The limits of every peer. Only tests change them. */
export const defaultLimits: SocketLimits = {
  linkBytesMax: 32 << 20,
  // A transfer pauses at this backlog, and only `drained` lets it continue.
  get highWaterBytes() {
    return thresholds.queuedBytesHigh / 2
  },
  get lowWaterBytes() {
    return thresholds.queuedBytesHigh / 8
  },
  inboundMax: 1_024,
  inboundPerHostMax: 64,
  unidentifiedMax: 256,
  dialMs: 3_000,
  helloMs: 5_000,
  stallMs: 20_000,
  answerMs: 1_000,
  deadMs: 20_000,
  idleMs: 30_000,
  retryMinMs: 100,
  retryMaxMs: 5_000,
  sweepMs: 1_000,
  inputMs: 5,
}
