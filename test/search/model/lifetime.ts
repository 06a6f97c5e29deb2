import type { RunGroundTruth } from './truth.js'

/** Expiration can be late by one timer tick. */
const expiryToleranceMs = 100

export interface Expiring {
  readonly at: number
  /** When the value or event expires, or Infinity if it never does. */
  readonly expiresAt: number
}

/**
 * Whether a value or event has expired on every peer. A TTL is sent as the time remaining, so every delay extends it.
 */
export function hasExpiredEverywhere(truth: RunGroundTruth, { at, expiresAt }: Expiring): boolean {
  return truth.now > expiresAt && truth.now > expiresAt + expiryToleranceMs + truth.maxDelaySince(at)
}

/** Whether a value or event is guaranteed not to have expired on any peer yet. */
export function isLiveEverywhere(truth: RunGroundTruth, { expiresAt }: Expiring): boolean {
  return truth.now < expiresAt - (truth.hasExactTiming ? expiryToleranceMs : 5_000)
}
