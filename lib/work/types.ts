import type { DatabaseClient } from '../queue/engine.js'
import type { Queue } from '../queue/queue.js'
import type { Policy } from './routing/selection.js'
import type { StandardSchema } from '../common/standard-schema.js'
import type { PointInTime } from '../common/time/times.js'
import type { ErrorCode } from '../common/errors.js'
import type { Unchecked } from '../peer/schema.js'

/** What a handler knows about the call or job that it serves. */
export interface Call<Chunk = unknown> {
  /** Name of the peer that calls. */
  readonly from: string
  /** Deadline of the call, as Unix time in milliseconds; undefined when it has none. */
  readonly deadline: number | undefined
  /**
   * Aborts when the caller cancels the call or is lost, and at the deadline. A durable job outlives its sender: its
   * signal aborts when it is cancelled or times out, or when its worker stops.
   */
  readonly signal: AbortSignal
  /** Number of this attempt, from 1, counted over all workers. */
  readonly attempt: number
  /** The caller's idempotency key; undefined when it gave none. */
  readonly key: string | undefined
  /** Whether the caller takes several values. */
  readonly streams: boolean
  /**
   * Sends a value to a caller that streams. Resolves when there is room for the next value. You may emit more without
   * waiting, up to a limit.
   *
   * @throws TelepathineError `ERR_VALUE`, `ERR_TOO_LARGE`; `ERR_OVERLOAD` when too many bytes wait for a slow caller;
   * `ERR_ABORTED` when the call is over
   */
  emit(chunk: Chunk): Promise<void>
}

/**
 * Serves a call. The caller receives the returned value, or the value of a returned promise, as the result, and a
 * thrown error as `ERR_HANDLER`.
 *
 * A caller that streams receives the values of an async generator one by one, and its return value last unless that is
 * undefined. Other callers receive the last value.
 *
 * Some codes of a thrown `TelepathineError` have a meaning. `ERR_DENIED` refuses the caller. With `ERR_DRAINING` the
 * work has not begun, and another worker is tried. `ERR_PEER_LOST` counts the call as lost with its worker.
 */
export type Handler<I = never> = (input: I, call: Call) => unknown

/** Options of {@link Dispatcher.serve}. */
export interface ServeOptions<Input = Unchecked> {
  /** Calls and jobs that run at a time; 1 to 1,000,000, default 256. */
  concurrency?: number | undefined
  /** Calls that wait for a slot; 0 to 1,000,000, default 1,024. Further calls are refused and try another worker. */
  queue?: number | undefined
  /** Tags by which callers can choose workers. */
  tags?: readonly string[] | undefined
  /** A version that callers can see. */
  version?: string | undefined
  /** What happens to the calls of a lost caller: `cancel`, the default, or `finish`. Pushes always finish. */
  onCallerLost?: 'cancel' | 'finish' | undefined
  /** Whether to run the jobs of {@link Dispatcher.enqueue} as well; default false. */
  durable?: boolean | undefined
  /**
   * Checks each input, as a schema of zod or valibot does. The handler gets what the schema makes of it. An invalid
   * input fails with `ERR_VALUE` before the handler runs, and a job becomes a dead letter at once.
   */
  input?: StandardSchema<unknown, Input> | undefined
}

/** Withdraws a service: refuses new calls, and resolves when the admitted ones are answered. */
export type Withdraw = (options?: WithdrawOptions) => Promise<void>

/** Options of {@link Withdraw} and {@link Dispatcher.stop}. */
export interface WithdrawOptions {
  /** Milliseconds after which running calls are aborted; default 30,000. */
  grace?: number | undefined
}

/** A peer that serves a name. */
export interface WorkerInfo {
  /** Name of the peer. */
  readonly peer: string
  /** The load that the peer reports; see {@link Dispatcher.status}. */
  readonly load: unknown
  /** The tags of the service. */
  readonly tags: readonly string[]
  /** The version of the service; undefined when it has none. */
  readonly version: string | undefined
}

/**
 * Chooses a worker among candidates. Returns one worker or several in order of preference, as objects or by name;
 * nothing when none is suitable.
 */
export type Selector = (
  candidates: readonly WorkerInfo[],
) => WorkerInfo | string | readonly (WorkerInfo | string)[] | null | undefined

/**
 * How to choose a worker:
 *
 * - `p2c`, the default: the less busy of two random workers
 * - `least-loaded`: the worker that reports the least load
 * - `random`, `round-robin`
 * - `{ key }`: the same worker for the same key, until a worker joins or leaves
 * - `all`: every worker, for {@link Dispatcher.gather} and {@link Dispatcher.push}
 * - a function
 */
export type Select = Policy | 'all' | ByKey | Selector

/**
 * Chooses the same worker for the same key, until a worker joins or leaves (rendezvous hashing). The worker begins the
 * calls of one caller and key in order. While it is full they wait, or fail with `ERR_BUSY`.
 */
export interface ByKey {
  /** Any text. */
  readonly key: string
}

/** The tags that a worker must have. An empty list sets no condition. */
export interface TagChoice {
  /** At least one of these. */
  readonly any?: readonly string[] | undefined
  /** All of these. */
  readonly all?: readonly string[] | undefined
}

/** Options of all calls. */
export interface CallOptions {
  /** How to choose the worker; see {@link Select}. Without it, by `key` if there is one, or else `p2c`. */
  select?: Select | undefined
  /** Name of the only peer that may serve the call. */
  target?: string | undefined
  /** Only workers with one of these tags; see {@link TagChoice} for other conditions. */
  tags?: readonly string[] | TagChoice | undefined
  /**
   * Milliseconds until the call fails with `ERR_TIMEOUT`; default 30,000, and no limit for a stream. 0 and Infinity set
   * no limit. A call that a handler makes ends at the latest with the call that the handler serves.
   *
   * For a push, a given timeout includes the wait at the worker. The default limits the admission, and starts anew
   * when the handler begins.
   */
  timeout?: number | undefined
  /** Cancels the call, also at the worker, when it aborts. */
  signal?: AbortSignal | undefined
  /**
   * Whether the call may be executed more than once; default false. If so, it is retried when its worker is lost, up to
   * three attempts in all.
   */
  idempotent?: boolean | undefined
  /**
   * Idempotency key of 1 to 200 bytes. A worker that gets a call with the same key again returns the same result, or
   * waits for the running call; it refuses another input (`ERR_KEY_REUSED`).
   *
   * Workers do not share their keys, so calls with the same key go to the same worker, as with {@link ByKey}.
   */
  key?: string | undefined
  /**
   * Number of random workers, 2 to 8, that are asked for their load before the least busy gets the call. This pays off
   * when calls take ten times as long as a round trip. Not together with `target`, `key`, or `select` other than `p2c`.
   */
  probe?: number | undefined
  /**
   * Whether the call waits for room when `maxPending` calls are under way, instead of failing with `ERR_OVERLOAD`;
   * default false. The time counts towards `timeout`, and at most `maxPending` calls wait. For requests, and for pushes
   * to one worker.
   */
  wait?: boolean | undefined
  /** Whether the call inherits neither deadline nor abort from the handler that makes it; default false. */
  detached?: boolean | undefined
}

/** Options of {@link Dispatcher.gather}. */
export interface GatherOptions extends Omit<CallOptions, 'timeout' | 'idempotent' | 'key' | 'probe' | 'wait'> {
  /** Milliseconds until peers without an answer count as missing; default 30,000. 0 and Infinity set no limit. */
  ttl?: number | undefined
  /** Number of results after which the other calls are cancelled. Without it, all peers are awaited. */
  need?: number | undefined
  /** Whether the result may be empty; default false, which fails with `ERR_NO_WORKER` when no peer serves the name. */
  allowEmpty?: boolean | undefined
}

/** An error in a result. It is always a `TelepathineError`; the type also takes the plain error of a mock. */
export interface ResultError extends Error {
  /** What went wrong. */
  code?: ErrorCode | (string & {}) | undefined
}

/** One peer's answer: its result, or the error that its handler threw. */
export type GatherOutcome<T = unknown, E = ResultError> = Answer<T> | ErrorAnswer<E>

/** A peer's result. */
export interface Answer<T = unknown> {
  /** Name of the peer. */
  readonly peer: string
  /** The result. */
  readonly value: T
  /** Always undefined. */
  readonly error?: undefined
}

/** The error that a peer's handler threw. */
export interface ErrorAnswer<E = ResultError> {
  /** Name of the peer. */
  readonly peer: string
  /** A {@link CallError} with `ERR_HANDLER`. */
  readonly error: E
  /** Always undefined. */
  readonly value?: undefined
}

/**
 * The values of a streamed call, in order, as an async iterator. It ends with the call. When the call fails, the
 * iterator throws after the values that have arrived. Leaving the loop cancels the call.
 */
export interface ValueStream<T = unknown> extends AsyncIterableIterator<T>, AsyncDisposable {
  /** Cancels the call and drops the unread values. */
  return(): Promise<IteratorResult<T>>
  /** Returns the stream itself. */
  [Symbol.asyncIterator](): this
}

/**
 * The answers of many peers to one call, as an async iterator in the order that they arrive. Leaving the loop cancels
 * the calls under way.
 */
export interface Gathered<T = unknown, E = ResultError>
  extends AsyncIterableIterator<GatherOutcome<T, E>>, AsyncDisposable {
  /** Resolves to all answers once the last has arrived. Rejects with `ERR_NO_WORKER` when no peer serves the name. */
  result(): Promise<GatherResult<T, E>>
  /** Cancels the calls under way. */
  return(): Promise<IteratorResult<GatherOutcome<T, E>>>
  /** Returns the iterator itself. */
  [Symbol.asyncIterator](): this
}

/** A peer that did not answer. */
export interface Missing {
  /** Name of the peer. */
  readonly peer: string
  /** Error code, such as `ERR_TIMEOUT`, `ERR_PEER_LOST`, `ERR_BUSY` or `ERR_ABORTED`. */
  readonly reason: string
}

/** All answers of a {@link Dispatcher.gather}. */
export interface GatherResult<T = unknown, E = ResultError> {
  /** Results by peer. */
  readonly results: ReadonlyMap<string, T>
  /** Errors that handlers threw, by peer. */
  readonly errors: ReadonlyMap<string, E>
  /** Peers that did not answer. */
  readonly missing: readonly Missing[]
  /** Whether every peer answered, with a result or an error. */
  readonly complete: boolean
}

/** Options of {@link Dispatcher.waitFor}. */
export interface WaitOptions {
  /** Number of workers to wait for; default 1. */
  count?: number | undefined
  /** Milliseconds until the wait fails with `ERR_TIMEOUT`; default 30,000. 0 and Infinity set no limit. */
  timeout?: number | undefined
  /** Ends the wait when it aborts. */
  signal?: AbortSignal | undefined
}

/** Options of {@link Dispatcher.enqueue}. */
export interface EnqueueOptions {
  /**
   * Key of 1 to 200 bytes, which makes it safe to enqueue again after an error. A job whose key the queue knows is not
   * stored again, regardless of its input, and has the same token. The queue knows jobs that wait, run, are dead
   * letters, or are done and not forgotten.
   */
  key?: string | undefined
  /**
   * Id of 1 to 200 bytes that is free again when its job has ended. If a job of this name and id waits, `enqueue`
   * returns its token. If one runs, the new job begins after it. Not with `key` or `after`, and only in a folder, in
   * memory and on PostgreSQL (`ERR_OPTION`).
   */
  dedupe?: string | undefined
  /** With `dedupe`: a job that waits gets this input and these options, and keeps its token. Default false. */
  replace?: boolean | undefined
  /** Milliseconds before the job may begin; default 0, at most a year. */
  delay?: number | undefined
  /** Attempts until the job becomes a dead letter; 1 to 1,000, default 5. */
  attempts?: number | undefined
  /**
   * Longest pause after the first failed attempt, in milliseconds; default 1,000. It doubles with each further failure,
   * up to five minutes; a longer `backoff` is not shortened. The actual pause is random, between half of that time and
   * all of it.
   */
  backoff?: number | undefined
  /** 0, the default, to 10; higher priorities go first. Engines without priorities refuse others with `ERR_OPTION`. */
  priority?: number | undefined
  /** Unix time in milliseconds. A job that has not begun by then ends with `ERR_TIMEOUT`. */
  expiresAt?: number | undefined
  /**
   * Longest time of an attempt, in milliseconds; default none. Then `call.signal` aborts and the attempt has failed.
   * The next one may begin before a handler that ignores the signal has ended.
   */
  timeout?: number | undefined
  /**
   * Tokens of up to 1,000 jobs that must be done before. If one of them fails, this job becomes a dead letter. Not with
   * RabbitMQ (`ERR_OPTION`).
   */
  after?: readonly string[] | undefined
  /**
   * A client of `pg`, or any object with `query(text, values)`, with an open transaction in the queue's database. The
   * job is stored if and only if that transaction commits. Only with PostgreSQL (`ERR_OPTION`).
   */
  client?: DatabaseClient | undefined
}

/** Options of {@link Dispatcher.schedule}. */
export interface ScheduleOptions {
  /**
   * Identifies the schedule in its queue, so that one name can have several; default: the name. 1 to 200 bytes. An id
   * that belongs to a schedule of another name is refused.
   */
  id?: string | undefined
  /** The time zone of a cron expression, such as `Europe/Berlin`; default `UTC`, on every machine. */
  timeZone?: string | undefined
  /**
   * What happens to times that passed more than ten seconds ago, while no peer ran: one job for the last of them, a job
   * for each, or none. Default `last`.
   */
  missed?: 'last' | 'all' | 'none' | undefined
  /** With `skip`, a time gets no job while the last job of the schedule waits or runs on any peer. Default `allow`. */
  overlap?: 'allow' | 'skip' | undefined
  /** Milliseconds after its time at which a job is no longer begun, from 1,000 to a year; default Infinity. */
  expiresAfter?: number | undefined
  /** Attempts of each job, as in {@link EnqueueOptions.attempts}. */
  attempts?: number | undefined
  /** Pause after a failed attempt, as in {@link EnqueueOptions.backoff}. */
  backoff?: number | undefined
  /** Priority of each job, as in {@link EnqueueOptions.priority}. */
  priority?: number | undefined
  /** Longest time of an attempt, as in {@link EnqueueOptions.timeout}. */
  timeout?: number | undefined
}

/** A schedule in the queue. Times are unix time in milliseconds. */
export interface ScheduleInfo<E = ResultError> {
  /** See {@link ScheduleOptions.id}. */
  readonly id: string
  /** The name of its jobs. */
  readonly name: string
  /** The cron expression, the interval in milliseconds, or the date in ISO 8601. */
  readonly when: string | number
  /** The time zone of the cron expression. */
  readonly timeZone: string | undefined
  /** See {@link ScheduleOptions.missed}. */
  readonly missed: 'last' | 'all' | 'none'
  /** See {@link ScheduleOptions.overlap}. */
  readonly overlap: 'allow' | 'skip'
  /** See {@link ScheduleOptions.expiresAfter}; undefined if its jobs do not expire. */
  readonly expiresAfter: number | undefined
  /** Whether the schedule issues no jobs until it is resumed. */
  readonly isPaused: boolean
  /** The next time; undefined after the last, and while it is paused. */
  readonly nextAt: number | undefined
  /** The time of the last job; undefined before the first. */
  readonly lastAt: number | undefined
  /** The token of the last job. */
  readonly lastToken: string | undefined
  /** How the last job ended; undefined before that, and when its outcome is forgotten. */
  readonly lastOutcome: 'done' | 'failed' | undefined
  /** Why the last job failed. */
  readonly lastError: E | undefined
}

/** Options of {@link Dispatcher.outcome}. */
export interface OutcomeOptions {
  /** Milliseconds until the wait fails with `ERR_TIMEOUT`. Without it, or with 0, there is no limit. */
  timeout?: number | undefined
  /** Ends the wait when it aborts; the job goes on. */
  signal?: AbortSignal | undefined
}

/** The outcome of a job: its result, or the error that {@link Dispatcher.outcome} rejects with. */
export type Settled<T = unknown, E = ResultError> = Done<T> | GivenUp<E>

/** The outcome of a job that is done. */
export interface Done<T = unknown> {
  /** The result. */
  readonly value: T
  /** Always undefined. */
  readonly error?: undefined
}

/** The outcome of a job that failed. */
export interface GivenUp<E = ResultError> {
  /** Why it failed. */
  readonly error: E
  /** Always undefined. */
  readonly value?: undefined
}

/** Numbers of jobs of one name in the queue; undefined where the engine cannot count them. */
export interface QueueInfo {
  /** The name that the jobs were enqueued with. */
  readonly name: string
  /** Jobs that may begin now. */
  readonly waiting: number
  /** Jobs that wait for their time, after a delay or a failed attempt. */
  readonly delayed: number | undefined
  /** Jobs that workers hold. */
  readonly running: number | undefined
  /** Dead letters. */
  readonly dead: number | undefined
  /**
   * Jobs of a later release, which this peer cannot read, or undefined. They wait for a worker of that
   * release, and count among the others as well.
   */
  readonly unreadable?: number
  /** True while {@link Dispatcher.pause} keeps the jobs from being begun; otherwise undefined. */
  readonly isPaused?: boolean
  /** How many of them may begin in a second, if {@link Dispatcher.limit} limits that; otherwise undefined. */
  readonly perSecond?: number
  /** The peers that serve this name from another queue, and so never get these jobs; undefined without any. */
  readonly otherQueues?: readonly string[]
}

/** The condition of one name in the queue; see {@link Dispatcher.overview}. */
export interface QueueOverview extends QueueInfo {
  /** The live peers of this cluster that take these jobs. */
  readonly workers: readonly string[]
  /** Whether jobs wait without a pause, while none runs and the cluster has no worker. On JetStream, any job counts. */
  readonly isUnserved: boolean
  /**
   * Since about when the oldest waiting job is due, unix time in milliseconds. Undefined if none waits, and on
   * JetStream and RabbitMQ.
   */
  readonly oldestDueAt: number | undefined
  /** The counts that are only lower bounds. */
  readonly atLeast: readonly ('waiting' | 'delayed' | 'running' | 'dead')[]
}

/** What became of a job. A field is absent if the queue does not have it: a finished job keeps only its outcome. */
export interface JobStatus<E = ResultError> extends Partial<JobInfo<E>> {
  /** The token of the job. */
  readonly token: string
  /**
   * `failed` is final, unlike `dead`: the job was cancelled or discarded, or has expired. JetStream reports a delayed
   * job as `waiting`. RabbitMQ cannot tell a job that waits from one that does not exist: both are `unknown`.
   */
  readonly state: 'waiting' | 'delayed' | 'running' | 'dead' | 'done' | 'failed' | 'unknown'
  /** The name that it was enqueued with. */
  readonly name?: string
  /** The result of a job that is done, unless it is large. */
  readonly result?: unknown
  /** Whether the input or result is left out for its size: above 256 KiB, or above 16 KiB in a list. */
  readonly isLarge?: boolean
  /** On PostgreSQL, when it was finished; unix time in milliseconds. It is exact if all peers have the same `keep`. */
  readonly finishedAt?: number
}

/** Options of {@link Dispatcher.finished}. */
export interface FinishedOptions {
  /** Most jobs of a page; 1 to 1,000, default 100. */
  limit?: number | undefined
  /** The `next` of the page before. */
  from?: string | undefined
}

/** A page of finished jobs. */
export interface FinishedPage<E = ResultError> {
  /** The jobs, the last to finish first. */
  readonly jobs: readonly JobStatus<E>[]
  /** For {@link FinishedOptions.from}; undefined after the last page. */
  readonly next: string | undefined
  /** The list covers only this many of the newest outcomes of all names: 10,000. */
  readonly among: number
}

/** Options of {@link Dispatcher.discardAll}. */
export interface DiscardOptions {
  /**
   * Only jobs that were enqueued before this time: a Date, unix time in milliseconds, or ISO 8601, such as
   * `2026-03-01` (UTC) or `2026-03-01T08:00+01:00`. Any other value is refused, even `undefined`.
   */
  before?: PointInTime
  /** Whether to count only, among the oldest 10,000 dead letters; default false. */
  dryRun?: boolean | undefined
}

/** The result of {@link Dispatcher.discardAll}. */
export interface Discarded {
  /** How many dead letters were discarded, or would be. */
  readonly count: number
  /** Whether a dry run has left dead letters unread, so that the count is a lower bound. */
  readonly isCut: boolean
}

/** Options of {@link Dispatcher.jobs}. */
export interface JobsOptions {
  /** Default `waiting`. */
  state?: 'waiting' | 'delayed' | 'running' | 'dead' | undefined
  /** Most jobs of a page; 1 to 1,000, default 100. */
  limit?: number | undefined
  /** The `next` of the page before. */
  from?: string | undefined
  /** Whether jobs also have their input, attempts, worker and error, as far as those are known. Default false. */
  details?: boolean | undefined
  /** Which dead letters come first, by the order of enqueuing; default `oldest`. `newest` needs the state `dead`. */
  order?: 'oldest' | 'newest' | undefined
  /**
   * A folder keeps the delayed jobs of all names in one list. With `bounded`, a page ends after 20,000 jobs of other
   * names, so it may be short or empty although it has a `next`. Default false.
   */
  bounded?: boolean | undefined
}

/** A page of jobs. */
export interface JobsPage<E = ResultError> {
  /** The jobs, in the order in which they are due; those that run, in the order of their tokens. */
  readonly jobs: readonly JobInfo<E>[]
  /** For {@link JobsOptions.from}; undefined after the last page. */
  readonly next: string | undefined
}

/** A job in the queue. */
export interface JobInfo<E = ResultError> {
  /** The token of the job. */
  readonly token: string
  /** The key; undefined when it has none. */
  readonly key: string | undefined
  /** Name of the peer that enqueued it. */
  readonly from: string
  /** Unix time in milliseconds. */
  readonly enqueuedAt: number
  /** When its delay ends, unix time in milliseconds; undefined unless it is delayed. */
  readonly dueAt: number | undefined
  /** What the handler last passed to `call.emit`, up to 16 KiB; {@link Dispatcher.progress} returns larger values. */
  readonly progress?: unknown
  /** The input, unless it is large. This field and the following ones need {@link JobsOptions.details}. */
  readonly input?: unknown
  /** Whether the input has more than 16 KiB. */
  readonly isLarge?: boolean
  /** Attempts that were begun, a running one included. */
  readonly attempts?: number
  /** Most attempts. */
  readonly attemptsMax?: number
  /** Name of the peer that runs it, or that gave up a dead letter. */
  readonly worker?: string
  /** The error of a dead letter. */
  readonly error?: E
}

/** Options of {@link Dispatcher.dead}. */
export interface DeadOptions {
  /** Most dead letters to return; 1 to 10,000, default 100. */
  limit?: number | undefined
  /** Whether to read inputs above 256 KiB as well; default true. */
  large?: boolean | undefined
  /** Which jobs come first; default `oldest`. */
  order?: 'oldest' | 'newest' | undefined
}

/** A dead letter: a job that failed in its last attempt. */
export interface DeadJob<E = ResultError> {
  /** The token of the job. */
  readonly token: string
  /** The name that it was enqueued with. */
  readonly name: string
  /** The input; undefined when it is large and {@link DeadOptions.large} is false. */
  readonly input: unknown
  /** Whether the input has more than 256 KiB. */
  readonly isLarge: boolean
  /** The key; undefined when it has none. */
  readonly key: string | undefined
  /** Name of the peer that enqueued it. */
  readonly from: string
  /** Unix time in milliseconds. */
  readonly enqueuedAt: number
  /** Number of attempts. */
  readonly attempts: number
  /** The error of the last attempt, which {@link Dispatcher.outcome} rejects with. */
  readonly error: E
}

/** Counters since the first dispatcher of the peer was created, and current numbers. */
export interface WorkStats {
  /** Calls made by this peer. */
  readonly called: number
  /** Retries because a worker was busy. */
  readonly bounced: number
  /** Retries because a worker was lost or leaving. */
  readonly retried: number
  /** Calls and jobs begun here. */
  readonly served: number
  /** Calls refused here because a service was full. */
  readonly busy: number
  /** Pushes that were accepted here and never begun, because of their `timeout` or a stop. */
  readonly dropped: number
  /** Messages about calls that were settled or unknown. */
  readonly late: number
  /** Calls of this peer that are under way. */
  readonly pending: number
  /** Calls of this dispatcher that wait for room; see the option `wait`. */
  readonly waiting: number
  /** Calls and jobs that run or wait here. */
  readonly inflight: number
  /** Bytes of inputs that wait or arrive here. */
  readonly heldBytes: number
}

/** Options of `new Dispatcher(peer, options)`. An unknown option or an invalid value throws `ERR_OPTION`. */
export interface DispatcherOptions {
  /** Most calls under way from this dispatcher; 1 to 10,000,000, default 10,000. Further calls fail: `ERR_OVERLOAD`. */
  maxPending?: number | undefined
  /** Largest encoded input or output in bytes; 1,024 to 1 GiB, default 64 MiB. */
  maxPayloadBytes?: number | undefined
  /** Most bytes of inputs that wait or arrive here; default 256 MiB. Further calls are refused and go elsewhere. */
  maxHeldBytes?: number | undefined
  /** Whether callers and dead letters get the stack of errors, which reveals internals; default false. */
  stacks?: boolean | undefined
  /**
   * The queue for durable jobs, from {@link openQueue}. All dispatchers of the peer use it, until those that were given
   * it have stopped. A second queue fails with `ERR_BUSY`.
   */
  queue?: Queue | undefined
}
