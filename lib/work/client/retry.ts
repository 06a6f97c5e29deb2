/** When a call is sent again. The attempts of durable jobs follow `lib/queue/attempts.ts` instead. */
import type { Random } from '../../common/pure/random.js'
import { RejectionReason } from '../wire/frame.js'

/** Why an attempt ended without an answer. */
export type AttemptFailure =
  /** The worker refused the call and has not begun it. */
  | { readonly kind: 'refused'; readonly why: RejectionReason; readonly retryAfterMs: number }
  /** The worker is lost, and the call never left this peer. */
  | { readonly kind: 'unsent' }
  /** The worker, or its record of the call, is lost. The call may have been executed. */
  | { readonly kind: 'lost' }

/** What the retries of a call depend on. */
export interface AttemptHistory {
  readonly idempotent: boolean
  /** Whether the caller has received some of the output. */
  readonly hasOutput: boolean
  /** Retries elsewhere because a worker was busy. */
  busyRetries: number
  /** Retries elsewhere because a worker was leaving, or lost before the call was sent. */
  reroutes: number
  /** Attempts that were lost. */
  lostAttempts: number
}

/** `elsewhere`: at once, at a worker not tried yet. `later`: after {@link backoffMs}. `settle`: the call fails. */
export type NextStep = 'elsewhere' | 'later' | 'settle'

const maxBusyRetries = 2
const maxReroutes = 16
/** Most attempts of an idempotent call that are lost. */
const maxLostAttempts = 3
const backoffBaseMs = 50

/**
 * Decides how a call continues after a failed attempt. A call that was not begun is retried elsewhere. One that may
 * have been executed is retried only if it is idempotent and the caller has received no output.
 */
export function decideNextStep(failure: AttemptFailure, history: AttemptHistory, budget: RetryBudget): NextStep {
  if (failure.kind === 'lost') {
    return ++history.lostAttempts < maxLostAttempts && history.idempotent && !history.hasOutput ? 'later' : 'settle'
  }
  if (failure.kind === 'refused' && failure.why === RejectionReason.busy) {
    if (history.busyRetries >= maxBusyRetries || !budget.trySpend()) return 'settle'
    history.busyRetries++
    return 'elsewhere'
  }
  const isGone =
    failure.kind === 'unsent' || failure.why === RejectionReason.draining || failure.why === RejectionReason.unknown
  return isGone && history.reroutes++ < maxReroutes ? 'elsewhere' : 'settle'
}

/** Whether the worker is full or out of reach. It is still a member then, and keeps its keys. */
export function isUnavailable(failure: AttemptFailure): boolean {
  return failure.kind === 'unsent' || (failure.kind === 'refused' && failure.why === RejectionReason.busy)
}

/** The pause before the next attempt: random up to 50 ms, doubled with each further loss (full jitter). */
export function backoffMs(lostAttempts: number, random: Random): number {
  return random.unit() * backoffBaseMs * 2 ** (lostAttempts - 1)
}

/** Tokens that each call adds, which bounds the retries per call in the long run. */
const tokensPerCall = 0.2
const maxTokens = 100
const initialTokens = 20
/** Weight of the latest answer in the share of busy workers, and the share above which retries stop. */
const smoothingFactor = 0.02
const maxBusyRatio = 0.5

/**
 * Limits the retries of calls that were refused as busy. When most workers are busy, retries only add to the load: at
 * 130 % load they cost 1.4 messages per call and help a third of the refused calls. A token bucket that calls fill,
 * like gRPC's retry throttling.
 */
export class RetryBudget {
  #tokens = initialTokens
  #busyRatio = 0

  recordCall(): void {
    this.#tokens = Math.min(this.#tokens + tokensPerCall, maxTokens)
  }

  recordResponse(response: 'busy' | 'other'): void {
    this.#busyRatio += ((response === 'busy' ? 1 : 0) - this.#busyRatio) * smoothingFactor
  }

  /** Takes a token for a retry. Returns false when the budget allows none. */
  trySpend(): boolean {
    if (this.#tokens < 1 || this.#busyRatio > maxBusyRatio) return false
    this.#tokens--
    return true
  }
}
