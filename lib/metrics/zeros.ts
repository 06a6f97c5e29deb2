/**
 * Defines the time series that are exported as 0 before their first event. Prometheus's `increase()` and `rate()` need
 * an earlier sample, so they would otherwise miss a series' first events.
 */
import { errorCodes, type ErrorCode } from '../common/errors.js'
import type { LossKind } from '../common/warnings.js'
import { otherServicesLabel } from '../work/stats.js'

/** The error codes for invalid arguments. These errors are thrown before a call is counted, so they need no series. */
const argumentErrorCodes: ReadonlySet<ErrorCode> = new Set(['ERR_PORT', 'ERR_ADDRESS', 'ERR_KEY', 'ERR_OPTION'])

/** The codes with which a call can fail. */
export const callErrorCodes = errorCodes.filter((code) => !argumentErrorCodes.has(code))

/** The error codes with which a worker can finish or reject a call. The excluded codes only arise at the caller. */
export const workerErrorCodes = callErrorCodes.filter(
  (code) => !['ERR_OVERLOAD', 'ERR_STOPPED', 'ERR_ABORTED', 'ERR_QUEUE'].includes(code),
)

/** The codes with which `enqueue` can fail. */
export const enqueueErrorCodes: readonly ErrorCode[] = [
  'ERR_VALUE',
  'ERR_OPTION',
  'ERR_TOO_LARGE',
  'ERR_OVERLOAD',
  'ERR_STOPPED',
  'ERR_QUEUE',
]

/** The error codes that can occur for each kind of lost item in `telepathine_losses_total`. */
export const errorCodesByLossKind: Readonly<Record<LossKind, readonly ErrorCode[]>> = {
  writes: ['ERR_STOPPED', 'ERR_TIMEOUT'],
  requests: ['ERR_STOPPED'],
  calls: ['ERR_STOPPED', 'ERR_TIMEOUT'],
  pushes: callErrorCodes,
  jobs: ['ERR_STOPPED', 'ERR_TIMEOUT', 'ERR_QUEUE'],
  dead_letters: ['ERR_VALUE', 'ERR_TIMEOUT', 'ERR_ABORTED', 'ERR_DENIED', 'ERR_PEER_LOST', 'ERR_HANDLER'],
  predecessors: ['ERR_OPTION'],
  leaders: ['ERR_STOPPED'],
  states: ['ERR_NO_WORKER', 'ERR_TIMEOUT', 'ERR_QUEUE'],
  packets: ['ERR_OVERLOAD', 'ERR_STOPPED', 'ERR_PEER_LOST'],
  messages: ['ERR_KEY', 'ERR_VALUE', 'ERR_TOO_LARGE', 'ERR_OVERLOAD', 'ERR_STOPPED', 'ERR_TIMEOUT', 'ERR_PEER_LOST'],
  files: ['ERR_STOPPED', 'ERR_DENIED'],
}

/** Adds a count of 0 for each expected name that has none. */
export function withZeroCounts(
  counts: Iterable<readonly [string, number]>,
  expected: readonly string[],
): Map<string, number> {
  return new Map([...expected.map((name) => [name, 0] as const), ...counts])
}

/**
 * Returns the expected services or apps that have no counts yet, so that their metrics can be exported as 0. At most
 * `max` names get their own label value, and names that have counts take priority. The remaining names are grouped
 * under `_other`.
 */
export function namesWithoutCounts(
  counted: ReadonlyMap<string, unknown>,
  expected: Iterable<string>,
  max: number,
): string[] {
  const missing = [...expected].filter((name) => !counted.has(name))
  const freeSlots = Math.max(0, max - counted.size)
  const names = missing.length > freeSlots ? [...missing.slice(0, freeSlots), otherServicesLabel] : missing
  return [...new Set(names)].filter((name) => !counted.has(name))
}
