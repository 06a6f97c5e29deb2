import { overloadErrorHint } from '../../gossip/backpressure.js'
import type { CheckDeps } from './deps.js'

/** This check runs less often than the others, because its cost grows with the number of peers. */
const checkIntervalMs = 5_000
/** A limit is reported as near when usage reaches `nearLimitRatio`, and as reached at `limitReachedRatio`. */
const nearLimitRatio = 0.8
const limitReachedRatio = 0.98

/** Detects when a peer approaches or reaches one of its limits. */
export class LimitCheck {
  readonly #deps: CheckDeps
  /** The options whose limits have been reported as near. */
  readonly #optionsNearLimit = new Set<string>()
  #nextCheckAt = 0
  #lastRejectedWriteCount: number

  constructor(deps: CheckDeps) {
    this.#deps = deps
    this.#lastRejectedWriteCount = deps.view.stats.refused
  }

  check(now: number): void {
    if (now < this.#nextCheckAt) return
    this.#nextCheckAt = now + checkIntervalMs
    const { view, problems } = this.#deps
    const { config, tableStats: shared } = view
    const { refused } = view.stats
    const { own, members } = view.census(now)
    this.#checkLimit('maxStateBytes', own.stateBytes, config.maxStateBytes, 'delete keys, or raise it on all peers')
    this.#checkLimit(
      'maxEventBytes',
      own.eventBytes,
      config.maxEventBytes,
      'shorten the durationMS of events, or raise it',
    )
    this.#checkLimit('maxSharedBytes', shared.valueBytes, shared.limitBytes, 'delete entries, or raise it on all peers')
    this.#checkLimit('maxPeers', members.alive + members.suspect - 1, config.maxPeers, 'raise it on all peers')
    if (refused === this.#lastRejectedWriteCount) return
    this.#lastRejectedWriteCount = refused
    problems.report({
      kind: 'limit',
      subject: 'backlog',
      cause: 'a limit is reached: writes failed with ERR_OVERLOAD, because the send backlog is full',
      remedy: overloadErrorHint,
    })
  }

  #checkLimit(option: string, used: number, limit: number, remedy: string): void {
    if (used < nearLimitRatio * limit) return void this.#optionsNearLimit.delete(option)
    const state = used < limitReachedRatio * limit ? 'near' : 'reached'
    const cause = `the limit ${option} is ${state}: ${used} of ${limit}`
    const { problems } = this.#deps
    // Problems are deduplicated by `subject`. If the limit was already reported as `near`, use a different subject so
    // that `reached` is logged too. Both problems stay active.
    const subject = state === 'reached' && this.#optionsNearLimit.has(option) ? `${option} reached` : option
    if (state === 'near') this.#optionsNearLimit.add(option)
    for (const each of new Set([option, subject])) {
      problems.report({ kind: 'limit', subject: each, cause, remedy }, 1.5 * checkIntervalMs)
    }
  }
}
