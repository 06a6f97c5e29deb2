/** A command from the demo to one of its peer processes. */
export type DemoCommand =
  | { readonly do: 'start'; readonly port: number; readonly seeds: readonly string[] }
  | { readonly do: 'set'; readonly key: string; readonly value: unknown; readonly expiresAt?: number }
  | { readonly do: 'delete'; readonly key: string }
  | { readonly do: 'say'; readonly event: string; readonly data: unknown }
  | { readonly do: 'serve' }
  | { readonly do: 'hold'; readonly afterCalls: number }
  | { readonly do: 'count'; readonly below: number; readonly calls: number; readonly workers: number }
  | { readonly do: 'stop' }

/** The result of the `count` command. */
export interface CountResult {
  primes: number
  /** Calls that needed more than one attempt. */
  retried: number
  /** Number of responses from each worker, by worker name. */
  readonly answers: Record<string, number>
}

/** An event that a peer process reports to the demo. `at` is the Unix time in fractional milliseconds. */
export type Report = { readonly at: number } & (
  | { readonly what: 'started'; readonly name: string; readonly port: number }
  | { readonly what: 'did'; readonly order: DemoCommand['do'] }
  | { readonly what: 'failed'; readonly message: string }
  | { readonly what: 'live'; readonly peers: readonly string[] }
  | { readonly what: 'lost'; readonly peer: string; readonly reason: string }
  | { readonly what: 'set' | 'deleted' | 'expired'; readonly peer: string; readonly key: string }
  | { readonly what: 'heard'; readonly peer: string; readonly event: string }
  | { readonly what: 'holding' }
  | { readonly what: 'counted'; readonly tally: CountResult }
)

/** A report without its timestamp. */
export type ReportPayload = Report extends infer Kind ? (Kind extends { at: number } ? Omit<Kind, 'at'> : never) : never

/** Returns the Unix time in fractional milliseconds, which is comparable across processes on the same machine. */
export function now(): number {
  return performance.timeOrigin + performance.now()
}
