/**
 * RPC between peers, and a job queue with schedules, distributed locks and leader election.
 *
 * @packageDocumentation
 */
export { Dispatcher } from './dispatcher.js'
export type { LockHold, LockOptions } from '../queue/locks.js'
export type { ScheduleTimes } from '../common/time/timetable.js'
export type { PointInTime } from '../common/time/times.js'
export type { QueueFaults } from '../queue/memory/faults.js'
export type { DatabaseClient } from '../queue/engine.js'
export type { DatabasePool } from '../queue/postgres/address.js'
export { Queue, type QueueOptions } from '../queue/queue.js'
export type { Store } from '../queue/stores/store.js'
export { CallError, DuplicateJobError, RemoteError } from './errors.js'
export type { CallErrorDetails } from './errors.js'
export type { MemoryQueue } from './queues/memory-queue.js'
export { openQueue } from './queues/open-queue.js'
export type { ErrorRecord } from './wire/error-record.js'
export type { Policy } from './routing/selection.js'
export type {
  Answer,
  ByKey,
  Call,
  CallOptions,
  DeadJob,
  DeadOptions,
  Discarded,
  DiscardOptions,
  DispatcherOptions,
  Done,
  EnqueueOptions,
  ErrorAnswer,
  FinishedOptions,
  FinishedPage,
  Gathered,
  GatherOptions,
  GatherOutcome,
  GatherResult,
  GivenUp,
  Handler,
  JobInfo,
  JobLimits,
  JobsOptions,
  JobsPage,
  JobStatus,
  Missing,
  OutcomeOptions,
  QueueInfo,
  QueueOverview,
  ResultError,
  ScheduleInfo,
  ScheduleOptions,
  Select,
  Selector,
  ServeOptions,
  Settled,
  TagChoice,
  ValueStream,
  WaitOptions,
  Withdraw,
  WithdrawOptions,
  WorkerInfo,
  WorkStats,
} from './types.js'
export type { StandardIssue, StandardResult, StandardSchema } from '../common/standard-schema.js'
export type {
  AsyncOff,
  CallArguments,
  ChunkOf,
  ErrorOf,
  IfServed,
  InputOf,
  ResultOf,
  ReturnOf,
  ServeHandler,
  ServeName,
  ServeOptionsOf,
  DeclaredName,
  ServeArguments,
  Streamed,
  ServedName,
  ServedPart,
  Token,
} from './schema.js'
