/**
 * The interface of a queue engine. An engine stores jobs and outcomes as bytes. `lib/work/jobs/durable.ts` decides who
 * may run a job and what its outcome is. `attempts.ts` has the rule for attempts, which is the same for all engines.
 *
 * A job is in one state at a time: waiting (perhaps for its delay to end), held by one consumer, or a dead letter. It
 * leaves the engine when it is finished, cancelled or discarded, which stores a final outcome in its place. A final
 * outcome MUST NOT be replaced.
 */
import type { Random } from '../common/pure/random.js'

/** A job to be stored. */
export interface NewJob {
  /** Identifies the job in the whole cluster: letters, digits, `-` and `_`. Jobs with the same key share one token. */
  readonly token: string
  readonly service: string
  readonly bytes: Uint8Array
  /** Time before the first delivery, milliseconds. */
  readonly delayMs: number
  /** 0 to {@link Engine.priorityMax}; higher priorities are delivered first. */
  readonly priority: number
  /** Whether a job with this token may exist already, in which case this one is dropped. Otherwise the token is new. */
  readonly isKeyed: boolean
  /** Only for engines with {@link Capabilities.control}. */
  readonly after?: JobDependencies | undefined
}

/** A new job with an id that is free again when the job has ended; see {@link EngineDeduping}. */
export interface DedupedJob extends NewJob {
  /** A hash of the service and the user's id, with the characters of a token. */
  readonly id: string
  readonly replaces: boolean
  /** The job's limit of attempts, and its expiry in unix milliseconds. Both decide whether a waiting job can begin. */
  readonly attempts: number
  readonly expiresAt: number
  /** The blob that holds the job's input. The engine removes the blob if the input is not stored, or is replaced. */
  readonly blob: string | undefined
}

/**
 * What became of a new job.
 *
 * - `stored`: the queue has it.
 * - `dropped`: its token is known. The job was not stored and never will be.
 * - `known`: its token is known, perhaps from an earlier try of the same call. The job may be stored.
 * - `unknown`: the queue has it, and did not know this predecessor in the step that stored it.
 */
export type AddResult = 'stored' | 'dropped' | 'known' | { readonly unknown: string }

/** `bytes`: the job's record, if the engine is certain that no copy of the job is left. */
export type DiscardResult = { readonly kind: 'missing' } | { readonly kind: 'discarded'; readonly bytes?: Uint8Array }

/**
 * The jobs that must succeed before a job begins. A predecessor that is unknown when the job is stored counts as done.
 */
export interface JobDependencies {
  readonly tokens: readonly string[]
  /** When the job is delivered although it still waits, as it has expired; unix milliseconds. */
  readonly expiresAt: number
}

/** Whether the predecessors of a job have succeeded; otherwise the token of one that has failed or is a dead letter. */
export type Readiness = 'ready' | 'waits' | { readonly failed: string }

/** The pauses and rate limits of all services. */
export interface JobControls {
  readonly paused: ReadonlySet<string>
  /** Jobs a second, over all consumers. */
  readonly limits: ReadonlyMap<string, number>
}

/** `perSecond` is Infinity for no limit. */
export type JobControlChange = { readonly isPaused: boolean } | { readonly perSecond: number }

/** A job as a consumer receives it. */
export interface Delivery {
  /** Unique within this process. */
  readonly id: number
  readonly token: string
  readonly service: string
  readonly bytes: Uint8Array
  /** The attempt that this delivery would be; see `attempts.ts`. */
  readonly attempt: number
  /**
   * Whether an earlier consumer may still run the job: the engine lost contact with it, and cannot tell a dead process
   * from a broken connection. Always false if the engine can.
   */
  readonly isPossibleRedelivery: boolean
  /** Whether the delivery has used a start of its service's rate limit. */
  readonly hasPermit?: boolean
  /**
   * Whether the job has lost its worker twice; see `quarantine.ts`. It arrives parked. The engine delivers no other
   * such job until this one is settled, or its turn is over.
   */
  readonly isQuarantined?: boolean
}

/** Whether a delivery that ends counts as an attempt; see `attempts.ts`. */
export type Counting = 'counted' | 'uncounted'

/** A job that was given up. */
export interface DeadLetter {
  readonly token: string
  readonly service: string
  /** The job, as it was added. */
  readonly bytes: Uint8Array
  readonly outcome: Uint8Array
}

export interface ListedJob {
  readonly token: string
  readonly bytes: Uint8Array
  /** When its delay ends, unix milliseconds; only of delayed jobs. */
  readonly dueAt: number | undefined
  /** Attempts that were begun; of held jobs only in a {@link FoundJob}. */
  readonly attempts?: number
  /** The outcome, which only dead letters have. */
  readonly outcome?: Uint8Array
}

/** A job or its outcome, as far as the engine has stored it. */
export interface FoundJob extends Omit<ListedJob, 'bytes' | 'outcome'> {
  /** `finished`: the outcome is final. `unknown`: the engine cannot look up an unfinished job. */
  readonly state: 'waiting' | 'delayed' | 'running' | 'dead' | 'finished' | 'unknown'
  readonly service?: string
  readonly bytes?: Uint8Array
  readonly outcome?: Uint8Array
  /** When the final outcome was stored, unix milliseconds. */
  readonly finishedAt?: number
}

/** How a list is read. */
export interface PageOptions {
  /** Only for dead letters. */
  readonly isNewestFirst?: boolean
  /** Whether the page ends early, even empty, after many jobs of other services. */
  readonly isBounded?: boolean
}

/** A part of the jobs of a service in one state. */
export interface JobPage<Job = ListedJob> {
  readonly jobs: readonly Job[]
  /** Where the next page begins; undefined after the last one. */
  readonly next: string | undefined
}

/** The number of jobs of a service by state; undefined where the engine cannot count them. */
export interface Depth {
  readonly service: string
  readonly waiting: number
  readonly delayed: number | undefined
  readonly running: number | undefined
  readonly dead: number | undefined
}

export type CountedState = Exclude<keyof Depth, 'service'>

/** The jobs of a service, from a number of rows that does not grow with them. */
export interface JobCounts extends Depth {
  /** The states whose counting was cut short. */
  readonly atLeast?: readonly CountedState[]
  /** The first due job of each priority: when it became due, or its bytes if it was never delayed. */
  readonly heads?: readonly (number | Uint8Array)[]
}

/** Called when a job may have an outcome; with the outcome if it is at hand. */
export type OutcomeListener = (outcome?: Uint8Array) => void

export type CancelListener = (delivery: Pick<Delivery, 'id' | 'token'>) => void

/** The engine's side of a consumer. */
export interface EngineConsumer {
  /** Resolves when no more jobs will be delivered. Jobs that were delivered stay held until they are settled. */
  stop(): Promise<void>
}

/** A request for a lock. */
export interface LockRequest {
  readonly name: string
  /** Ends the wait when it aborts, but not before the engine has tried once. */
  readonly signal: AbortSignal
  /**
   * Called when another process may get the lock soon although this one did not release it. MUST be called before that
   * happens, unless this process stands still.
   */
  readonly lost: (why: string) => void
}

/** A lock that this process holds. */
export interface EngineLock {
  /** Higher than that of each earlier holder of this lock, and at least the unix time in milliseconds. */
  readonly token: number
  /** Never rejects. Resolves when another process can get the lock. */
  release(): Promise<void>
}

/** A small record that processes change by compare-and-set. */
export interface EngineRecord {
  readonly name: string
  /** Changes with the record. 0: no record. */
  readonly revision: number
  /** Undefined to remove the record. */
  readonly bytes: Uint8Array | undefined
}

/** Locks, which one process holds at a time. */
export interface EngineLocks {
  /** Waits for a lock. Resolves to undefined if the wait was ended. */
  lock(request: LockRequest): Promise<EngineLock | undefined>
}

/** The records that have changed since a mark. */
export interface RecordChanges {
  /** The mark to pass to the next call. Only the engine that made it can read it. */
  readonly mark: string
  /**
   * The names of changed and removed records. The list MAY include unchanged records. Undefined if any record may have
   * changed.
   */
  readonly names: readonly string[] | undefined
}

/** Records that change by compare-and-set. */
export interface EngineRecords {
  /** All records, except those of a later release. */
  all(): Promise<EngineRecord[]>
  /** One record, in a time that does not grow with their number. Undefined if {@link EngineRecords.all} lacks it. */
  get(name: string): Promise<EngineRecord | undefined>
  /**
   * The changes since an earlier call. A change that a later read does not see MUST be reported by the next call.
   * Without this method, each peer reads all records every five seconds.
   *
   * @param mark undefined in the first call, whose `names` are undefined too
   */
  changes?(mark: string | undefined): Promise<RecordChanges>
  /**
   * Replaces a record if it still has this revision, and adds jobs: both or neither. All jobs are keyed. Resolves to
   * the new revision; to undefined if the record has changed.
   */
  replace(record: EngineRecord, jobs: readonly NewJob[]): Promise<number | undefined>
}

/** A stored value and its revision: a safe integer above 0, which rises with each change, also across a removal. */
export interface EngineValue {
  readonly revision: number
  readonly bytes: Uint8Array
}

/**
 * Many values that change by compare-and-set, such as the states of entities. They never expire, and no process holds
 * or polls them all. A group is any well-formed text of 1 to 256 bytes, a key of 1 to 512. A value has up to 768 KiB.
 * Calls that overlap share a request or a commit where the engine can, and still succeed or fail one by one.
 */
export interface EngineValues {
  /** MUST see each change that was confirmed before the call, in any process. */
  get(group: string, key: string): Promise<EngineValue | undefined>
  /**
   * Replaces a value if it still has this revision. Resolves to the new revision; to undefined if it has changed.
   * The engine MUST NOT answer undefined because of its own earlier try: it rejects if it cannot tell.
   *
   * @param revision 0 for "there is no value"
   * @param bytes undefined to remove the value; the new revision is then 0
   */
  replace(group: string, key: string, revision: number, bytes: Uint8Array | undefined): Promise<number | undefined>
  /** The values of a group by key, as current as {@link EngineValues.get}. Other groups do not slow it down. */
  all(group: string): Promise<Map<string, EngineValue>>
  /**
   * The first `limit` keys of a group behind `after`, in an order of the engine's own. They are as current as
   * {@link EngineValues.get}.
   *
   * @param after an empty text for the first page
   */
  keys(group: string, after: string, limit: number): Promise<string[]>
  /** Identifies the database. A copied or moved database has another value. Empty if the server does not reveal it. */
  place?(): Promise<string>
}

/** Whether a group of values holds leases. On PostgreSQL, leases bypass other work, so load cannot make them expire. */
export function isLeaseGroup(group: string): boolean {
  return group.endsWith('/leases')
}

/** The value of a key in a store. */
export interface ItemValue {
  readonly bytes: Uint8Array
  /** Whole unix milliseconds, by the engine's clock; Infinity for never. */
  readonly expiresAt: number
}

/** A stored value. Its revision is above 0, and differs from all earlier ones of its key. */
export interface Item extends ItemValue {
  readonly revision: number
}

/** `value` is undefined for a removal. */
export interface ItemChange {
  readonly value: ItemValue | undefined
  /** The revision that the key must have, with 0 for no value. Undefined accepts any revision. */
  readonly revision?: number
  /**
   * Set for a change that keeps conflicting: the unix time of its first try. After another conflict, the engine MAY
   * reserve the key for this change's next try, ahead of all changes that began later.
   */
  readonly claim?: number | undefined
}

/** A change is not done if the key has another revision, or no value to remove. `found` is what the key has then. */
export type ItemResult = { readonly isDone: true } | { readonly isDone: false; readonly found: Item | undefined }

/** The keys of a store that begin with a prefix. */
export interface ItemRange {
  readonly store: string
  readonly prefix: string
  /** The first key of the page: the prefix, or the `next` of the page before. */
  readonly from: string
}

/**
 * The items of `queue.store()`. Unlike {@link EngineValues} they expire: an expired item counts as missing, and the
 * engine removes it. Each call sees all changes that were confirmed before it, in any process. Calls that overlap share
 * a request or a commit. The caller MUST NOT overlap two calls for one key.
 */
export interface EngineStores {
  get(store: string, key: string): Promise<Item | undefined>
  /** The engine MUST NOT apply a change twice, nor refuse it because of its own earlier try. */
  change(store: string, key: string, change: ItemChange): Promise<ItemResult>
  /**
   * Calls `decide` within a transaction, so its change cannot conflict. If `decide` runs again, its last result counts.
   */
  changeInPlace?(store: string, key: string, decide: (found: Item | undefined) => ItemChange | undefined): Promise<void>
  /** One page of keys, in the order of their UTF-8. A page may be empty although others follow. */
  keys(range: ItemRange): Promise<{ readonly keys: readonly string[]; readonly next: string | undefined }>
  /** Removes one page. Resolves to the first key of the next one. */
  clear(range: ItemRange): Promise<string | undefined>
}

/**
 * Cancellations, pauses, rate limits and dependencies. The engine stores them, and applies them itself: it delivers no
 * job of a paused service, none beyond a limit, and none that is known to wait for others.
 */
export interface EngineControl {
  /** Whether a job waits, is held, is a dead letter, or has an outcome that is still stored. */
  has(token: string): Promise<boolean>
  /**
   * Replaces a job that waits or is held by an outcome. What its consumer settles later has no effect. Resolves to the
   * job's bytes; to undefined if it is a dead letter, has an outcome, or is unknown.
   */
  cancel(token: string, outcome: Uint8Array): Promise<Uint8Array | undefined>
  /** Reports cancelled jobs that this process holds. They must still be settled. Returns a function that ends that. */
  onCancel(listener: CancelListener): () => void
  rules(): Promise<JobControls>
  /** When it resolves, the rule applies to all jobs that are delivered later. */
  setRule(service: string, change: JobControlChange): Promise<void>
  /** Stores that a held job has not begun, so that the loss of this process costs it no attempt. */
  park(delivery: Delivery): Promise<void>
  /** Stores that a parked job begins. Resolves to false, and ends the delivery, if the job may not begin any more. */
  begin(delivery: Delivery): Promise<boolean>
  /** A paced job is not begun: another job may use its start. Called before the delivery is settled. */
  refund(delivery: Delivery): Promise<void>
  /**
   * Looks at the predecessors of a held job, whose final outcomes the engine stores with it. `waits` ends the delivery.
   *
   * @param after for a job that an earlier release stored
   */
  readiness(delivery: Delivery, after: JobDependencies): Promise<Readiness>
}

/** Jobs of which at most one waits and one runs for each id. */
export interface EngineDeduping {
  /**
   * Resolves to the token of the job that waits for this id afterwards. Calls for one id take effect in their order.
   *
   * - If a job waits, it stays. It gets the new bytes, delay, priority and all attempts if the new job `replaces`, or
   *   if it could not begin any more.
   * - If a job is held, the new one is its successor: it is delivered once that job is finished or a dead letter.
   *   If that job is cancelled, the successor also waits until its consumer has settled it, or is gone.
   */
  add(job: DedupedJob): Promise<string>
}

/** Lists of jobs by state. */
export interface EngineLists {
  /**
   * The jobs of a service in one state, in the order in which they are due.
   *
   * @param from the `next` of the page before: numbers with hyphens between them
   */
  page(
    service: string,
    state: 'waiting' | 'delayed' | 'dead',
    limit: number,
    from: string | undefined,
    options?: PageOptions,
  ): Promise<JobPage>
  /** The jobs of a service that consumers hold. */
  held(service: string): Promise<ListedJob[]>
  /** Like {@link Engine.depths}, but cheap enough to repeat every second. */
  survey(): Promise<JobCounts[]>
}

/** How many of the newest outcomes of all services {@link EngineHistory} looks at. */
export const maxHistoryScan = 10_000

/** Final outcomes by service. */
export interface EngineHistory {
  /** The newest first. @param from as for {@link EngineLists.page} */
  page(service: string, limit: number, from: string | undefined): Promise<JobPage<FoundJob>>
}

/** Copies of a queue whose engine has no tools of its own for that. */
export interface EngineBackup {
  /** Copies the queue, as it is at one moment, to a new folder. */
  copyTo(dir: string): Promise<void>
}

/** The peers that use the queue, so that they can meet without DNS. */
export interface EngineDirectory {
  /** Lists this peer until the engine is closed, or its process has been silent for a lease. */
  announce(peer: string): Promise<void>
  /** The names of the live peers that were announced or have joined, this one too: once for each process. */
  peers(): Promise<string[]>
  /** The source address of the connection to the server; undefined for a Unix socket. */
  localAddress(): Promise<string | undefined>
}

/**
 * What has changed in a queue. A notice only saves time: an engine that misses a notice finds the changes at its next
 * look.
 */
export interface QueueNotice {
  /** Services that may have jobs. */
  readonly services: readonly string[]
  /** Jobs that have a new outcome. */
  readonly tokens: readonly string[]
  /** Locks that may be free. */
  readonly locks: readonly string[]
  /** Whether a held job was cancelled. */
  readonly hasCancelled: boolean
  /** Whether a transaction of this process may have added jobs. This field is not sent to other peers. */
  readonly hasStaged?: boolean
  /**
   * Jobs of users' transactions that this process has stored despite an unknown predecessor. This field is not sent to
   * other peers.
   */
  readonly orphans?: readonly { readonly service: string; readonly token: string; readonly unknown: string }[]
}

/** For an engine whose server reports no changes. The peers carry its notices: `lib/work/queues/queue-notices.ts`. */
export interface EngineNotices {
  /** Identifies this process in the queue. */
  readonly process: string
  /** Reports the changes that this process has made. Returns a function that ends that. */
  listen(listener: (notice: QueueNotice) => void): () => void
  receive(notice: QueueNotice): void
  /** The port of a process refuses connections: returns its jobs to the queue. Its locks MUST NOT pass on. */
  refused(process: string): void
}

/** A PostgreSQL connection, such as a `Client` or `PoolClient` from `pg`, or an adapter for another driver. */
export interface DatabaseClient {
  /** Runs a parameterized SQL statement. */
  query(text: string, values: unknown[]): Promise<unknown>
}

/** Jobs in the user's own transactions. */
export interface EngineTransactions {
  /**
   * Stores a job and its blob if and only if the client's transaction commits. Sends its one statement before it
   * returns, and blocks only changes of the same id. `unknown` are the predecessors that this transaction may not see.
   * A {@link DedupedJob} gets the `token` of {@link EngineDeduping.add}.
   */
  add(
    client: DatabaseClient,
    job: NewJob | DedupedJob,
    blob: { readonly id: string; readonly bytes: Uint8Array } | undefined,
  ): Promise<{ readonly isInTransaction: boolean; readonly unknown: readonly string[]; readonly token?: string }>
}

/** What only some engines can do. An engine has a capability whole or not at all; see `capabilities.ts`. */
export interface Capabilities {
  readonly locks?: EngineLocks
  readonly records?: EngineRecords
  readonly values?: EngineValues
  readonly stores?: EngineStores
  readonly control?: EngineControl
  readonly deduping?: EngineDeduping
  readonly lists?: EngineLists
  readonly history?: EngineHistory
  readonly backup?: EngineBackup
  readonly directory?: EngineDirectory
  readonly notices?: EngineNotices
  readonly transactions?: EngineTransactions
}

export type Capability = keyof Capabilities

/**
 * A durable queue. When a promise resolves, its effect survives the crash of any process. When it rejects, the effect
 * may have happened or not; every call MAY then be repeated.
 */
export interface Engine extends Capabilities {
  /** The highest priority; 0 if the engine has no priorities. */
  readonly maxPriority: number
  /** What the engine has found out while it opened, for the code that opened it. It can be copied between threads. */
  readonly setup?: unknown
  /** In a simulation, the source of tokens, so that a seed repeats the run. */
  readonly random?: Random | undefined
  /** Publishes for which peer this engine holds jobs. Called before the first {@link Engine.consume}. */
  join(peer: string): Promise<void>
  /** Stores a job. MUST NOT resolve before the job would survive a crash of this process and of the engine. */
  add(job: NewJob): Promise<AddResult>
  /**
   * Delivers jobs of a service, the oldest of the highest priority first, with at most `concurrency` unsettled ones.
   * A held job MUST NOT be delivered to another consumer while this process lives, even if its event loop is blocked.
   * If it rejects, jobs MAY have been delivered, but the consumer MUST end by itself.
   */
  consume(service: string, concurrency: number, deliver: (delivery: Delivery) => void): Promise<EngineConsumer>
  /**
   * Whether a doubtful delivery is still the job itself. Otherwise it is an outdated or duplicate copy, and is dropped.
   * Called once no other peer holds the job.
   */
  isCurrent(delivery: Delivery): Promise<boolean>
  /** Removes a finished job and stores its outcome for a limited time. The outcome MUST NOT be stored later. */
  finish(delivery: Delivery, outcome: Uint8Array): Promise<void>
  /** Returns a job to the queue, to be delivered again after `delayMs`. */
  requeue(delivery: Delivery, delayMs: number, counting: Counting): Promise<void>
  /** Moves a job to the dead letters, with an outcome that is kept as long as the dead letter. */
  bury(delivery: Delivery, outcome: Uint8Array): Promise<void>
  /** The outcome of a job, or undefined. */
  outcome(token: string): Promise<Uint8Array | undefined>
  /**
   * Calls the listener if the job has an outcome, and whenever it may have a new one. No outcome is missed after this
   * resolves. Resolves to a function that ends the watch.
   */
  watch(token: string, listener: OutcomeListener): Promise<() => void>
  /** A job in any state. An engine without lists reports a delayed or held job as `waiting` or `unknown`. */
  find(token: string): Promise<FoundJob | undefined>
  /**
   * The dead letters of a service, by default the oldest first. RabbitMQ keeps no order: it returns more than `limit`
   * for `isNewestFirst`, so that the caller can choose.
   */
  dead(service: string, limit: number, options?: PageOptions): Promise<DeadLetter[]>
  /** Returns a dead letter to the queue, with all its attempts. False if there is no such dead letter. */
  revive(token: string): Promise<boolean>
  /** Removes a dead letter and stores this outcome. */
  discard(token: string, outcome: Uint8Array): Promise<DiscardResult>
  /** For an engine that reads all dead letters to discard one. Resolves to the number that it has discarded. */
  discardMany?(tokens: readonly string[], outcome: Uint8Array): Promise<number>
  /** The number of jobs by service, for the services that the engine knows. */
  depths(): Promise<Depth[]>
  /** For an engine that can't count running jobs: the number of consumers of a service, in all processes. */
  consumerCount?(service: string): Promise<number>
  /** Stores a large value; with `expires` only as long as an outcome. */
  putBlob(id: string, bytes: Uint8Array, expires: boolean): Promise<void>
  blob(id: string): Promise<Uint8Array | undefined>
  dropBlob(id: string): Promise<void>
  /** Membership reports a peer as dead: returns the jobs it held to the queue, once its process is certainly gone. */
  lost(peer: string): void
  /** The queue begins to close. Only for an engine whose operations wait for a server that restarts. */
  endOutageWaits?(): Promise<void>
  /** Returns all held jobs to the queue, and releases the engine's resources. */
  close(): Promise<void>
}

/** Settings of every engine. */
export interface EngineSettings {
  /** Separates several queues on one server: letters, digits, `-` and `_`. */
  readonly name: string
  /** How long outcomes are kept, milliseconds. */
  readonly keepMs: number
}
