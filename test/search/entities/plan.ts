/** A run of entities as plain data. A step for a machine without a process is left out. */
import type { StopStep } from '../shutdown.js'

export interface World {
  readonly seed: number
  readonly machines: number
  /** The first so many machines host entities; the others only call. */
  readonly hosts: number
  readonly keys: number
  readonly hasQueue: boolean
  /** Of each way to the queue. */
  readonly latencyMs: readonly [number, number]
  /** Error of the first machine's clock, for the whole run. */
  readonly skewMs: number
  readonly leaseMS: number
  readonly waitForLease: boolean
  readonly idleMS: number
  readonly maxWaiting: number
  readonly maxPending?: number
  /** Time that `open` and `close` take. */
  readonly hookMs: number
  /** Whether they change a part of the state that the methods ignore. */
  readonly hooksWrite: boolean
  /** Whether every third method waits for a call of the next key. */
  readonly nests: boolean
}

/** `keep` and `release` are writes that also call `keepOpen`. `throw` writes, emits, and then throws. */
export type Method = 'read' | 'write' | 'keep' | 'release' | 'delete' | 'throw'

export interface CallStep {
  readonly op: 'call'
  readonly key: number
  readonly method: Method
  readonly takesMs: number
  /** Whether the method ends when one of its signals aborts. */
  readonly heeds: boolean
  readonly timeout: number
  /** The caller aborts after this time. */
  readonly abortMs?: number
  /** The overload that it is a part of. */
  readonly surge?: { readonly key: number; readonly endsAt: number; readonly slowMs: number }
}

/**
 * Steady writes of one key, and a few of the next, until three deadlines after `ms`. For `ms`, those of the first key
 * take `slowMs`. Then they take `takesMs` until one is stored, and no time from then on, as in a cache.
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

/** What a program does. */
export type Command =
  | CallStep
  | OverloadStep
  /** Calls random keys for `ms`, without waiting for the answers. */
  | {
      readonly op: 'load'
      readonly ms: number
      readonly everyMs: number
      readonly methods: readonly Method[]
      readonly takesMs: number
    }
  /** Without `ms`, it listens for as long as it runs. */
  | { readonly op: 'listen'; readonly key: number; readonly ms?: number }

/** A fault that lasts for `ms`. */
export type TimedFault =
  /** `cut`: from all other peers. `away`: from the queue. */
  | { readonly op: 'stall' | 'cut' | 'away'; readonly ms: number }
  /** Other peers find its port closed. With `isMutual`, it finds theirs closed too. */
  | { readonly op: 'refuse'; readonly ms: number; readonly isMutual: boolean }
  | { readonly op: 'fail'; readonly ms: number; readonly failures: number }
  /** Each way to the queue takes up to `byMs`. */
  | { readonly op: 'slow'; readonly ms: number; readonly byMs: number }
  /** Half of its writes fail at once, and reach the queue up to `byMs` later, also after the end of the process. */
  | { readonly op: 'late'; readonly ms: number; readonly byMs: number }
  /** Its clock is wrong. */
  | { readonly op: 'jump'; readonly ms: number; readonly byMs: number }

/** What happens to a machine. */
export type Fault =
  | { readonly op: 'start' }
  | { readonly op: 'crash'; readonly isSilent: boolean }
  /** With `waits`, the next step follows the end of the process. */
  | (StopStep & { readonly waits: boolean })
  | TimedFault

export type Step = ((Command | Fault) & { readonly machine: number }) | { readonly op: 'wait'; readonly ms: number }

export interface Plan {
  readonly world: World
  readonly steps: readonly Step[]
}

/** How long a key may fail after the cause of its overload has ended. Shedding begins after eight late calls. */
export function recoveryTimeMs({ timeout, takesMs }: Pick<CallStep, 'timeout' | 'takesMs'>): number {
  return 2 * timeout + 8 * takesMs
}
