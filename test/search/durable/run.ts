import { FindingCollector, type RuleFinding } from '../findings.js'
import type { Tally } from '../tally.js'
import { checkDedupes } from './dedupe-model.js'
import type { DurableHistory } from './history.js'
import { JobModel } from './job-model.js'
import { checkLocks } from './lock-model.js'
import { executePlan } from './operator.js'
import type { Plan, World } from './plan.js'
import type { Rule } from './rules.js'
import { checkSchedules } from './schedule-model.js'
import { checkShutdowns } from './stop-model.js'

/** The first violation of each rule, in chronological order, and statistics on what the run covered. */
export interface DurableOutcome {
  readonly findings: readonly RuleFinding<Rule>[]
  readonly tally: Tally
  readonly history: DurableHistory
}

export async function run(plan: Plan): Promise<DurableOutcome> {
  return checkHistory(plan.world, await executePlan(plan))
}

/** Checks a history against the rules. */
export function checkHistory(world: World, history: DurableHistory): DurableOutcome {
  const findings = new FindingCollector<Rule>(history.processes[0]?.from ?? 0)
  const { tally, check } = findings
  for (const { at, message } of history.errors) check('errors', false, at, () => message)
  for (const { at, faults } of history.indexChecks) check('index', faults.length === 0, at, () => faults.join('; '))
  new JobModel(world, history, check).check()
  checkDedupes(world, history, check)
  checkSchedules(history, check)
  checkShutdowns(history, check)
  checkLocks(world, history, check)
  for (const { command } of history.calls) tally.addAll('steps', { [command.op]: 1 })
  for (const { op } of history.faults) tally.addAll('faults', { [op]: 1 })
  for (const { to, wasKilled } of history.processes) {
    if (to < Infinity) tally.addAll('faults', { [wasKilled ? 'crash' : 'stop']: 1 })
  }
  return { findings: findings.all(), tally, history }
}
