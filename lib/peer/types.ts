import type { RejectionCode } from '../common/pure/rejection-code.js'

/** An update to another peer's key, yielded by {@link Telepathine.watch}. */
export interface Known<Value = unknown, Key = string> {
  /** The name of the peer that set the key. */
  readonly peer: string
  /** The full name of the key. */
  readonly key: Key
  /** The decoded value. */
  readonly value: Value
  /** When the key expires, as Unix time in milliseconds, or `undefined` if it never does. */
  readonly expiresAt: number | undefined
}

/** An event from another peer, yielded by {@link Telepathine.listen}. */
export interface Heard<Data = unknown, Event = string> {
  /** The event name. */
  readonly event: Event
  /** The event payload, or `undefined` if there is none. */
  readonly data: Data
  /** The name of the peer that published the event. */
  readonly from: string
}

/** Information about a discovered peer. */
export interface PeerInfo {
  /** The peer's name, which is its address and port, such as `127.0.0.1:9000` or `[::1]:9000`. */
  readonly name: string
  /** The host used to reach the peer. */
  readonly address: string
  /** The peer's TCP and UDP port. */
  readonly port: number
  /** A number that increases every time the peer starts. */
  readonly incarnation: number
  /** The peer's `metadata` option, or `undefined` if it isn't set. */
  readonly metadata: unknown
}

/** Options for {@link Telepathine.say}. */
export interface SayOptions {
  /** The event's TTL in milliseconds. Until it expires, peers that missed it can still receive it. Default: 20,000. */
  readonly durationMS?: number | undefined
  /** Whether to buffer the event until the next gossip round, where it adds almost no overhead. Default: `false`. */
  readonly buffer?: boolean | undefined
  /**
   * Whether peers that join within `durationMS` also receive the event. If `false`, it goes only to peers that had
   * already joined (see {@link Telepathine.joined}), including any that were stalled or disconnected at the time.
   * Default: `true`.
   */
  readonly newcomers?: boolean | undefined
}

/** Options for {@link Telepathine.joined}. */
export interface JoinedOptions {
  /**
   * The total time to wait, in milliseconds, even if data is still arriving. `0` and `Infinity` mean no limit. By
   * default, the wait ends only after 90 seconds in which no data has arrived.
   */
  readonly timeout?: number | undefined
  /** A signal that ends the wait with `ERR_ABORTED`. The peer keeps joining. */
  readonly signal?: AbortSignal | undefined
}

/** Options for {@link Telepathine.stop}. */
export interface StopOptions {
  /**
   * How long to drain before shutting down, in milliseconds. The peer keeps serving during this time, but `/readyz`
   * returns 503 so that load balancers route requests elsewhere. Default: 0.
   */
  readonly drainMS?: number | undefined
  /**
   * The grace period in milliseconds. After the drain, the peer stops accepting work and gives in-flight work this long
   * to finish. If omitted, accepted work has 5 seconds, and streams, leaders and outgoing calls aren't awaited.
   *
   * Setting this option also permanently stops everything built on the peer: request handling on its `server`,
   * dispatchers, leaders, entities, Socket.IO servers, servents, agents, mappers, apps and file sync.
   */
  readonly grace?: number | undefined
  /**
   * The time allowed for handoff, flushing writes and leaving the cluster after the grace period, in milliseconds. It
   * can't be `Infinity`. If any peer hasn't acknowledged the final writes in time, `stop()` rejects with `ERR_TIMEOUT`.
   * If you omit this option, `stop()` waits up to 10 seconds, and only warns about writes that some peer is missing.
   *
   * Without `grace`, this option also limits the wait for accepted work, and for a layer that is already stopping.
   */
  readonly timeoutMS?: number | undefined
}

/** The settings of the `stopOnSignals` option. The durations are passed to {@link Telepathine.stop}. */
export interface SignalOptions {
  /** See {@link StopOptions.drainMS}. Default: 0. */
  readonly drainMS?: number | undefined
  /** See {@link StopOptions.grace}. Default: 5,000. */
  readonly grace?: number | undefined
  /** See {@link StopOptions.timeoutMS}. */
  readonly timeoutMS?: number | undefined
  /**
   * Closes your own resources, such as a web framework or a database pool. It is awaited after the peer has stopped,
   * even if `stop()` rejected, and before the queues are closed.
   */
  readonly afterStop?: (() => unknown) | undefined
}

/** Describes a failed job attempt, or a job that has become a dead letter. */
export interface FailedJob {
  /** The job name passed to `enqueue`. */
  readonly name: string
  /** The job token returned by `enqueue`. */
  readonly token: string
  /** The job's input as it was enqueued, or `undefined` if it can't be read. */
  readonly input?: unknown
  /** The number of attempts so far. */
  readonly attempt: number
  /** The error thrown by the handler, or a `TelepathineError` if no handler ran. */
  readonly error: Error
}

/** Describes a message or connection that this peer rejected. */
export interface Rejection {
  /** The sender's address. For an unencrypted datagram, it can be spoofed. */
  readonly address: string
  /** Identifies the cause. Unlike `reason`, it stays the same between releases. */
  readonly code: RejectionCode
  /** A human-readable reason for the rejection. */
  readonly reason: string
  /** The number of rejections since the previous `peer:rejected` event, including this one. */
  readonly count: number
}
