/** Helpers for job dependencies that all engines share. */
import { describeValue } from '../common/arguments.js'
import { reportToAllPeers } from '../common/warnings.js'

/**
 * The status of a job that another job depends on. `open` means that it is waiting or running, and `dead` that it is a
 * dead letter. `unknown` is treated as `done`.
 */
export type DependencyStatus = 'open' | 'dead' | 'done' | 'failed' | 'unknown'

/** How long an engine remembers that a job has failed, after the job's outcome has expired. */
export const failureRetentionMs = 30 * 86_400_000

/**
 * Warns that a job will run even though one of its dependencies is unknown. That job may have succeeded long ago, but
 * it may also have been rolled back or belong to another queue. Setting `lossKind` makes every such job be counted,
 * rather than only the first.
 */
export function warnUnknownDependency(service: string, token: string, unknown: string): void {
  reportToAllPeers({
    code: 'ERR_OPTION',
    lossKind: 'predecessors',
    subject: `after ${service} ${unknown}`,
    cause:
      `the after option of ${describeValue(service)} names the unknown job ${unknown}, ` +
      'which is treated as done for the ' +
      `job ${token}`,
    remedy: 'name only jobs in this queue whose outcomes are newer than keep',
  })
}

/**
 * The minimum (`minRecheckMs`) and maximum (`maxRecheckMs`) delay before a waiting job's dependencies are checked
 * again.
 */
const minRecheckMs = 200
const maxRecheckMs = 30_000

/** Returns the delay before a job's dependencies are checked again, which grows with the time that it has waited. */
export function recheckDelayMs(waitedMs: number): number {
  return Math.round(Math.min(Math.max(minRecheckMs, waitedMs / 10), maxRecheckMs))
}

/**
 * Whether an encoded outcome is a success rather than a failure. `lib/work/jobs/job.ts` encodes an outcome as a short
 * MessagePack array whose second element is the success flag. Engines read nothing else from an outcome.
 */
export function isSuccess(outcome: Uint8Array): boolean {
  return outcome[2] === 0xc3
}
