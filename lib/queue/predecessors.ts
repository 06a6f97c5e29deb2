/** What the engines share about jobs that wait for others. */
import { describe } from '../common/arguments.js'
import { warnOnce } from '../common/warnings.js'

/** `open`: it waits or runs. `unknown` counts as done. */
export type Fate = 'open' | 'dead' | 'done' | 'failed' | 'unknown'

/** Reports a job that will run although its predecessor may have failed. */
export function warnOfUnknown(service: string, token: string): void {
  const why = 'it is of another queue, or its outcome is older than keep'
  warnOnce(
    `after ${service} ${token}`,
    `after of ${describe(service)} has the unknown job ${token}, which counts as done: ${why}`,
  )
}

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
