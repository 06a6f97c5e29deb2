/**
 * Returns the delay before retrying an operation that has been failing for `waitedMs`: a quarter of that time, from 2
 * to 250 ms.
 */
export function getRetryDelayMs(waitedMs: number): number {
  return Math.min(Math.max(2, waitedMs / 4), 250)
}
