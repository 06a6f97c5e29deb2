import type { RunGroundTruth } from './truth.js'

/** Expiry can be late by a tick of its timer. */
const expiryToleranceMs = 100

export interface Expiring {
  readonly at: number
  /** Infinity: never. */
  readonly expiresAt: number
}

/** Whether something has expired on every peer. Lifetimes travel as time left, so each delay lengthens them. */
export function hasExpiredEverywhere(truth: RunGroundTruth, { at, expiresAt }: Expiring): boolean {
  return truth.now > expiresAt && truth.now > expiresAt + expiryToleranceMs + truth.delaySince(at)
}

/** Whether something has expired on no peer. */
export function isLiveEverywhere(truth: RunGroundTruth, { expiresAt }: Expiring): boolean {
  return truth.now < expiresAt - (truth.hasExactTiming ? expiryToleranceMs : 5_000)
}
