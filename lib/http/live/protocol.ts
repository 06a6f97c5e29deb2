/**
 * The messages of the WebSocket at `/live`: the live state of the cluster, as one peer sees it. All messages are JSON
 * texts.
 *
 * 1. The client opens `ws://peer/live`, optionally with the subprotocol {@link liveProtocol}, and sends `hello`.
 * 2. The peer answers with a `snapshot` of all tables.
 * 3. Then it sends a `delta` with the changes, at most once per {@link tickMs}. A value that changed several times is
 *    sent once.
 * 4. With `want`, the client starts a search for keys or the stream of activity entries.
 *
 * A slow client gets nothing while its backlog is large, and then a snapshot instead of the missed deltas. If it stays
 * behind, the peer closes the connection. This limits the memory for each client.
 *
 * Texts come from other peers and can contain anything. Clients must not interpret them as markup or code.
 */

/** A schedule of durable jobs, as in the answer of `GET /schedules`. */
export interface ScheduleRow {
  /** Missing in the answers of 1.1.0, where it is the name. */
  readonly id?: string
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

/** A job in the queue, as in the answers of `GET /queues/<name>`. */
export interface JobRow {
  readonly token: string
  readonly key?: string
  /** The peer that enqueued it. */
  readonly from: string
  /** Unix time in milliseconds. 0 for a job of a later release. */
  readonly enqueuedAt: number
  /** When the delay of a delayed job ends. Unix time in milliseconds. */
  readonly dueAt?: number
  /** What the handler of a running job emitted last. */
  readonly progress?: unknown
  /** With `?preview=`, the input as a short text, unless it is large. The following fields need that too. */
  readonly input?: string
  readonly isLarge?: boolean
  /** Attempts that were begun, and the most that it has. */
  readonly attempts?: number
  readonly attemptsMax?: number
  /** The peer that runs it, or that gave it up. */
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

/** The answer of `GET /jobs/<token>/status?preview=`. A finished job has lost the fields of its enqueuing. */
export interface JobStatusRow extends Partial<JobRow> {
  readonly token: string
  readonly state: 'waiting' | 'delayed' | 'running' | 'dead' | 'done' | 'failed' | 'unknown'
  readonly name?: string
  /** The result as a short text, unless it is large. */
  readonly result?: string
  /** Unix time in milliseconds. */
  readonly finishedAt?: number
}

/** The answer of `GET /queues/<name>?state=finished`. */
export interface FinishedRows {
  readonly jobs: readonly JobStatusRow[]
  /** Absent on the last page. */
  readonly next?: string
  /** The list covers only this many of the newest outcomes of all names. */
  readonly among: number
}

/** The jobs of a name in one state, as in the answer of `GET /queues/<name>?state=`. */
export interface JobPage {
  readonly jobs: readonly JobRow[]
  /** Absent on the last page. */
  readonly next?: string
}

/** The WebSocket subprotocol. An incompatible version gets another name. */
export const liveProtocol = 'telepathine.live.v1'
/** The version in `hello` and in snapshots. New fields and tables do not change it. */
export const liveVersion = 1
/** Minimum time between two deltas, in ms. */
export const tickMs = 200

/** The codes with which the peer closes a connection. When the peer stops, the code is 1001, as in RFC 6455. */
export const LiveClose = {
  /** The client sent an invalid message, or too many. */
  badRequest: 4400,
  /** The token in `hello` or in the header `Authorization` is missing or wrong. */
  unauthorized: 4401,
  /** The client did not send `hello` in time. */
  timeout: 4408,
  /** The peer does not support the requested version. */
  version: 4409,
  /** The backlog of the client was too large for too long. */
  slow: 4429,
} as const

// ---- messages of clients

/** A message of a client. */
export type LiveRequest =
  | {
      readonly type: 'hello'
      readonly version: number
      /** For browsers, which cannot set the header `Authorization`. A wrong token is refused even if none is needed. */
      readonly token?: string
      readonly want?: LiveSubscription
    }
  | { readonly type: 'want'; readonly want: LiveSubscription }

/** What a client requests besides the tables. A missing field changes nothing, and null ends the request. */
export interface LiveSubscription {
  readonly keys?: KeyQuery | null
  readonly stream?: ActivityQuery | null
}

/** A search among the keys of all peers, and of what they share. */
export interface KeyQuery {
  /** A part of the key, case-insensitive. */
  readonly text?: string
  /** Limits the search to the keys of this peer, or of a row of the table `shared`. */
  readonly peer?: string
}

/** A filter for the stream of activity entries. */
export interface ActivityQuery {
  /** A part of the peer's name or of the activity entry's name, case-insensitive. */
  readonly text?: string
  /** Default: all. */
  readonly kinds?: readonly ActivityKind[]
}

// ---- messages of the peer

/** A message of the peer. */
export type LiveMessage = LiveSnapshot | LiveDelta

/** The whole state. It replaces all earlier data except the stream of activity entries. */
export interface LiveSnapshot {
  readonly type: 'snapshot'
  readonly version: number
  /** When the message was sent, by the peer's clock. Unix ms, like all times here. */
  readonly at: number
  readonly self: SelfInfo
  /** Peers of earlier releases do not send `refusals`, `shared`, `problems` and `entities`. */
  readonly tables: {
    readonly [T in Exclude<TableName, 'refusals' | 'shared' | 'problems' | 'entities'>]: readonly Tables[T][]
  } & {
    readonly refusals?: readonly SeedRejectionRow[]
    readonly shared?: readonly SharedRow[]
    readonly problems?: readonly ProblemRow[]
    readonly entities?: readonly EntityRow[]
  }
  readonly queue: QueueState | null
  /** The samples of the last minutes, the oldest first. */
  readonly history: readonly Sample[]
}

/** The changes since the previous message. */
export interface LiveDelta {
  readonly type: 'delta'
  readonly at: number
  readonly tables?: { readonly [T in TableName]?: TablePatch<Tables[T]> }
  readonly queue?: QueueState | null
  /** The next sample of the history. */
  readonly sample?: Sample
  readonly keys?: KeysPatch
  /** The latest activity entries that match the filter, the oldest first. */
  readonly stream?: readonly ActivityEntry[]
  /** The number of matching activity entries that were omitted, because there were too many at once. */
  readonly missed?: number
}

/** The rows of each table. `key` identifies a row. */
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

/** Changes of a table. */
export interface TablePatch<Row> {
  /** New rows with all fields, and changed rows with the changed fields. */
  readonly set?: readonly (Partial<Row> & { readonly key: string })[]
  /** The keys of removed rows. */
  readonly gone?: readonly string[]
}

/** The peer that sends the feed. */
export interface SelfInfo {
  readonly name: string
  readonly cluster: string
  readonly incarnation: number
  /** Whether all clients may write, those with the token, or none. */
  readonly writes: 'open' | 'token' | 'never'
  /** Whether this client may write. */
  readonly mayWrite: boolean
  /** The suspicion level (phi) at which a peer is suspected. */
  readonly phiThreshold: number
  readonly heartbeatIntervalMs: number
}

/** A known peer, or the one that sends the feed. */
export interface PeerRow {
  /** The name of the peer, `host:port`. */
  readonly key: string
  readonly state: 'alive' | 'suspect' | 'dead' | 'left'
  readonly incarnation: number
  /** When it came up or went down, as seen from this peer. */
  readonly since: number
  /** Position on the ring, from 0 to 1. All peers calculate the same one. */
  readonly place: number
  /** Suspicion level. Null if this peer does not observe it. */
  readonly phi: number | null
  /** Since when it has not answered data on its connection. Null if it answers. */
  readonly muteSince: number | null
  /** The version up to which this peer knows its log. */
  readonly version: number
  /** Number of keys. Null if they have not been counted yet. */
  readonly keys: number | null
  /** Size of its keys and values. */
  readonly bytes: number
  /** A preview of its metadata. Empty without metadata. */
  readonly metadata: string
}

/** A problem that a live peer reports. */
export interface ProblemRow {
  readonly key: string
  readonly peer: string
  /** As in the metric `telepathine_problems`. */
  readonly kind: string
  readonly cause: string
  readonly remedy: string
  /** When it began, by the clock of that peer. */
  readonly since: number
}

/** A message about membership from the last minute: a suspicion, a declaration of death, or a refutation. */
export interface MembershipUpdateRow {
  readonly key: string
  /** The peer that sent it. */
  readonly by: string
  /** The peer that it is about. A refutation is about its sender. */
  readonly about: string
  readonly verdict: 'suspect' | 'dead' | 'alive'
  /** When it was sent, approximately. */
  readonly at: number
  /** Whether the verdict is still valid. A later sign of life from the peer ends that. */
  readonly stands: boolean
}

/** A service at a peer. Worker apps are services named `apps/<folder>/<worker>`. */
export interface WorkerRow {
  readonly key: string
  readonly service: string
  readonly peer: string
  readonly version: string
  readonly tags: string
  /** Maximum number of handlers that run at the same time. */
  readonly concurrency: number
  /** The load that the peer reports, as text. */
  readonly load: string
  /** Running and waiting calls of all services of the peer. */
  readonly inflight: number
  /** Running calls of this service. This field and the following ones are null if the peer does not report them. */
  readonly running: number | null
  readonly waiting: number | null
  /** Recent calls per second. */
  readonly calls: number | null
  /** Recent errors of handlers per second. */
  readonly errors: number | null
  /** Recent calls per second that were refused because the worker was full. */
  readonly refused: number | null
  /** Median duration of recent calls, in ms. */
  readonly p50: number | null
  /** 99th percentile of the duration, in ms. */
  readonly p99: number | null
}

/** A type of entities at one of its hosts. The counts are null if that peer has not reported them. */
export interface EntityRow {
  readonly key: string
  readonly type: string
  readonly peer: string
  /** Open entities. */
  readonly open: number | null
  /** Calls that wait for their entity. */
  readonly waiting: number | null
  /** Listeners, from any peer, to these entities. */
  readonly listeners: number | null
  /** Shards that the peer owns, of 1,024. */
  readonly shards: number | null
}

/** A worker app at a peer. */
export interface AppRow {
  readonly key: string
  readonly app: string
  /** Empty in the single row of an app that no peer has yet. */
  readonly peer: string
  /** Whether the cluster is to run the app. */
  readonly isWanted: boolean
  readonly state: string
  /** The deployed version. Null for an app from the peer's own folder. */
  readonly version: number | null
  /** The last error. Empty if there is none. */
  readonly error: string
}

/** The number of jobs of one name in the peer's queue. Null if its engine does not report a number. */
export interface QueueRow {
  /** The name of the jobs. */
  readonly key: string
  /** Ready for a worker. */
  readonly waiting: number
  /** Not due yet. */
  readonly delayed: number | null
  /** Delivered to a worker. */
  readonly running: number | null
  /** Dead letters. */
  readonly dead: number | null
  /** Jobs that need a worker of a later release. */
  readonly unreadable: number
  /** Whether the jobs have to wait. */
  readonly isPaused: boolean
  /** How many of them may begin in a second. Null without a limit. */
  readonly perSecond: number | null
  /** The peers that serve the name from another queue, with commas between them; usually empty. */
  readonly otherQueues?: string
  /** The number of live peers that take these jobs. Releases up to 1.3.0 lack this field and the following ones. */
  readonly workerCount?: number
  /** The first ten of them, with commas between them. */
  readonly workerNames?: string
  /** Whether jobs wait without a worker. */
  readonly isUnserved?: boolean
  /** Since when the oldest waiting job is due. Null if none waits, or the engine does not know. */
  readonly oldestDueAt?: number | null
  /** The counts that are only lower bounds, such as `waiting,dead`; usually empty. */
  readonly atLeast?: string
}

/** A seed that refuses the peer. */
export interface SeedRejectionRow {
  /** The seed's address. */
  readonly key: string
  readonly reason: string
}

/** Keys that belong to no peer: `map <name>`, `presence <name>`, or `counters`. At most 500 rows. */
export interface SharedRow {
  readonly key: string
  /** Number of keys; on presence lists of names. */
  readonly size: number
}

/** The state of the peer's queue. */
export interface QueueState {
  /** Since when its engine has not answered. The rows are out of date then. Null if it answers. */
  readonly silentSince: number | null
  /** The number of names without a row, because there are too many. */
  readonly more: number
}

/** A key that matches the search. */
export interface KeyRow {
  /** The key's owner: a peer, or the key of a {@link SharedRow}. */
  readonly peer: string
  readonly key: string
  /** A preview of the value. */
  readonly text: string
  /** Size of the encoded value; 0 for counters and on presence lists. */
  readonly bytes: number
  readonly version: number
  /** Null if it does not expire. */
  readonly expiresAt: number | null
}

/** Rows in the result of a search. */
export const maxSearchRows = 500

/** The result of a search, or changes of it. */
export interface KeysPatch {
  /** Begins a new result, which replaces the previous one. The peer repeats a search after too many changes. */
  readonly found?: {
    readonly want: KeyQuery
    /** The number of matching keys. There can be fewer rows. */
    readonly count: number
  }
  /** The number of matching keys, counted again after changes. Sent only if there may be more of them than rows. */
  readonly count?: number
  readonly set?: readonly KeyRow[]
  readonly gone?: readonly { readonly peer: string; readonly key: string }[]
}

/** All kinds of activity entries. */
export const activityKinds = ['say', 'set', 'delete', 'expired', 'peer', 'rumour', 'missed', 'rejected'] as const

/** The kind of an activity entry. */
export type ActivityKind = (typeof activityKinds)[number]

/** Something that the peer learned of: an event, a changed key, or a change of membership. */
export interface ActivityEntry {
  /** Rises with each activity entry. */
  readonly id: number
  /** When the peer learned of it. */
  readonly at: number
  readonly kind: ActivityKind
  /** The peer that sent the event or owns the key, or that the message is about. */
  readonly peer: string
  /** The event or the key. For `peer` the change, for `rumour` the verdict. */
  readonly name: string
  /** A preview of the value. For `rumour` the peer that sent it. */
  readonly text: string
}

/** The fields of a {@link Sample}, in order. Rates are per second, since the previous sample. */
export const sampleFields = [
  /** The time of the sample. */
  'at',
  /** Bytes sent: broadcasts, anti-entropy, heartbeats, calls. */
  'news',
  'repair',
  'liveness',
  'work',
  /** Messages sent, of all classes. */
  'messages',
  /** Number of peers in each state, this one included. */
  'alive',
  'suspect',
  'dead',
  /** Keys that arrived from other peers. */
  'arrivals',
  /** Median and 99th percentile of the time from `set` until arrival, in ms. Null without arrivals. */
  'lag50',
  'lag99',
] as const

/** Figures of the peer at one time; see {@link sampleFields}. */
export type Sample = readonly (number | null)[]

/** Number of samples in the history. */
export const maxSamples = 300
/** Time between two samples, in ms. */
export const sampleIntervalMs = 2_000
