/** What a program reports about its calls and handlers. */
export type CallHappening =
  | {
      readonly is: 'called'
      readonly id: number
      readonly timeoutMs: number
      readonly idempotent: boolean
      readonly key: string | undefined
      /** A small call to a peer of a settled cluster. */
      readonly isProbe: boolean
    }
  | { readonly is: 'executed'; readonly id: number; readonly input: number }
  | { readonly is: 'answered'; readonly id: number; readonly result: number }
  | { readonly is: 'failed'; readonly id: number; readonly code: string; readonly maybeExecuted: boolean }
