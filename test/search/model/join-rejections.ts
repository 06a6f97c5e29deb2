import type { Fact, FactOf, PeerSnapshot } from '../facts.js'
import type { RuleChecker } from './rules.js'
import type { SubModel, ProcessState, RunGroundTruth } from './truth.js'

/**
 * How long a peer remembers that its seeds rejected it. During this time the peer can't finish joining, and any peers
 * that use it as a seed keep waiting instead of founding a cluster.
 */
export const rejectionMemoryMs = 30_000
/** How long `joined()` waits without data, unless it has a `timeout`. */
const defaultTimeoutMs = 90_000
/** A peer checks its progress at least this often. */
const maxTickMs = 2_000
/** If the seeds reject a peer from its start, `joined()` rejects within this time. */
const maxDenialMs = 12_000

/** One incarnation's attempt to join. */
interface Attempt {
  /** When a seed first and last rejected the peer. */
  firstRejectedAt: number
  lastRejectedAt: number
  /** When the peer first discovered another one. */
  metAt: number
  /** Whether `joined()` without a `timeout` has rejected. */
  hasRejected: boolean
}

/** Checks when `joined()` rejects, and with which code. In 2.0.0, it resolves instead. */
export class JoinRejectionModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker
  /** The attempts of the processes that run the current sources and have yet to join. */
  readonly #attempts = new Map<ProcessState, Attempt>()

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'started' && !process.isOtherRelease) {
      this.#attempts.set(process, {
        firstRejectedAt: Infinity,
        lastRejectedAt: -Infinity,
        metAt: Infinity,
        hasRejected: false,
      })
    }
    const attempt = this.#attempts.get(process)
    if (attempt === undefined) return
    switch (fact.is) {
      case 'peer:new':
        return void (attempt.metAt = Math.min(attempt.metAt, fact.at))
      case 'turned away':
        attempt.firstRejectedAt = Math.min(attempt.firstRejectedAt, fact.at)
        attempt.lastRejectedAt = fact.at
        return this.#checkWaiting(process, attempt)
      case 'peer:rejected':
        // A seed that is reachable only over UDP is treated as one that rejects the peer, for as long as that lasts.
        if (fact.code === 'blocked') attempt.lastRejectedAt = Math.max(attempt.lastRejectedAt, fact.at)
        return
      case 'unjoined':
        return this.#checkRejection(process, attempt, fact)
      case 'joined':
      case 'stopping':
      case 'killed':
        this.#checkWaiting(process, attempt)
        return void this.#attempts.delete(process)
      default:
    }
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    for (const [process, attempt] of this.#attempts) if (views.has(process)) this.#checkWaiting(process, attempt)
  }

  #checkRejection(process: ProcessState, attempt: Attempt, { code, timeout, at }: FactOf<'unjoined'>): void {
    const { hasExactTiming } = this.#truth
    const ms = at - process.startedAt
    const rejected = (): string => `joined() of ${process.label} rejected with ${code} after ${ms} ms`
    if (code === 'ERR_DENIED') {
      const isRemembered = at <= attempt.lastRejectedAt + rejectionMemoryMs + process.stalledMs
      this.#check('joinDenied', isRemembered, () => `${rejected()}, although no seed rejects it`)
    } else {
      // Timers have a resolution of one millisecond.
      const isLate = timeout !== undefined && hasExactTiming && ms > timeout + process.stalledMs + 2
      this.#check('joinTimeout', ms >= (timeout ?? defaultTimeoutMs) - 1 && !isLate, rejected)
    }
    if (timeout !== undefined) return
    this.#checkWaiting(process, attempt)
    attempt.hasRejected = true
  }

  /** Checks that a first `joined()` call that was pending until now should not have rejected earlier. */
  #checkWaiting({ label, startedAt, stalledMs }: ProcessState, attempt: Attempt): void {
    const { now, hasExactTiming } = this.#truth
    if (attempt.hasRejected || !hasExactTiming) return
    // A peer that has met another one may be receiving data.
    const aloneMs = Math.min(now, attempt.metAt) - startedAt - stalledMs
    const pending = (): string => `joined() of ${label} was still pending after ${aloneMs} ms without a peer`
    this.#check('joinTimeout', aloneMs <= defaultTimeoutMs + maxTickMs, pending)
    if (attempt.firstRejectedAt <= startedAt + maxTickMs) this.#check('joinDenied', aloneMs <= maxDenialMs, pending)
  }
}
