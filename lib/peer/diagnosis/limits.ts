import { backlogRemedy } from '../../gossip/backpressure.js'
import type { CheckDeps } from './deps.js'

/** The check interval. The cost of counting grows with the number of peers. */
const everyMs = 5_000
/** The fractions of a limit at which it is reported as near and as reached. */
const nearShare = 0.8
const reachedShare = 0.98

/** Finds the limits of a peer that are near or reached. */
export class LimitCheck {
  readonly #deps: CheckDeps
  /** Options that were reported as near. */
  readonly #near = new Set<string>()
  #dueAt = 0
  #refused: number

  constructor(deps: CheckDeps) {
    this.#deps = deps
    this.#refused = deps.view.stats.refused
  }

  check(now: number): void {
    if (now < this.#dueAt) return
    this.#dueAt = now + everyMs
    const { view, problems } = this.#deps
    const { config, tableStats: shared } = view
    const { refused } = view.stats
    const { own, members } = view.census(now)
    this.#compare('maxStateBytes', own.stateBytes, config.maxStateBytes, 'delete keys, or raise it on all peers')
    this.#compare(
      'maxEventBytes',
      own.eventBytes,
      config.maxEventBytes,
      'shorten the durationMS of events, or raise it',
    )
    this.#compare('maxSharedBytes', shared.valueBytes, shared.limitBytes, 'delete entries, or raise it on all peers')
    this.#compare('maxPeers', members.alive + members.suspect - 1, config.maxPeers, 'raise it on all peers')
    if (refused === this.#refused) return
    this.#refused = refused
    problems.report({
      kind: 'limit',
      subject: 'backlog',
      cause: 'a limit is reached: writes failed with ERR_OVERLOAD, because the send backlog is full',
      remedy: backlogRemedy,
    })
  }

  #compare(option: string, used: number, limit: number, remedy: string): void {
    if (used < nearShare * limit) return void this.#near.delete(option)
    const state = used < reachedShare * limit ? 'near' : 'reached'
    const cause = `the limit ${option} is ${state}: ${used} of ${limit}`
    const { problems } = this.#deps
    // After "near", "reached" needs its own subject to be logged. The original problem stays active too.
    const subject = state === 'reached' && this.#near.has(option) ? `${option} reached` : option
    if (state === 'near') this.#near.add(option)
    for (const each of new Set([option, subject])) {
      problems.report({ kind: 'limit', subject: each, cause, remedy }, 1.5 * everyMs)
    }
  }
}
