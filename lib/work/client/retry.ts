/** When a call is sent again. The attempts of durable jobs follow `lib/queue/attempts.ts` instead. */
import type { Random } from '../../common/pure/random.js'
import { Refusal } from '../wire/frame.js'

/** Why an attempt ended without an answer. */
export type AttemptFailure =
  /** The worker refused the call and has not begun it. */
  | { readonly kind: 'refused'; readonly why: Refusal; readonly retryAfterMs: number }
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
  bounces: number
  /** Retries elsewhere because a worker was leaving, or lost before the call was sent. */
  moves: number
  /** Attempts that were lost. */
  losses: number
}

/** `elsewhere`: at once, at a worker not tried yet. `later`: after {@link backoffMs}. `settle`: the call fails. */
export type NextStep = 'elsewhere' | 'later' | 'settle'

const bouncesMax = 2
const movesMax = 16
/** Most attempts of an idempotent call that are lost. */
const lossesMax = 3
const backoffBaseMs = 50

/**
 * Decides how a call continues after a failed attempt. A call that was not begun is retried elsewhere. One that may
 * have been executed is retried only if it is idempotent and the caller has received no output.
 */
export function nextStep(failure: AttemptFailure, history: AttemptHistory, budget: RetryBudget): NextStep {
  if (failure.kind === 'lost') {
    return ++history.losses < lossesMax && history.idempotent && !history.hasOutput ? 'later' : 'settle'
  }
  if (failure.kind === 'refused' && failure.why === Refusal.busy) {
    if (history.bounces >= bouncesMax || !budget.spend()) return 'settle'
    history.bounces++
    return 'elsewhere'
  }
  const isGone = failure.kind === 'unsent' || failure.why === Refusal.draining || failure.why === Refusal.unknown
  return isGone && history.moves++ < movesMax ? 'elsewhere' : 'settle'
}

/** Whether the worker is full or out of reach. It is still a member then, and keeps its keys. */
export function isUnavailable(failure: AttemptFailure): boolean {
  return failure.kind === 'unsent' || (failure.kind === 'refused' && failure.why === Refusal.busy)
}

/** The pause before the next attempt: random up to 50 ms, doubled with each further loss (full jitter). */
export function backoffMs(losses: number, random: Random): number {
  return random.unit() * backoffBaseMs * 2 ** (losses - 1)
}

/** Tokens that each call adds, which bounds the retries per call in the long run. */
const tokensPerCall = 0.2
const tokensMax = 100
const tokensAtStart = 20
/** Weight of the latest answer in the share of busy workers, and the share above which retries stop. */
const newWeight = 0.02
const busyShareMax = 0.5

/**
 * Limits the retries of calls that were refused as busy. When most workers are busy, retries only add to the load: at
 * 130 % load they cost 1.4 messages per call and help a third of the refused calls. A token bucket that calls fill,
 * like gRPC's retry throttling.
 */
export class RetryBudget {
  #tokens = tokensAtStart
  #busyShare = 0

  callMade(): void {
    this.#tokens = Math.min(this.#tokens + tokensPerCall, tokensMax)
  }

  answered(answer: 'busy' | 'other'): void {
    this.#busyShare += ((answer === 'busy' ? 1 : 0) - this.#busyShare) * newWeight
  }

  /** Takes a token for a retry. Returns false when the budget allows none. */
  spend(): boolean {
    if (this.#tokens < 1 || this.#busyShare > busyShareMax) return false
    this.#tokens--
    return true
  }
}
