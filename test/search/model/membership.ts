import type { Fact, PeerSnapshot } from '../facts.js'
import type { RuleChecker } from './rules.js'
import type { SubModel, ProcessState, RunGroundTruth } from './truth.js'

/**
 * Time limits for all peers to detect a failure: `crashDetectionMs` for a killed process, and `hostDownDetectionMs` for
 * an unresponsive host.
 */
const crashDetectionMs = 200
const hostDownDetectionMs = 5_000
/**
 * The time limit for failure detection if most peers become unresponsive. It is longer than usual because too few peers
 * remain to confirm a suspicion, and an observer can't rule out that its own network has failed.
 */
const massFailureDetectionMs = 10_000

/** Checks that peers know which others are alive, and that they detect failures in time. */
export class MembershipModel implements SubModel {
  readonly #truth: RunGroundTruth
  readonly #check: RuleChecker

  constructor(truth: RunGroundTruth, check: RuleChecker) {
    this.#truth = truth
    this.#check = check
  }

  onFact(fact: Fact, process: ProcessState): void {
    if (fact.is === 'stopped') {
      const { live } = fact.view
      this.#check(
        'members',
        live.length === 0,
        () => `${process.label} has stopped, and lists ${live.join(', ')} as alive`,
      )
    }
    if (fact.is === 'peer:stop' && this.#truth.hasExactTiming) this.#checkPeerStop(process, fact.peer, fact.reason)
  }

  #checkPeerStop(observer: ProcessState, name: string, reason: string): void {
    const truth = this.#truth
    // If the peer has had two incarnations since the last `settle` step, the `peer:stop` event could refer to either,
    // so it isn't checked.
    const [peer, other] = truth.processes.filter((each) => each.name === name && each.endedAt > truth.settledAt)
    if (peer === undefined) return
    const rule = peer.end === undefined ? 'falseDeath' : peer.end === 'stop' ? 'leave' : 'detection'
    const { reach, settledAt } = truth
    const areSettled = other === undefined && truth.startedBeforeRound(peer) && truth.startedBeforeRound(observer)
    const areUntouched = reach.wasUnaffected(peer, settledAt) && reach.wasUnaffected(observer, settledAt)
    if (!areSettled || !areUntouched || !peer.wasStopConfirmed) return this.#check.excuse(rule)
    const report = `${observer.label} reports ${peer.label} as ${reason}`
    this.#check('falseDeath', !peer.isRunning, () => report)
    if (peer.end === 'stop') return this.#check('leave', reason === 'left', () => report)
    if (peer.end === undefined) return
    const ms = truth.now - peer.endedAt
    const silent = truth.processes.filter(({ end, endedAt }) => end === 'vanish' && endedAt > truth.settledAt)
    const silenceLimit =
      (silent.length > truth.running().length ? massFailureDetectionMs : hostDownDetectionMs) * truth.slowness
    const limit = (peer.end === 'kill' ? crashDetectionMs : silenceLimit) + truth.maxDelaySince(peer.endedAt)
    this.#check('detection', ms <= limit, () => `${report} ${ms} ms after its end by ${peer.end}`)
  }

  onSettled(views: ReadonlyMap<ProcessState, PeerSnapshot>): void {
    const running = this.#truth.running()
    for (const [process, { live }] of views) {
      const expected = running
        .filter((other) => other !== process)
        .map(({ name }) => name)
        .sort()
        .join(' ')
      const listed = [...live].sort().join(' ')
      this.#check('members', listed === expected, () => `${process.label} lists [${listed}] instead of [${expected}]`)
    }
  }
}
