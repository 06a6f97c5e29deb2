import { Calls } from '../calls/model.js'
import type { Fact, View } from '../facts.js'
import type { World } from '../plan.js'
import { CatchUp } from './catch-up.js'
import { Counters } from './counters.js'
import { Events } from './events.js'
import { Health } from './health.js'
import { Joining } from './joining.js'
import { Keys } from './keys.js'
import { Lasting } from './lasting.js'
import { Membership } from './membership.js'
import { MissedEvents } from './missed-events.js'
import { Presence } from './presence.js'
import { Registers } from './registers.js'
import type { Check, Finding, Rule } from './rules.js'
import { Truth, type Part, type Process } from './truth.js'

/** Compares the facts of a run with the promises. It shares no code with the library. */
export class Model {
  /** The first finding of each rule, in the order of time. */
  readonly findings: Finding[] = []
  /** How often each rule had something to check. */
  readonly checks: Partial<Record<Rule, number>> = {}
  /** How often each rule met a case in which it promises nothing. */
  readonly excused: Partial<Record<Rule, number>> = {}
  readonly #truth: Truth
  readonly #calls: Calls
  readonly #catchUp: CatchUp
  readonly #parts: readonly Part[]
  readonly #unchecked: readonly Rule[]
  #views = new Map<Process, View>()

  constructor(world: World, isExact: boolean, unchecked: readonly Rule[] = []) {
    this.#unchecked = unchecked
    const truth = (this.#truth = new Truth(world, isExact))
    this.#calls = new Calls(truth, this.#check)
    this.#catchUp = new CatchUp(truth, this.#check)
    this.#parts = [
      ...[Membership, Joining, Health, Keys, Events, MissedEvents, Presence, Counters, Lasting].map(
        (Kind) => new Kind(truth, this.#check),
      ),
      this.#calls,
      this.#catchUp,
      new Registers(truth, this.#check, 'maps'),
      new Registers(truth, this.#check, 'beliefs'),
    ]
  }

  /** Whether the step `catchUp` must poll again. */
  get isCatchingUp(): boolean {
    return this.#catchUp.isPending
  }

  /** Takes the next fact in the order of time. */
  take(fact: Fact): void {
    const truth = this.#truth
    truth.now = fact.at
    const process = truth.processes[fact.by - 1]
    if (fact.is === 'broke') this.#check(fact.how, false, () => fact.message)
    if (fact.is === 'disturbed') this.#calls.disturbed()
    if (fact.is === 'compared') this.#catchUp.compare()
    if (process !== undefined) {
      for (const part of this.#parts) part.take(fact, process)
      if (fact.is === 'viewed') this.#views.set(process, fact.view)
    }
    if (fact.is === 'settled') {
      for (const part of this.#parts) part.settled(this.#views)
      this.#views = new Map()
    }
    truth.take(fact)
  }

  readonly #check: Check = Object.assign(this.#judge.bind(this), { excuse: this.#excuse.bind(this) })

  #judge(rule: Rule, holds: boolean, message: () => string): void {
    if (this.#unchecked.includes(rule)) return this.#excuse(rule)
    this.checks[rule] = (this.checks[rule] ?? 0) + 1
    if (holds || this.findings.some((finding) => finding.rule === rule)) return
    this.findings.push({ rule, at: this.#truth.now, message: message() })
  }

  #excuse(rule: Rule): void {
    this.excused[rule] = (this.excused[rule] ?? 0) + 1
  }
}
