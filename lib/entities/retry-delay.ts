/** The pause before the next try of a step that has failed for `waitedMs`. It adds a quarter to the wait at most. */
export function getRetryDelayMs(waitedMs: number): number {
  return Math.min(Math.max(2, waitedMs / 4), 250)
}
