import type { CallKind } from './plan.js'

/** The observations (facts) that a test program reports about its calls and handlers. */
export type CallFactData =
  | {
      readonly is: 'called'
      readonly id: number
      readonly kind: CallKind
      /** The call's timeout, or undefined if it uses the default. */
      readonly timeoutMs: number | undefined
      /** The delay until the call's signal aborts. */
      readonly abortMs: number | undefined
      /** The maximum total time that the caller pauses between the values that it reads. */
      readonly pausesMs: number
      readonly idempotent: boolean
      readonly key: string | undefined
      readonly waits: boolean
      /**
       * Whether this is a probe: a small call to a specific peer, which is made once the cluster has recovered from all
       * faults and so must succeed.
       */
      readonly isProbe: boolean
    }
  | { readonly is: 'executed'; readonly id: number; readonly input: number }
  /** A call succeeded, or the caller stopped reading its results early. */
  | { readonly is: 'answered'; readonly id: number; readonly result: number }
  | { readonly is: 'failed'; readonly id: number; readonly code: string; readonly maybeExecuted: boolean }
  /**
   * Reports the results of a streaming call. `places` lists the indices of the values that arrived. `expected` is the
   * number of values that were sent, and is only set if the stream ended without an error.
   */
  | {
      readonly is: 'streamed'
      readonly id: number
      readonly places: readonly number[]
      readonly expected: number | undefined
    }
  /** The dispatcher has dropped `count` more pushes. */
  | { readonly is: 'dropped'; readonly count: number }
  /** The resources that a process's calls still hold once the cluster is idle. Every count should be 0. */
  | { readonly is: 'rested'; readonly held: Readonly<Record<string, number>> }
