import { FindingCollector, type RuleFinding } from '../findings.js'
import type { Tally } from '../tally.js'
import { GuaranteeExceptions } from './allowances.js'
import { checkCalls } from './call-model.js'
import { checkEvents } from './event-model.js'
import type { EntityHistory } from './history.js'
import { checkInstances } from './instance-model.js'
import { executePlan } from './operator.js'
import type { Plan, World } from './plan.js'
import type { Rule } from './rules.js'

/** The first violation of each rule, in chronological order, and statistics on what the run covered. */
export interface EntityOutcome {
  readonly findings: readonly RuleFinding<Rule>[]
  readonly tally: Tally
  readonly history: EntityHistory
}

export async function run(plan: Plan): Promise<EntityOutcome> {
  return checkHistory(plan.world, await executePlan(plan))
}

/** Checks a history against the rules. */
export function checkHistory(world: World, history: EntityHistory): EntityOutcome {
  const findings = new FindingCollector<Rule>(0)
  const { tally, check } = findings
  const allowances = new GuaranteeExceptions(world, history)
  for (const { at, message } of history.errors) check('errors', false, at, () => message)
  for (const stop of history.rejectedStops) check('loss', allowances.mayHaveLost(stop), stop.at, () => stop.message)
  for (const each of history.violations) check('invariants', false, each.atMs, () => JSON.stringify(each))
  for (const checkPart of [checkCalls, checkInstances, checkEvents]) checkPart(allowances, check)
  const count = (name: string): void => tally.addAll('faults', { [name]: 1 })
  for (const { step, error } of history.calls) {
    tally.addAll('steps', { [step.method]: 1 })
    if (error !== undefined) count(`${error.code}${error.maybeExecuted ? '?' : ''}`)
  }
  for (const { op } of history.faults) count(op)
  for (const { to, wasKilled } of history.processes) if (to < Infinity) count(wasKilled ? 'crash' : 'stop')
  for (const name of allowances.usedExceptions) count(name)
  return { findings: findings.all(), tally, history }
}
