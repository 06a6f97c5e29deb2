/** The retry policy for calls. Durable jobs follow `lib/queue/attempts.ts` instead. */
import type { Random } from '../../common/pure/random.js'
import { RejectionReason } from '../wire/frame.js'

/** The reason why an attempt ended without a result. */
export type AttemptFailure =
  /** The worker rejected the call without starting it. */
  | { readonly kind: 'refused'; readonly why: RejectionReason; readonly retryAfterMs: number }
  /** The worker was lost before the call was sent. */
  | { readonly kind: 'unsent' }
  /** The worker was lost, or it has no record of the call. The call may have been executed. */
  | { readonly kind: 'lost' }

/** The information about a call that determines whether it is retried. */
export interface AttemptHistory {
  readonly idempotent: boolean
  /** Whether the caller has received some of the output. */
  readonly hasOutput: boolean
  /** The number of retries on another worker because a worker was busy. */
  busyRetries: number
  /**
   * The number of times that the call was rerouted to another worker. That happens if its worker is withdrawing the
   * service, no longer serves it, or is lost before the call is sent.
   */
  reroutes: number
  /** The number of attempts that ended because the worker was lost or had no record of the call. */
  lostAttempts: number
}

/**
 * What to do after a failed attempt:
 * - `elsewhere`: Retry immediately on a worker that hasn't been tried yet.
 * - `later`: Retry after {@link backoffMs}.
 * - `settle`: Fail the call.
 */
export type RetryDecision = 'elsewhere' | 'later' | 'settle'

const maxBusyRetries = 2
const maxReroutes = 16
/** An idempotent call fails once this many of its attempts have been lost. */
const maxLostAttempts = 3
const backoffBaseMs = 50

/**
 * Decides what to do after a failed attempt. If the worker was busy, unreachable or no longer serving the name, the
 * call is retried on another worker, within the retry limits. Other rejections are final. A call that might have been
 * executed is retried only if it is idempotent and the caller hasn't received any output.
 */
export function decideRetry(failure: AttemptFailure, history: AttemptHistory, budget: RetryBudget): RetryDecision {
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

/**
 * Whether an attempt failed because the worker is at capacity or unreachable. In both cases, the worker is still a
 * cluster member, so its routing keys don't move to another worker.
 */
export function isUnavailable(failure: AttemptFailure): boolean {
  return failure.kind === 'unsent' || (failure.kind === 'refused' && failure.why === RejectionReason.busy)
}

/**
 * Returns a random delay before the next attempt (full jitter). The maximum starts at 50 ms and doubles with each
 * additional lost attempt.
 */
export function backoffMs(lostAttempts: number, random: Random): number {
  return random.unit() * backoffBaseMs * 2 ** (lostAttempts - 1)
}

/**
 * The number of tokens that each call adds to the retry budget's token bucket. A retry costs one token, so this is the
 * long-term limit on retries per call.
 */
const tokensPerCall = 0.2
const maxTokens = 100
const initialTokens = 20
/**
 * `smoothingFactor` is the weight of the latest response in the moving average of busy responses. Retries stop while
 * that average exceeds `maxBusyResponseRatio`.
 */
const smoothingFactor = 0.02
const maxBusyResponseRatio = 0.5

/**
 * Limits retries of calls that were rejected because the worker was busy. When most workers are busy, retries only add
 * load: at 130% load, they cost 1.4 messages per call and help only a third of the rejected calls. The budget is a
 * token bucket that calls refill, like gRPC's retry throttling.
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

  /** Spends a token on a retry. Returns false if the budget doesn't allow a retry. */
  trySpend(): boolean {
    if (this.#tokens < 1 || this.#busyRatio > maxBusyResponseRatio) return false
    this.#tokens--
    return true
  }
}
