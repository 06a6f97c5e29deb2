/**
 * The protocol of the WebSocket at `/live`, which streams the cluster's state as one peer sees it. All messages are
 * JSON text frames.
 *
 * 1. The client connects to `ws://peer/live`, optionally with the subprotocol {@link liveProtocol}, and sends `hello`.
 * 2. The peer responds with a `snapshot` of all tables.
 * 3. It then sends changes as `delta` messages, batched every {@link tickIntervalMs}. A value that changed several
 *    times is only sent once.
 * 4. The client can send `want` to start a key search or subscribe to the activity stream.
 *
 * Nothing is sent to a slow client while its backlog is large. Once it catches up, it gets a snapshot instead of the
 * deltas that it missed. If it doesn't catch up, the peer closes the connection. This bounds the memory used per
 * client.
 *
 * Strings come from other peers and can contain anything, so clients must not interpret them as markup or code.
 */

/** A schedule for durable jobs, as returned by `GET /schedules`. */
export interface ScheduleRow {
  readonly id: string
  readonly name: string
  readonly when: string | number
  readonly timeZone?: string
  readonly isPaused: boolean
  /** Unix time in milliseconds. */
  readonly nextAt?: number
  readonly lastAt?: number
  readonly lastOutcome?: 'done' | 'failed'
  readonly lastError?: { readonly code: string; readonly message: string; readonly reason?: string }
}

/** A job in the queue, as returned by `GET /queues/<name>`. */
export interface JobRow {
  readonly token: string
  readonly key?: string
  /** The peer that enqueued the job. */
  readonly from: string
  /**
   * When the job was enqueued, as Unix time in milliseconds. It is 0 if this peer can't decode the job because a later
   * release wrote it.
   */
  readonly enqueuedAt: number
  /** When a delayed job becomes due, as Unix time in milliseconds. */
  readonly dueAt?: number
  /** The last value that a running job's handler emitted. */
  readonly progress?: unknown
  /**
   * A short preview of the input, omitted if the input is large. This field and the following ones are only present if
   * the request has `?preview=`.
   */
  readonly input?: string
  readonly isLarge?: boolean
  /** The number of attempts started so far, out of `attemptsMax`. */
  readonly attempts?: number
  readonly attemptsMax?: number
  /** The peer that is running the job, or that gave up on it. */
  readonly worker?: string
  /** The last error of a dead letter. */
  readonly error?: {
    readonly code: string
    readonly message: string
    readonly reason?: string
    readonly peer?: string
    readonly stack?: string
  }
}

/**
 * The response to `GET /jobs/<token>/status?preview=`. The {@link JobRow} fields are optional, because the details
 * recorded at enqueue time are dropped when a job finishes.
 */
export interface JobStatusRow extends Partial<JobRow> {
  readonly token: string
  readonly state: 'waiting' | 'delayed' | 'running' | 'dead' | 'done' | 'failed' | 'unknown'
  readonly name?: string
  /** A short preview of the result, omitted if the result is large. */
  readonly result?: string
  /** Unix time in milliseconds. */
  readonly finishedAt?: number
}

/** The response to `GET /queues/<name>?state=finished`. */
export interface FinishedJobsPage {
  readonly jobs: readonly JobStatusRow[]
  /** The cursor for the next page. Absent on the last page. */
  readonly next?: string
  /**
   * The search limit: only this many recent job outcomes, across all job names, are searched. Older jobs are not
   * listed.
   */
  readonly among: number
}

/** A page of jobs with the same name and state, as returned by `GET /queues/<name>?state=`. */
export interface JobPage {
  readonly jobs: readonly JobRow[]
  /** The cursor for the next page. Absent on the last page. */
  readonly next?: string
}

/** The WebSocket subprotocol. An incompatible version must use a different name. */
export const liveProtocol = 'telepathine.live.v1'
/** The protocol version, sent in `hello` and `snapshot` messages. Adding fields or tables doesn't change it. */
export const liveProtocolVersion = 1
/** Minimum time between two feed updates (ticks), in ms. */
export const tickIntervalMs = 200

/** The WebSocket close codes that the peer uses. On shutdown, it uses the standard code 1001 from RFC 6455. */
export const LiveCloseCode = {
  /** The client sent an invalid message, or too many messages. */
  badRequest: 4400,
  /**
   * The token in the `hello` message or the `Authorization` header is missing or wrong, or the peer needs a token but
   * has none. The close reason says which.
   */
  unauthorized: 4401,
  /** The client did not send its `hello` message in time. */
  timeout: 4408,
  /** The peer does not support the protocol version that the client requested. */
  version: 4409,
  /** The client read too slowly, so its send buffer stayed over the limit for too long. */
  slow: 4429,
} as const

// ---- Client messages

/** A message from the client to the peer. */
export type LiveRequest =
  | {
      readonly type: 'hello'
      readonly version: number
      /**
       * The access token, for browsers, which can't set the `Authorization` header on a WebSocket. If the peer is
       * configured with a token, it rejects a wrong one even if reading doesn't require a token.
       */
      readonly token?: string
      readonly want?: LiveSubscription
    }
  | { readonly type: 'want'; readonly want: LiveSubscription }

/**
 * The data that a client subscribes to in addition to the tables. An omitted field leaves that subscription unchanged,
 * and null cancels it.
 */
export interface LiveSubscription {
  readonly keys?: KeyQuery | null
  readonly stream?: ActivityQuery | null
}

/** A search over the keys of all peers and shared data structures. */
export interface KeyQuery {
  /** A case-insensitive substring of the key. */
  readonly text?: string
  /** Limits the search to the keys of one peer, or of one shared data structure (the `key` of a {@link SharedRow}). */
  readonly peer?: string
  /** The column that decides which rows come first, and thus which ones a truncated result has. Defaults to `peer`. */
  readonly sort?: (typeof keySortColumns)[number]
  readonly descending?: boolean
}

/** The fields of a {@link KeyRow} by which a search can be sorted. */
export const keySortColumns = ['key', 'peer', 'version', 'bytes', 'expiresAt'] as const

/** A filter for the stream of activity entries. */
export interface ActivityQuery {
  /** A case-insensitive substring of the peer's name or the entry's name. */
  readonly text?: string
  /** The kinds of entries to include. Defaults to all kinds. */
  readonly kinds?: readonly ActivityKind[]
}

// ---- Server messages

/** A message from the peer to the client. */
export type LiveMessage = LiveSnapshot | LiveDelta

/** The complete state. It replaces all earlier data except the activity stream. */
export interface LiveSnapshot {
  readonly type: 'snapshot'
  readonly version: number
  /** When the message was sent, on the peer's clock. Like all times in this protocol, it is Unix time in ms. */
  readonly at: number
  readonly self: SelfInfo
  readonly tables: { readonly [T in TableName]: readonly Tables[T][] }
  readonly queue: QueueState | null
  /** The metrics samples from the last few minutes, oldest first. */
  readonly history: readonly Sample[]
}

/** The changes since the previous message. */
export interface LiveDelta {
  readonly type: 'delta'
  readonly at: number
  readonly tables?: { readonly [T in TableName]?: TablePatch<Tables[T]> }
  readonly queue?: QueueState | null
  /** A new sample to append to the history. */
  readonly sample?: Sample
  readonly keys?: KeysPatch
  /** The next activity entries that match the filter, oldest first. */
  readonly stream?: readonly ActivityEntry[]
  /** The number of matching activity entries that were dropped before those in `stream`, because too many arrived. */
  readonly missed?: number
  /** Confirms a change of the filter, which applies to later deltas. `missed` still refers to the previous filter. */
  readonly filter?: ActivityQuery
}

/** The row type of each table. Rows are identified by their `key`. */
export interface Tables {
  readonly peers: PeerRow
  readonly rumours: MembershipUpdateRow
  readonly workers: WorkerRow
  readonly apps: AppRow
  readonly queues: QueueRow
  readonly refusals: SeedRejectionRow
  readonly shared: SharedRow
  readonly problems: ProblemRow
  readonly entities: EntityRow
}

/** The name of a table. */
export type TableName = keyof Tables

/** Changes to a table. */
export interface TablePatch<Row> {
  /** New rows, with all their fields, and updated rows, with only the fields that changed. */
  readonly set?: readonly (Partial<Row> & { readonly key: string })[]
  /** The keys of removed rows. */
  readonly gone?: readonly string[]
}

/** The peer that sends the feed. */
export interface SelfInfo {
  readonly name: string
  readonly cluster: string
  readonly incarnation: number
  /** Whether this client can write without a token, needs the token, or can't write because the peer has none. */
  readonly writes: 'open' | 'token' | 'never'
  /** Whether this client has write access. */
  readonly mayWrite: boolean
  /** The suspicion level (phi) at which a peer is suspected. */
  readonly phiThreshold: number
  readonly heartbeatIntervalMs: number
}

/** A known peer, including the one that sends the feed. */
export interface PeerRow {
  /** The name of the peer, `host:port`. */
  readonly key: string
  readonly state: 'alive' | 'suspect' | 'dead' | 'left'
  readonly incarnation: number
  /** When the peer came up or went down, as seen by the peer that sends the feed. */
  readonly since: number
  /** The peer's position on the membership ring, from 0 to 1. All peers compute the same position. */
  readonly place: number
  /**
   * How strongly the peer is suspected of having failed, or null if the feed's sender doesn't monitor its heartbeats.
   */
  readonly phi: number | null
  /** When the peer's connection became unresponsive, or null if it is responsive. */
  readonly muteSince: number | null
  /** How much of this peer's log the feed's sender has replicated, as a log version. */
  readonly version: number
  /** Number of keys. Null if they have not been counted yet. */
  readonly keys: number | null
  /** Total size of the peer's keys and values. */
  readonly bytes: number
  /** A preview of the peer's metadata, or an empty string if it has none. */
  readonly metadata: string
}

/** A problem that a live peer has diagnosed and reported, with its cause and remedy. */
export interface ProblemRow {
  readonly key: string
  readonly peer: string
  /** The kind of problem, as in the `telepathine_problems` metric. */
  readonly kind: string
  readonly cause: string
  readonly remedy: string
  /** When the problem started, on the reporting peer's clock. */
  readonly since: number
}

/** A membership message from the last minute: a suspicion, a declaration of death or a refutation. */
export interface MembershipUpdateRow {
  readonly key: string
  /** The peer that sent the message. */
  readonly by: string
  /** The peer that the message is about. A refutation is about its own sender. */
  readonly about: string
  readonly verdict: 'suspect' | 'dead' | 'alive'
  /** Approximately when the message was sent. */
  readonly at: number
  /**
   * Whether the reported state (`verdict`) still applies. It stops applying once the peer named in `about` is seen to
   * be alive after the report.
   */
  readonly stands: boolean
}

/** A service on one peer. Worker apps appear as services named `apps/<dir>/<worker>`. */
export interface WorkerRow {
  readonly key: string
  readonly service: string
  readonly peer: string
  readonly version: string
  readonly tags: string
  /** Maximum number of concurrent handlers. */
  readonly concurrency: number
  /** The load that the peer reports, formatted as a string. */
  readonly load: string
  /** Estimated number of running and waiting calls across all of the peer's services. */
  readonly inflight: number
  /**
   * Number of running calls to this service. This field and the following ones are null if the peer doesn't report
   * them.
   */
  readonly running: number | null
  readonly waiting: number | null
  /** Recent calls per second. */
  readonly calls: number | null
  /** Recent handler errors per second. */
  readonly errors: number | null
  /** Recent calls per second that were rejected because the worker was at capacity. */
  readonly refused: number | null
  /** Median duration of recent calls, in ms. */
  readonly p50: number | null
  /** 99th percentile of the duration, in ms. */
  readonly p99: number | null
}

/** An entity type on one of its hosts. The counts are null if the host hasn't reported them. */
export interface EntityRow {
  readonly key: string
  readonly type: string
  readonly peer: string
  /** Number of entities that are open (loaded in memory) on this host. */
  readonly open: number | null
  /** Number of calls waiting for their entity. */
  readonly waiting: number | null
  /** Number of listeners subscribed to these entities, from any peer. */
  readonly listeners: number | null
  /** Number of shards that the peer owns, out of 1,024. */
  readonly shards: number | null
}

/** A worker app on one peer. */
export interface AppRow {
  readonly key: string
  readonly app: string
  /** The peer's name. If no peer has the app yet, the app has a single row in which this is empty. */
  readonly peer: string
  /** Whether the app is supposed to be running in the cluster. */
  readonly isWanted: boolean
  readonly state: string
  /**
   * The deployed version. Null if the app was loaded from the peer's local directory, or if no version has been
   * reported.
   */
  readonly version: number | null
  /** The last error. Empty if there is none. */
  readonly error: string
}

/** The job counts for one job name in the peer's queue. A count is null if the engine doesn't report it. */
export interface QueueRow {
  /** The job name. */
  readonly key: string
  /** Number of jobs that are ready for a worker. */
  readonly waiting: number
  /** Number of jobs that are not due yet. */
  readonly delayed: number | null
  /** Number of jobs that have been delivered to a worker. */
  readonly running: number | null
  /** Number of dead letters. */
  readonly dead: number | null
  /** Number of jobs that this release can't decode, and that need a worker on a later release. */
  readonly unreadable: number
  /** Whether jobs with this name are paused. */
  readonly isPaused: boolean
  /** Maximum number of jobs started per second, or null if there is no limit. */
  readonly perSecond: number | null
  /** Maximum number of running jobs across all workers, or null if there is no limit. */
  readonly concurrency: number | null
  /** Maximum number of running jobs in each group, or null if there is no limit. */
  readonly groupConcurrency: number | null
  /** Comma-separated names of up to ten peers that serve this job name from a different queue. Usually empty. */
  readonly otherQueues: string
  /** Number of live peers that process these jobs. */
  readonly workerCount: number
  /** Comma-separated names of the first ten workers. */
  readonly workerNames: string
  /** Whether jobs are waiting but have no worker. False while the job name is paused. */
  readonly isUnserved: boolean
  /** When the oldest waiting job became due. Null if no job is waiting or the engine doesn't report it. */
  readonly oldestDueAt: number | null
  /** Comma-separated names of the counts that are only lower bounds, such as `waiting,dead`. Usually empty. */
  readonly atLeast: string
}

/** A seed that has rejected this peer's attempts to join. */
export interface SeedRejectionRow {
  /** The seed's address. */
  readonly key: string
  readonly reason: string
}

/**
 * A shared data structure, identified as `map <name>`, `presence <name>` or `counters`. The table has at most 500 rows.
 */
export interface SharedRow {
  readonly key: string
  /** Number of keys in a map, names in a presence list, or counters. */
  readonly size: number
}

/** The state of the peer's queue. */
export interface QueueState {
  /** When the queue engine stopped responding, or null if it is responsive. While this is set, the rows are stale. */
  readonly silentSince: number | null
  /** Number of job names omitted from the table because there are too many. */
  readonly more: number
}

/** A key that matches the search. */
export interface KeyRow {
  /**
   * The key's owner: either a peer's name, or the ID of a shared data structure, such as `map settings` (see
   * {@link SharedRow}).
   */
  readonly peer: string
  readonly key: string
  /** A preview of the value. */
  readonly text: string
  /** Size of the encoded value, or 0 for counters and presence lists. */
  readonly bytes: number
  readonly version: number
  /** When the key expires, or null if it has no expiry. */
  readonly expiresAt: number | null
}

/** The response to `GET /live/value`: a key's full value, formatted for display. */
export interface ValueView extends Pick<KeyRow, 'bytes' | 'version' | 'expiresAt'> {
  /** The value's type, such as `string`, `array` or `Buffer`. */
  readonly type: string
  readonly text: string
  /** Whether `text` is the exact value as JSON, JSON-like text with other types, or only the start of either. */
  readonly format: 'json' | 'text' | 'truncated'
  /** The peer that wrote a map entry. */
  readonly by?: string | undefined
}

/** Maximum number of rows in a search result. */
export const maxSearchRows = 500

/** A search result, or an update to one. */
export interface KeysPatch {
  /**
   * Marks the start of a new search result, which replaces the previous one. This also happens when the peer reruns a
   * search because too many keys have changed.
   */
  readonly found?: {
    readonly want: KeyQuery
    /** The total number of matching keys, which can exceed the number of rows. */
    readonly count: number
  }
  /** The total number of matching keys, recounted after changes. Only sent if the result might be truncated. */
  readonly count?: number
  readonly set?: readonly KeyRow[]
  readonly gone?: readonly { readonly peer: string; readonly key: string }[]
}

/** All kinds of activity entries. */
export const activityKinds = ['say', 'set', 'delete', 'expired', 'peer', 'rumour', 'missed', 'rejected'] as const

/** Number of activity entries that can wait to be sent to a client, and that the dashboard keeps. */
export const maxActivityEntries = 2_000

/** The kind of an activity entry. */
export type ActivityKind = (typeof activityKinds)[number]

/** Something that the peer observed: an event, a key change or a membership change. */
export interface ActivityEntry {
  /** Increases with each entry. */
  readonly id: number
  /** When the peer observed the activity. */
  readonly at: number
  readonly kind: ActivityKind
  /**
   * The peer that the entry is about, such as the sender of an event, the owner of a key or the subject of a membership
   * message.
   */
  readonly peer: string
  /**
   * The event name or key. For other kinds of entries, this is the peer's state change (`peer`), the state reported in
   * a membership message (`rumour`), the number of lost events (`missed`) or the reason (`rejected`).
   */
  readonly name: string
  /**
   * A preview of the value. If `kind` is `rumour` (a membership message), this is the name of the peer that sent the
   * message.
   */
  readonly text: string
}

/** Whether an activity entry matches a filter. */
export function matchesActivity(
  { text = '', kinds = activityKinds }: ActivityQuery,
  { kind, peer, name }: ActivityEntry,
): boolean {
  return kinds.includes(kind) && (text === '' || `${peer} ${name}`.toLowerCase().includes(text.toLowerCase()))
}

/** The fields of a {@link Sample}, in order. Rates are per second, since the previous sample. */
export const sampleFields = [
  /** The time of the sample. */
  'at',
  /**
   * This field and the next three are the bytes sent per second for broadcasts, anti-entropy, heartbeats and calls,
   * respectively.
   */
  'news',
  'repair',
  'liveness',
  'work',
  /** Messages sent per second, across all traffic classes. */
  'messages',
  /** This field and the next two are the number of peers in each state, including the local peer. */
  'alive',
  'suspect',
  'dead',
  /** Key updates received from other peers per second. */
  'arrivals',
  /** Median and 99th percentile latency from `set` to arrival, in ms. Null if no keys arrived. */
  'lag50',
  'lag99',
] as const

/** The peer's metrics at one point in time, in the order of {@link sampleFields}. */
export type Sample = readonly (number | null)[]

/** Maximum number of samples in the history. */
export const maxSamples = 300
/** Time between two samples, in ms. */
export const sampleIntervalMs = 2_000
