/** Helpers for job dependencies that all engines share. */
import { describeValue } from '../common/arguments.js'
import { reportToAll } from '../common/warnings.js'

/** The status of a dependency. `open` means that it is waiting or running. `unknown` is treated as `done`. */
export type DependencyStatus = 'open' | 'dead' | 'done' | 'failed' | 'unknown'

/**
 * Reports a job that will run even though its dependency is unknown and may have failed. Each such job is counted as a
 * loss.
 */
export function warnUnknownDependency(service: string, token: string, unknown: string): void {
  reportToAll({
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
 * Whether an outcome is a success rather than a failure. Engines read nothing else from an outcome.
 * `lib/work/jobs/job.ts` encodes it as a short MessagePack array whose second element is this flag.
 */
export function isSuccess(outcome: Uint8Array): boolean {
  return outcome[2] === 0xc3
}
