/** What the engines share about jobs that wait for others. */
import { describeValue } from '../common/arguments.js'
import { reportToAll } from '../common/warnings.js'

/** The state of a predecessor. `open`: it waits or runs. `unknown` counts as done. */
export type DependencyStatus = 'open' | 'dead' | 'done' | 'failed' | 'unknown'

/** Reports a job that will run although its predecessor may have failed. Each such job is counted as a loss. */
export function warnUnknownDependency(service: string, token: string, unknown: string): void {
  reportToAll({
    code: 'ERR_OPTION',
    reportLostMessages: 'predecessors',
    subject: `after ${service} ${unknown}`,
    cause:
      `the after option of ${describeValue(service)} names the unknown job ${unknown}, which is treated as done for the ` +
      `job ${token}`,
    remedy: 'name only jobs in this queue whose outcomes are newer than keep',
  })
}

/** Shortest and longest time until a waiting job's predecessors are looked at again. */
const minRecheckMs = 200
const maxRecheckMs = 30_000

/** When to look at a job's predecessors again: the longer it has waited, the later. */
export function recheckDelayMs(waitedMs: number): number {
  return Math.round(Math.min(Math.max(minRecheckMs, waitedMs / 10), maxRecheckMs))
}

/**
 * Whether an outcome is a result, and not a failure. This is all that an engine reads of one: `lib/work/jobs/job.ts`
 * encodes it as a short MessagePack list, whose second item is this flag.
 */
export function isSuccess(outcome: Uint8Array): boolean {
  return outcome[2] === 0xc3
}
