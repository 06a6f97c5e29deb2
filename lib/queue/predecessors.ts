/** What the engines share about jobs that wait for others. */

/** `open`: it waits or runs. `done`: also if it is unknown. */
export type Fate = 'open' | 'dead' | 'done' | 'failed'

/** Shortest and longest time until a waiting job's predecessors are looked at again. */
const recheckMsMin = 200
const recheckMsMax = 30_000

/** When to look at a job's predecessors again: the longer it has waited, the later. */
export function recheckMs(waitedMs: number): number {
  return Math.round(Math.min(Math.max(recheckMsMin, waitedMs / 10), recheckMsMax))
}

/**
 * Whether an outcome is a result, and not a failure. This is all that an engine reads of one: `lib/work/jobs/job.ts`
 * encodes it as a short MessagePack list, whose second item is this flag.
 */
export function isSuccess(outcome: Uint8Array): boolean {
  return outcome[2] === 0xc3
}
