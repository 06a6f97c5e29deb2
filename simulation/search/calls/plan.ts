import type { Payload } from '../values.js'

/** Limits of the dispatcher and its services. */
export interface CallLimits {
  readonly concurrency: number
  readonly queue: number
  readonly maxPending: number
}

export const defaultCallLimits: CallLimits = { concurrency: 256, queue: 1_024, maxPending: 10_000 }

export interface CallCommand extends Payload {
  readonly op: 'call'
  readonly count: number
  readonly takesMs: number
  readonly fails: boolean
  readonly timeout: number
  readonly idempotent: boolean
  /** For `select: { key }`. */
  readonly key?: string
}

export function mayFail(command: CallCommand): boolean {
  return command.fails || command.timeout < 1_000 + command.takesMs
}
