import type { CallKind } from './plan.js'

/** What a program reports about its calls and handlers. */
export type CallFactData =
  | {
      readonly is: 'called'
      readonly id: number
      readonly kind: CallKind
      /** Undefined: the default. */
      readonly timeoutMs: number | undefined
      /** When its signal aborts. */
      readonly abortMs: number | undefined
      /** How long its reader may pause in all. */
      readonly pausesMs: number
      readonly idempotent: boolean
      readonly key: string | undefined
      readonly waits: boolean
      /** A small call to a peer of a settled cluster. */
      readonly isProbe: boolean
    }
  | { readonly is: 'executed'; readonly id: number; readonly input: number }
  /** A call has succeeded, or its reader has left. */
  | { readonly is: 'answered'; readonly id: number; readonly result: number }
  | { readonly is: 'failed'; readonly id: number; readonly code: string; readonly maybeExecuted: boolean }
  /** The places of the values that a stream gave. `expected`: their number, if the stream ended without an error. */
  | {
      readonly is: 'streamed'
      readonly id: number
      readonly places: readonly number[]
      readonly expected: number | undefined
    }
  /** The dispatcher has counted further dropped pushes. */
  | { readonly is: 'dropped'; readonly count: number }
  /** What the calls of a process hold in a settled cluster. */
  | { readonly is: 'rested'; readonly held: Readonly<Record<string, number>> }
