/** What {@link Telepathine.watch} yields. */
export interface Known<Value = unknown, Key = string> {
  /** Name of the peer that set the key. */
  readonly peer: string
  /** The key, in full. */
  readonly key: Key
  /** The value, decoded. */
  readonly value: Value
  /** Unix time in milliseconds; undefined: never. */
  readonly expiresAt: number | undefined
}

/** What {@link Telepathine.listen} yields. */
export interface Heard<Data = unknown, Event = string> {
  /** Name of the event. */
  readonly event: Event
  /** Data of the event, or undefined. */
  readonly data: Data
  /** Name of the peer that sent the event. */
  readonly from: string
}

/** A peer that was discovered. */
export interface PeerInfo {
  /** Address and port: `127.0.0.1:9000`, `[::1]:9000`. */
  readonly name: string
  /** Host under which it is reached. */
  readonly address: string
  /** Port for TCP and UDP. */
  readonly port: number
  /** Rises with every start of the peer. */
  readonly incarnation: number
  /** The peer's option `metadata`; undefined if not set. */
  readonly metadata: unknown
}

/** Options of {@link Telepathine.say}. */
export interface SayOptions {
  /** How long peers that missed or could not receive the event can still get it, in milliseconds. Default 20,000. */
  readonly durationMS?: number | undefined
  /** Whether the event waits for the next exchange, which costs next to nothing. Default false. */
  readonly buffer?: boolean | undefined
  /**
   * Whether peers that join within `durationMS` hear the event too. Default true. With false, only peers that had
   * joined before ({@link Telepathine.joined}) hear it, even if they were stalled or cut off at that time.
   */
  readonly newcomers?: boolean | undefined
}

/** Options of {@link Telepathine.stop}. */
export interface StopOptions {
  /**
   * First answer `/readyz` with 503 for this time, in milliseconds, while the peer serves on. A balancer then sends its
   * requests elsewhere. Default 0.
   */
  readonly drainMS?: number | undefined
  /**
   * After the drain, take no more work, and give the running work this time to finish, in milliseconds. With this
   * option the peer stops all that was built on it, for good: the requests of its `server`, dispatchers, leaders,
   * entities, Socket.IO servers, servents, agents, mappers, apps and files. Without it, running handlers are aborted at
   * once.
   */
  readonly grace?: number | undefined
  /**
   * After the grace, hand over, flush and leave within this time, in milliseconds; not Infinity. With this option,
   * `stop()` rejects with `ERR_TIMEOUT` if some peers have not confirmed the last writes. Without the option, `stop()`
   * waits 10 seconds and reports the loss. Without `grace`, it also limits the wait for a layer that is stopping.
   */
  readonly timeoutMS?: number | undefined
}

/** A failed attempt of a durable job, or a job that has become a dead letter. */
export interface FailedJob {
  /** The name that the job was enqueued under. */
  readonly name: string
  /** The token that `enqueue` has returned. */
  readonly token: string
  /** The input, as it was enqueued; undefined if it cannot be read. */
  readonly input?: unknown
  /** The number of attempts so far. */
  readonly attempt: number
  /** What the handler threw, or a `TelepathineError` if no handler ran. */
  readonly error: Error
}

/** A message or connection that this peer refused. */
export interface Rejection {
  /** Address of the sender. The sender of an unsealed datagram can forge it. */
  readonly address: string
  /** The reason, in words. */
  readonly reason: string
  /** Number of refusals since the previous `peer:rejected`, including this one. */
  readonly count: number
}
