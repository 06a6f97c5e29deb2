/**
 * The configuration of a test plan for durable jobs. A plan is plain data. Any step other than `start` is skipped if
 * its machine has no running process.
 */
import type { StopStep } from '../shutdown.js'

export interface World {
  readonly seed: number
  readonly machines: number
  /** The queue's `keep` option. */
  readonly keepMs: number
  /** The range of the one-way latency to the queue. */
  readonly latencyMs: readonly [number, number]
  /** The job names that every process serves, each with its concurrency. */
  readonly names: Readonly<Record<string, number>>
  /** Whether the processes take part in leader election. */
  readonly leads: boolean
}

export interface JobStep {
  readonly op: 'enqueue'
  /** The number by which other steps refer to this job. */
  readonly job: number
  readonly name: string
  readonly delay: number
  readonly attempts: number
  readonly priority: number
  /** Whether the job has an idempotency key. If so, the test program retries a failed `enqueue` once. */
  readonly isKeyed: boolean
  readonly after: readonly number[]
  /**
   * The job's deduplication options. A deduplicated job has no idempotency key or dependencies, and no other job
   * depends on it.
   */
  readonly dedupe?: { readonly id: string; readonly replace: boolean }
  readonly group?: string | undefined
  readonly expiresInMs?: number
  readonly takesMs: number
  /** The number of attempts that throw before one succeeds. */
  readonly throws: number
  /** Whether the handler stops early when its signal aborts. */
  readonly heeds: boolean
  /** If set, each attempt kills its process after this time, and a simulated supervisor then starts a new process. */
  readonly killsInMs?: number
}

/** Each schedule has its own job name, so that one schedule's backlog doesn't delay the others. */
export const scheduleIds = ['tick', 'tock', 'tack'] as const

export interface ScheduleStep {
  readonly op: 'schedule'
  readonly id: string
  readonly everyMs: number
  readonly missed: 'last' | 'all' | 'none'
  readonly overlap: 'allow' | 'skip'
  readonly takesMs: number
}

/** An operation that a simulated application process performs. */
export type Command =
  | JobStep
  | ScheduleStep
  | { readonly op: 'cancel' | 'retry' | 'discard'; readonly job: number }
  | { readonly op: 'pause' | 'resume'; readonly name: string }
  /** Sets a rate limit, or removes it if `perSecond` is 0. */
  | { readonly op: 'limit'; readonly name: string; readonly perSecond: number }
  /** Sets the concurrency limits. 0 removes a limit. */
  | { readonly op: 'share'; readonly name: string; readonly concurrency: number; readonly groupConcurrency: number }
  | { readonly op: 'lock'; readonly name: string; readonly takesMs: number; readonly wait: number }

/** A lifecycle change or fault that affects one machine. */
export type Fault =
  | { readonly op: 'start' }
  | { readonly op: 'crash' }
  | StopStep
  | { readonly op: 'stall' | 'cut' | 'away'; readonly ms: number }
  | { readonly op: 'fail'; readonly ms: number; readonly failures: number }
  /** Skews the machine's clock by `byMs`, for a duration of `ms`. */
  | { readonly op: 'jump'; readonly ms: number; readonly byMs: number }

export type Step = ((Command | Fault) & { readonly machine: number }) | { readonly op: 'wait'; readonly ms: number }

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}
