import { Tally } from './tally.js'

export interface RuleFinding<Rule extends string> {
  readonly rule: Rule
  readonly at: number
  readonly message: string
}

/** Counts one check of a rule, and records a violation (a finding) if `holds` is false. */
export type RuleCheck<Rule extends string> = (rule: Rule, holds: boolean, at: number, message: () => string) => void

/** Collects the first violation of each rule, and counts how often each rule was checked. */
export class FindingCollector<Rule extends string> {
  readonly tally = new Tally()
  readonly #found = new Map<Rule, RuleFinding<Rule>>()
  readonly #start: number

  /** @param start the time that the findings' timestamps are relative to */
  constructor(start: number) {
    this.#start = start
  }

  readonly check: RuleCheck<Rule> = (rule, holds, at, message) => {
    this.tally.addAll('checks', { [rule]: 1 })
    if (!holds && !this.#found.has(rule)) this.#found.set(rule, { rule, at: at - this.#start, message: message() })
  }

  /** Returns all findings in chronological order. */
  all(): RuleFinding<Rule>[] {
    return [...this.#found.values()].sort((a, b) => a.at - b.at)
  }
}
