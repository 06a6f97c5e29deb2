/** A run of durable work as plain data. A step for a machine without a process is left out. */
import type { StopStep } from '../shutdown.js'

export interface World {
  readonly seed: number
  readonly machines: number
  /** The option `keep` of the queue. */
  readonly keepMs: number
  /** Of each way to the queue. */
  readonly latencyMs: readonly [number, number]
  /** Each process serves all these names, with their concurrency. */
  readonly names: Readonly<Record<string, number>>
  /** Whether each process stands for leader. */
  readonly leads: boolean
}

export interface JobStep {
  readonly op: 'enqueue'
  /** The number by which other steps name it. */
  readonly job: number
  readonly name: string
  readonly delay: number
  readonly attempts: number
  readonly priority: number
  /** With a key, the program repeats an `enqueue` that fails. */
  readonly isKeyed: boolean
  readonly after: readonly number[]
  /** Such a job has no key and no predecessors, and is no predecessor. */
  readonly dedupe?: { readonly id: string; readonly replace: boolean }
  readonly expiresInMs?: number
  readonly takesMs: number
  /** So many attempts throw. */
  readonly throws: number
  /** Whether the handler ends when its signal aborts. */
  readonly heeds: boolean
  /** Each attempt kills its process after this time, and a supervisor starts a new one. */
  readonly killsInMs?: number
}

/** Each has a job name of its own, so that the backlog of one does not hold up the others. */
export const scheduleIds = ['tick', 'tock', 'tack'] as const

export interface ScheduleStep {
  readonly op: 'schedule'
  readonly id: string
  readonly everyMs: number
  readonly missed: 'last' | 'all' | 'none'
  readonly overlap: 'allow' | 'skip'
  readonly takesMs: number
}

/** What a program does. */
export type Command =
  | JobStep
  | ScheduleStep
  | { readonly op: 'cancel' | 'retry' | 'discard'; readonly job: number }
  | { readonly op: 'pause' | 'resume'; readonly name: string }
  /** 0: no limit. */
  | { readonly op: 'limit'; readonly name: string; readonly perSecond: number }
  | { readonly op: 'lock'; readonly name: string; readonly takesMs: number; readonly wait: number }

/** What happens to a machine. */
export type Fault =
  | { readonly op: 'start' }
  | { readonly op: 'crash' }
  | StopStep
  | { readonly op: 'stall' | 'cut' | 'away'; readonly ms: number }
  | { readonly op: 'fail'; readonly ms: number; readonly failures: number }
  /** Its clock is wrong for `ms`. */
  | { readonly op: 'jump'; readonly ms: number; readonly byMs: number }

export type Step = ((Command | Fault) & { readonly machine: number }) | { readonly op: 'wait'; readonly ms: number }

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}
