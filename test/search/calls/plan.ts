import type { Payload } from '../values.js'

/** Limits of the dispatcher and its services. */
export interface CallLimits {
  readonly concurrency: number
  readonly queue: number
  readonly maxPending: number
}

export const defaultCallLimits: CallLimits = { concurrency: 256, queue: 1_024, maxPending: 10_000 }

/** Specifies how a handler behaves. */
export interface HandlerBehavior {
  readonly takesMs: number
  readonly fails: boolean
  /** How long the handler blocks its event loop. */
  readonly blocksMs?: number
  /** How the handler streams its values. `chunks` is the number of values. */
  readonly source?: 'generator' | 'readable' | 'iterator' | 'emit'
  readonly chunks?: number
  /** Whether the handler's stream hangs after its last value, instead of ending. */
  readonly hangs?: boolean
}

export interface CallCommand extends Payload, HandlerBehavior {
  readonly op: 'call'
  /** Defaults to `request`. */
  readonly kind?: CallKind
  readonly count: number
  readonly timeout?: number
  readonly idempotent: boolean
  /** The routing key, passed as `select: { key }`. */
  readonly key?: string
  /** The value of the `wait` option. */
  readonly waits?: boolean
  /** The delay until the signal that all of these calls share is aborted. */
  readonly abortMs?: number
  /**
   * How long the caller waits after reading each value from `stream()` or `gather()`. If `reads` is set, the caller
   * stops after that many values.
   */
  readonly readMs?: number
  readonly reads?: number
}

export type CallKind = 'request' | 'push' | 'stream' | 'gather'

export const defaultTimeoutMs = 30_000
