/**
 * The configuration of a test plan for entities. A plan is plain data. Any step other than `start` is skipped if its
 * machine has no running process.
 */
import type { StopStep } from '../shutdown.js'

export interface World {
  readonly seed: number
  readonly machines: number
  /** The number of machines that host entities. These are the first machines, and the others only make calls. */
  readonly hosts: number
  readonly keys: number
  readonly hasQueue: boolean
  /** Whether the queue can prove that a process has exited, as a directory can and a server can't. */
  readonly provesExits?: boolean
  /** The range of the one-way latency to the queue. */
  readonly latencyMs: readonly [number, number]
  /** The first machine's clock skew, which lasts for the whole run. */
  readonly skewMs: number
  readonly leaseMS: number
  readonly waitForLease: boolean
  readonly idleMS: number
  readonly maxWaiting: number
  readonly maxPending?: number
  /** How long the `open` and `close` hooks take. */
  readonly hookMs: number
  /** Whether the hooks modify a part of the state that the methods ignore. */
  readonly hooksWrite: boolean
  /** Whether every third method makes a nested call to the next key, and waits for it. */
  readonly nests: boolean
}

/**
 * The methods of the test entity. `keep` and `release` are writes that also turn `keepOpen` on and off. `throw` writes,
 * emits an event, and then throws.
 */
export type Method = 'read' | 'write' | 'keep' | 'release' | 'delete' | 'throw'

export interface CallStep {
  readonly op: 'call'
  readonly key: number
  readonly method: Method
  readonly takesMs: number
  /** Whether the method stops early when one of its signals aborts. */
  readonly heeds: boolean
  readonly timeout: number
  /** The caller aborts after this time. */
  readonly abortMs?: number
  /** Set if an {@link OverloadStep} made this call. */
  readonly surge?: { readonly key: number; readonly endsAt: number; readonly slowMs: number }
}

/**
 * Overloads one key with a steady stream of writes, and occasionally writes to the next key too. The load lasts for
 * `ms`, plus {@link recoveryTimeMs}, plus one more timeout. The duration of a write to the overloaded key depends on
 * the phase:
 *
 * - For the first `ms`, each write takes `slowMs`, but ends with that phase at the latest.
 * - After that, each write takes `takesMs`, until one of them has been stored.
 * - From then on, writes are instant, as if a cache had warmed up.
 */
export interface OverloadStep {
  readonly op: 'surge'
  readonly key: number
  readonly ms: number
  readonly slowMs: number
  readonly takesMs: number
  readonly heeds: boolean
  readonly timeout: number
  readonly everyMs: number
}

/** An operation that a test program performs. */
export type Command =
  | CallStep
  | OverloadStep
  /** Calls random keys for `ms`, without waiting for the responses. */
  | {
      readonly op: 'load'
      readonly ms: number
      readonly everyMs: number
      readonly methods: readonly Method[]
      readonly takesMs: number
    }
  /** Listens to a key for `ms`, or for the lifetime of the process if `ms` is omitted. */
  | { readonly op: 'listen'; readonly key: number; readonly ms?: number }

/** A fault that lasts for `ms`. */
export type TimedFault =
  /** `cut` disconnects the machine from all other peers, and `away` disconnects it from the queue. */
  | { readonly op: 'stall' | 'cut' | 'away'; readonly ms: number }
  /** The machine refuses connections from other peers. With `isMutual`, they refuse its connections too. */
  | { readonly op: 'refuse'; readonly ms: number; readonly isMutual: boolean }
  | { readonly op: 'fail'; readonly ms: number; readonly failures: number }
  /** The one-way latency to the queue rises to as much as `byMs`. */
  | { readonly op: 'slow'; readonly ms: number; readonly byMs: number }
  /**
   * Half of the machine's queue writes fail immediately, but still reach the queue up to `byMs` later, even if the
   * process has exited.
   */
  | { readonly op: 'late'; readonly ms: number; readonly byMs: number }
  /** The machine's clock is skewed by `byMs`. */
  | { readonly op: 'jump'; readonly ms: number; readonly byMs: number }

/** A lifecycle change or fault that affects one machine. */
export type Fault =
  | { readonly op: 'start' }
  | { readonly op: 'crash'; readonly isSilent: boolean }
  /** If `waits` is true, the next step doesn't start until the process has exited. */
  | (StopStep & { readonly waits: boolean })
  | TimedFault

export type Step = ((Command | Fault) & { readonly machine: number }) | { readonly op: 'wait'; readonly ms: number }

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

/**
 * Returns how long calls to a key are allowed to keep failing after the cause of an overload is removed. This allows
 * for eight late calls, which is when load shedding starts.
 */
export function recoveryTimeMs({ timeout, takesMs }: Pick<CallStep, 'timeout' | 'takesMs'>): number {
  return 2 * timeout + 8 * takesMs
}
