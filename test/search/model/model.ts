import { CallModel } from '../calls/model.js'
import type { Fact, PeerSnapshot } from '../facts.js'
import type { World } from '../plan.js'
import { CatchUpModel } from './catch-up.js'
import { CounterModel } from './counters.js'
import { EventModel } from './events.js'
import { LimitsAndErrorsModel } from './health.js'
import { JoinModel } from './joining.js'
import { JoinRejectionModel } from './join-rejections.js'
import { KeyModel } from './keys.js'
import { SustainedFaultModel } from './sustained-faults.js'
import { MembershipModel } from './membership.js'
import { MissedEventModel } from './missed-events.js'
import { OverloadModel } from './overload.js'
import { PresenceModel } from './presence.js'
import { RegisterModel } from './registers.js'
import type { RuleChecker, Finding, Rule } from './rules.js'
import { RunGroundTruth, type SubModel, type ProcessState } from './truth.js'

/**
 * Checks everything that the test programs reported during a run (the facts) against the documented guarantees. It
 * shares no code with the library.
 */
export class SearchModel {
  /** The first violation of each rule, in chronological order. */
  readonly findings: Finding[] = []
  /** How many times each rule was checked. */
  readonly checks: Partial<Record<Rule, number>> = {}
  /** How many times each rule was skipped because its guarantee didn't apply. */
  readonly excused: Partial<Record<Rule, number>> = {}
  readonly #truth: RunGroundTruth
  readonly #calls: CallModel
  readonly #catchUp: CatchUpModel
  readonly #overload: OverloadModel
  readonly #subModels: readonly SubModel[]
  readonly #skippedRules: readonly Rule[]
  #views = new Map<ProcessState, PeerSnapshot>()

  constructor(world: World, hasExactTiming: boolean, unchecked: readonly Rule[] = []) {
    this.#skippedRules = unchecked
    const truth = (this.#truth = new RunGroundTruth(world, hasExactTiming))
    this.#calls = new CallModel(truth, this.#check)
    this.#catchUp = new CatchUpModel(truth, this.#check)
    this.#overload = new OverloadModel(truth, this.#check)
    this.#subModels = [
      ...[MembershipModel, JoinModel, JoinRejectionModel, LimitsAndErrorsModel, KeyModel, EventModel].map(
        (Kind) => new Kind(truth, this.#check),
      ),
      new MissedEventModel(this.#check),
      ...[PresenceModel, CounterModel, SustainedFaultModel].map((Kind) => new Kind(truth, this.#check)),
      this.#calls,
      this.#catchUp,
      this.#overload,
      new RegisterModel(truth, this.#check, 'maps'),
      new RegisterModel(truth, this.#check, 'beliefs'),
    ]
  }

  /** Whether some peers are still catching up, in which case the `catchUp` or `keepUp` step must poll again. */
  get isCatchingUp(): boolean {
    return this.#catchUp.isPending || this.#overload.isPending
  }

  /** Processes the next fact (a reported action or observation). Facts must be passed in chronological order. */
  onFact(fact: Fact): void {
    const truth = this.#truth
    truth.now = fact.at
    const process = truth.processes[fact.by - 1]
    if (fact.is === 'broke') this.#check(fact.how, false, () => fact.message)
    if (fact.is === 'disturbed') this.#calls.onNetworkFault()
    if (fact.is === 'compared') this.#catchUp.compare()
    if (fact.is === 'sampled') this.#overload.compare(fact.limitMs)
    if (process !== undefined) {
      for (const part of this.#subModels) part.onFact(fact, process)
      if (fact.is === 'viewed') this.#views.set(process, fact.view)
    }
    if (fact.is === 'settled') {
      for (const part of this.#subModels) part.onSettled(this.#views)
      this.#views = new Map()
    }
    truth.onFact(fact)
  }

  readonly #check: RuleChecker = Object.assign(this.#checkRule.bind(this), {
    excuse: this.#recordSkippedCheck.bind(this),
  })

  #checkRule(rule: Rule, holds: boolean, message: () => string): void {
    if (this.#skippedRules.includes(rule)) return this.#recordSkippedCheck(rule)
    this.checks[rule] = (this.checks[rule] ?? 0) + 1
    if (holds || this.findings.some((finding) => finding.rule === rule)) return
    this.findings.push({ rule, at: this.#truth.now, message: message() })
  }

  #recordSkippedCheck(rule: Rule): void {
    this.excused[rule] = (this.excused[rule] ?? 0) + 1
  }
}
