import type { Payload } from '../values.js'

/** Limits of the dispatcher and its services. */
export interface CallLimits {
  readonly concurrency: number
  readonly queue: number
  readonly maxPending: number
}

export const defaultCallLimits: CallLimits = { concurrency: 256, queue: 1_024, maxPending: 10_000 }

/** What a handler does. */
export interface HandlerBehavior {
  readonly takesMs: number
  readonly fails: boolean
  /** For how long it blocks its process. */
  readonly blocksMs?: number
  /** How it sends several values, and how many. */
  readonly source?: 'generator' | 'readable' | 'iterator' | 'emit'
  readonly chunks?: number
  /** Whether the source then neither yields nor ends. */
  readonly hangs?: boolean
}

export interface CallCommand extends Payload, HandlerBehavior {
  readonly op: 'call'
  /** Default: a request. */
  readonly kind?: CallKind
  readonly count: number
  readonly timeout?: number
  readonly idempotent: boolean
  /** For `select: { key }`. */
  readonly key?: string
  /** The option `wait`. */
  readonly waits?: boolean
  /** When the signal aborts, which all these calls share. */
  readonly abortMs?: number
  /** The reader of a stream or gather pauses after each value, and leaves after so many. */
  readonly readMs?: number
  readonly reads?: number
}

export type CallKind = 'request' | 'push' | 'stream' | 'gather'

export const defaultTimeoutMs = 30_000

export function mayFail({ fails, hangs = false, timeout = defaultTimeoutMs, takesMs }: CallCommand): boolean {
  return fails || hangs || timeout < 1_000 + takesMs
}
